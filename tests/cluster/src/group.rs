//! Control groups, which hold processes to a limit of memory as containers do.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// A control group of its own. Dropping it removes it; its processes have to be gone by then.
#[derive(Debug)]
pub(super) struct Group {
    path: PathBuf,
}

/// Where the groups of memory are, and the file with the limit: versions 1 and 2.
const HIERARCHIES: [(&str, &str); 2] = [
    ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
    ("/sys/fs/cgroup", "memory.max"),
];

impl Group {
    /// A group whose processes may take so much memory together.
    ///
    /// # Errors
    /// Why none can be made here: mostly, the caller is not root.
    pub(super) fn with_memory(name: &str, bytes: u64) -> io::Result<Group> {
        let make = |(hierarchy, limit): (&str, &str)| {
            let path = Path::new(hierarchy).join(format!("{name}-{}", std::process::id()));
            fs::create_dir(&path)?;
            let group = Group { path };
            fs::write(group.path.join(limit), bytes.to_string())?;
            Ok(group)
        };
        let [first, second] = HIERARCHIES;
        make(first).or_else(|_: io::Error| make(second))
    }

    /// The file into which a process writes itself to enter.
    pub(super) fn entrance(&self) -> PathBuf {
        self.path.join("cgroup.procs")
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path) {
            eprintln!("{} is left behind: {error}", self.path.display());
        }
    }
}
