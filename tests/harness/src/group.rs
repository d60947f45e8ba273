//! Control groups that limit the memory or CPU time of processes, as containers do.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// A dedicated control group. Dropping it removes the group, so its processes must have exited
/// first.
#[derive(Debug)]
pub struct ControlGroup {
    path: PathBuf,
}

/// The mount point of cgroup v2, and the parent of those of v1.
const ROOT: &str = "/sys/fs/cgroup";

/// The period of a CPU limit. It is short, so that a limited process is slow instead of pausing.
const CPU_PERIOD_US: u32 = 20_000;

impl ControlGroup {
    /// Creates a group whose processes may use `bytes` of memory in total.
    ///
    /// # Errors
    /// The group cannot be created, usually because the caller is not root.
    pub fn with_memory(name: &str, bytes: u64) -> io::Result<ControlGroup> {
        let bytes = bytes.to_string();
        ControlGroup::create("memory", name, &[("memory.limit_in_bytes", &bytes)])
            .or_else(|_| ControlGroup::create("", name, &[("memory.max", &bytes)]))
    }

    /// Creates a group whose processes may use `percent` of one core in total, at least 5.
    ///
    /// # Errors
    /// The group cannot be created, usually because the caller is not root.
    pub fn with_cpu(name: &str, percent: u32) -> io::Result<ControlGroup> {
        let [quota, period] =
            [CPU_PERIOD_US / 100 * percent, CPU_PERIOD_US].map(|it| it.to_string());
        let limits = [
            ("cpu.cfs_period_us", &*period),
            ("cpu.cfs_quota_us", &*quota),
        ];
        ControlGroup::create("cpu", name, &limits).or_else(|_| {
            ControlGroup::create("", name, &[("cpu.max", &format!("{quota} {period}"))])
        })
    }

    /// Creates a group in a hierarchy of cgroup v1, or in v2 for "", and writes its files of limits.
    fn create(hierarchy: &str, name: &str, limits: &[(&str, &str)]) -> io::Result<ControlGroup> {
        let name = format!("{name}-{}", std::process::id());
        let path = Path::new(ROOT).join(hierarchy).join(name);
        fs::create_dir(&path)?;
        let group = ControlGroup { path };
        for (file, limit) in limits {
            // Creating a missing file would hide that the controller is absent.
            let mut file = fs::File::options()
                .write(true)
                .open(group.path.join(file))?;
            file.write_all(limit.as_bytes())?;
        }
        Ok(group)
    }

    /// Returns the file that a process writes to in order to join the group.
    pub fn procs_file(&self) -> PathBuf {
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
