//! A file system in memory, whose size a test can change.

use std::path::{Path, PathBuf};
use std::process::Command;

use tinykv_env::OsEnv;

/// A mount point. Dropping it unmounts its file system.
#[derive(Debug)]
pub struct Tmpfs(pub PathBuf);

impl Tmpfs {
    /// Creates a directory with a file system of this size. Returns `None` on failure, for example without root.
    pub fn create(path: &Path, bytes: u64) -> Option<Tmpfs> {
        std::fs::create_dir(path).ok()?;
        Some(Tmpfs(path.to_owned())).filter(|it| it.mount(&format!("size={bytes},mode=700")))
    }

    /// Returns the bytes in use, including those of unlinked files.
    pub fn used_bytes(&self) -> u64 {
        let env = OsEnv::shared();
        env.total_space(&self.0).expect("the size")
            - env.available_space(&self.0).expect("the free space")
    }

    /// Resizes the file system so that this many bytes are free.
    pub fn leave_free(&self, bytes: u64) {
        // The kernel refuses the size if a process has written more than `bytes` since it was computed.
        let resize = |_| self.mount(&format!("remount,size={}", self.used_bytes() + bytes));
        assert!((0..1_000).any(resize), "the file system cannot be resized");
    }

    /// Mounts or remounts the file system. Returns false on failure, for example without root.
    pub fn mount(&self, options: &str) -> bool {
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
