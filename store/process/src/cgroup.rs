//! The control groups that limit this process, in both versions of Linux's interface.

use std::path::{Path, PathBuf};

/// The mount point of the cgroup file system.
const MOUNT: &str = "/sys/fs/cgroup";

/// Reads a file of the system, if it exists. Tests replace the system's files through it.
pub(crate) type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// Returns the directories of the process's groups and their ancestors, in which `controller` may set a
/// limit. Not all of them exist.
pub(crate) fn directories(controller: &str, read: ReadFile<'_>) -> Vec<PathBuf> {
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let mut directories = Vec::new();
    for line in groups.lines() {
        // Hierarchy, controllers, path: `4:memory:/a/b`, or `0::/a/b` in version 2.
        let mut fields = line.splitn(3, ':').skip(1);
        let mount = match fields.next() {
            Some("") => PathBuf::from(MOUNT),
            Some(names) if names.split(',').any(|name| name == controller) => {
                Path::new(MOUNT).join(controller)
            }
            _ => continue,
        };
        // Inside a container the path may be the host's. Then only the mount root exists, and that
        // is the container's cgroup.
        let path = Path::new(fields.next().unwrap_or_default().trim_start_matches('/'));
        directories.extend(path.ancestors().map(|group| mount.join(group)));
    }
    directories
}
