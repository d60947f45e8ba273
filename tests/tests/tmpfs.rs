//! A file system in memory, whose size a test can change.

use std::path::PathBuf;
use std::process::Command;

/// A mount point. Dropping it unmounts its file system.
pub(crate) struct Tmpfs(pub(crate) PathBuf);

impl Tmpfs {
    /// Mounts or remounts the file system. Returns false on failure, for example without root.
    pub(crate) fn mount(&self, options: &str) -> bool {
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", options, "tmpfs"])
            .arg(&self.0)
            .output();
        mounted.is_ok_and(|it| it.status.success())
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _may_not_be_mounted = Command::new("umount").arg("--lazy").arg(&self.0).output();
    }
}
