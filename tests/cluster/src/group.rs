//! Control groups that limit the memory of processes, as containers do.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// A dedicated control group. Dropping it removes the group, so its processes must have exited
/// first.
#[derive(Debug)]
pub(super) struct ControlGroup {
    path: PathBuf,
}

/// The memory hierarchy's mount point and the name of the limit file, for cgroup v1 and v2.
const HIERARCHIES: [(&str, &str); 2] = [
    ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
    ("/sys/fs/cgroup", "memory.max"),
];

impl ControlGroup {
    /// Creates a group whose processes may use `bytes` of memory in total.
    ///
    /// # Errors
    /// The group cannot be created, usually because the caller is not root.
    pub(super) fn with_memory(name: &str, bytes: u64) -> io::Result<ControlGroup> {
        let make = |(hierarchy, limit): (&str, &str)| {
            let path = Path::new(hierarchy).join(format!("{name}-{}", std::process::id()));
            fs::create_dir(&path)?;
            let group = ControlGroup { path };
            fs::write(group.path.join(limit), bytes.to_string())?;
            Ok(group)
        };
        let [first, second] = HIERARCHIES;
        make(first).or_else(|_: io::Error| make(second))
    }

    /// Returns the file that a process writes to in order to join the group.
    pub(super) fn procs_file(&self) -> PathBuf {
        self.path.join("cgroup.procs")
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path) {
            eprintln!("{} is left behind: {error}", self.path.display());
        }
    }
}
