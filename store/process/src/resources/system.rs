//! Reads the use of resources from the operating system. All functions may block.

use std::path::Path;

use nix::sys::statvfs::{FsFlags, statvfs};

use super::Usage;
use crate::cgroup::{self, ReadFile};
use crate::descriptors;

/// The free inodes below which a flush, a compaction and a few snapshots may not run together.
const INODES_FREE_MIN: u64 = 64;
/// The free bytes below which inodes are not reported. XFS and ZFS derive their number from the free space.
const INODES_BYTES_FREE_MIN: u64 = 1 << 20;
/// The directory with an entry for each open descriptor.
const DESCRIPTORS: &str = "/proc/self/fd";

/// The state of a file system.
#[derive(Clone, Copy, Debug)]
pub struct FileSystem {
    /// Its size in bytes.
    pub total_bytes: u64,
    /// The bytes that this process may still write, unless it has a quota.
    pub available_bytes: u64,
    /// The use of its inodes, if they have a limit of their own.
    pub inodes: Option<Usage>,
    /// Whether it is mounted read-only.
    pub is_read_only: bool,
}

impl FileSystem {
    /// Returns the state of the file system that holds `path`, unless the system refuses.
    pub fn of(path: &Path) -> Option<FileSystem> {
        let stat = statvfs(path).ok()?;
        let available_bytes = stat.blocks_available().saturating_mul(stat.fragment_size());
        let has_inodes = stat.files() > 0 && available_bytes >= INODES_BYTES_FREE_MIN;
        Some(FileSystem {
            total_bytes: stat.blocks().saturating_mul(stat.fragment_size()),
            available_bytes,
            inodes: has_inodes.then_some(Usage {
                used: stat.files().saturating_sub(stat.files_available()),
                limit: stat.files().saturating_sub(INODES_FREE_MIN),
            }),
            is_read_only: stat.flags().contains(FsFlags::ST_RDONLY),
        })
    }
}

/// Returns the number of the process's open descriptors, and their limit.
pub fn open_files() -> Option<Usage> {
    let limit = descriptors::limit().ok()?.soft;
    // Since Linux 6.2, the directory's size is the count. Listing it needs a descriptor itself.
    let used = match std::fs::metadata(DESCRIPTORS).ok()?.len() {
        0 => std::fs::read_dir(DESCRIPTORS).map_or(limit, |entries| entries.count() as u64),
        count => count,
    };
    Some(Usage { used, limit })
}

/// Returns the threads of the control group that has the fewest left, if any has a limit.
pub fn threads() -> Option<Usage> {
    threads_from(&|path| std::fs::read_to_string(path).ok())
}

fn threads_from(read: ReadFile<'_>) -> Option<Usage> {
    // The limit "max" does not parse as a number.
    let number = |path: &Path| read(path)?.trim().parse().ok();
    let groups = cgroup::directories("pids", read);
    let usages = groups.iter().filter_map(|group| {
        Some(Usage {
            limit: number(&group.join("pids.max"))?,
            used: number(&group.join("pids.current"))?,
        })
    });
    usages.min_by_key(|it| it.limit.saturating_sub(it.used))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_with_the_fewest_threads_left_counts() {
        let files = [
            ("/proc/self/cgroup", "0::/a/b/c\n"),
            ("/sys/fs/cgroup/a/b/c/pids.max", "max\n"),
            ("/sys/fs/cgroup/a/b/c/pids.current", "20\n"),
            ("/sys/fs/cgroup/a/b/pids.max", "100\n"),
            ("/sys/fs/cgroup/a/b/pids.current", "20\n"),
            ("/sys/fs/cgroup/a/pids.max", "500\n"),
            ("/sys/fs/cgroup/a/pids.current", "490\n"),
        ];
        let read = |path: &Path| {
            let found = files.iter().find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| (*text).to_owned())
        };
        assert_eq!(threads_from(&read), Some(Usage::of_slots(490, 500)));
        assert_eq!(threads_from(&|_| None), None);
    }
}
