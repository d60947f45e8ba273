//! Small file systems in image files, used to inject power loss and full disks.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use nix::fcntl::{FallocateFlags, fallocate};
use tinykv_env::OsEnv;

use crate::tool::{find, is_alive, run};

/// The shutdown ioctl of ext4 and xfs, `_IOR('X', 125, u32)`. It blocks all further writes to the
/// disk, like a power cut.
const SHUT_DOWN: libc::c_ulong = 0x8004_587d;

/// Flag for `SHUT_DOWN` that also discards pending writes of the file system's journal.
const WITHOUT_JOURNAL: u32 = 2;

/// Size of a file system, in bytes. Stores preallocate their logs and reject writes below 128 MiB
/// of free space, so the size must be a few times that.
const SIZE: u64 = 640 << 20;

/// A disk with fewer free bytes than this counts as full.
const FREE_BYTES_MIN: u64 = 4_096;

/// The btrfs quota group of the first subvolume, which holds the data. The group of the whole file
/// system is unsuitable, because its limit cannot be lifted once it is full.
const DATA_GROUP: &str = "0/256";

/// A kind of file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// ext4.
    Ext4,
    /// xfs.
    Xfs,
    /// btrfs, with quotas enabled and no initial limit.
    Btrfs,
}

impl Kind {
    fn mkfs_program(self) -> &'static str {
        match self {
            Kind::Ext4 => "mkfs.ext4",
            Kind::Xfs => "mkfs.xfs",
            Kind::Btrfs => "mkfs.btrfs",
        }
    }

    /// Returns a message if the program that creates this file system is not installed.
    pub(super) fn missing_requirement(self) -> Option<String> {
        let package = match self {
            Kind::Ext4 => "e2fsprogs",
            Kind::Xfs => "xfsprogs",
            Kind::Btrfs => "btrfs-progs",
        };
        match find(self.mkfs_program()) {
            Some(_) => None,
            None => Some(format!(
                "`{}` is not installed (Debian: {package})",
                self.mkfs_program()
            )),
        }
    }
}

/// A mounted file system. Dropping it unmounts and removes it.
#[derive(Debug)]
pub(super) struct Disk {
    image: PathBuf,
    mount: PathBuf,
    mounted: bool,
}

impl Disk {
    /// Creates a file system in an image file under `dir` and mounts it.
    pub(super) fn new(dir: &Path, name: &str, kind: Kind) -> Result<Disk, String> {
        let mut disk = Disk {
            image: dir.join(format!("{name}.image")),
            mount: dir.join(name),
            mounted: false,
        };
        let failed = |error: io::Error| error.to_string();
        let image = File::create(&disk.image).map_err(failed)?;
        image.set_len(SIZE).map_err(failed)?;
        std::fs::create_dir(&disk.mount).map_err(failed)?;
        run(kind.mkfs_program(), &["-q", &disk.image.to_string_lossy()])?;
        disk.mount()?;
        if kind == Kind::Btrfs {
            run("btrfs", &["quota", "enable", &disk.mount.to_string_lossy()])?;
            let data = disk.data_dir();
            run("btrfs", &["subvolume", "create", &data.to_string_lossy()])?;
        }
        Ok(disk)
    }

    /// Returns the data directory on this file system.
    pub(super) fn data_dir(&self) -> PathBuf {
        self.mount.join("data")
    }

    /// Mounts the file system.
    pub(super) fn mount(&mut self) -> Result<(), String> {
        let (image, mount) = (self.image.to_string_lossy(), self.mount.to_string_lossy());
        run("mount", &["-o", "loop", &image, &mount])?;
        self.mounted = true;
        Ok(())
    }

    /// Unmounts the file system, which must not be in use.
    pub(super) fn unmount(&mut self) -> Result<(), String> {
        run("umount", &[&self.mount.to_string_lossy()])?;
        self.mounted = false;
        Ok(())
    }

    /// Simulates a power cut: no further write reaches the disk.
    pub(super) fn cut_power(&self) -> Result<(), String> {
        let dir = File::open(&self.mount).map_err(|error| error.to_string())?;
        // SAFETY: the ioctl only reads one `u32`, which outlives the call.
        match unsafe { libc::ioctl(dir.as_raw_fd(), SHUT_DOWN, &WITHOUT_JOURNAL) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error().to_string()),
        }
    }

    /// Fills the file system until only `leave` bytes are free.
    pub(super) fn fill(&self, leave: u64) -> Result<(), String> {
        let failed = |error: io::Error| format!("filling the disk: {error}");
        let ballast = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.ballast())
            .map_err(failed)?;
        // Allocate large extents first, which needs no writes. If `leave` is 0, writes fill the
        // rest.
        let (mut end, mut piece) = (0, SIZE);
        while piece >= FREE_BYTES_MIN {
            let more = piece.min(self.free_bytes()?.saturating_sub(leave)) & !(FREE_BYTES_MIN - 1);
            let done = more > 0
                && fallocate(&ballast, FallocateFlags::empty(), end as i64, more as i64).is_ok();
            if done {
                end += more;
            } else {
                piece /= 2
            }
        }
        if leave > 0 {
            return Ok(());
        }
        write_until_full(&ballast).map_err(failed)
    }

    /// Sets the btrfs quota to the current usage plus `more` bytes. `None` removes the limit.
    pub(super) fn set_quota(&self, more: Option<u64>) -> Result<(), String> {
        let mount = self.mount.to_string_lossy();
        let limit = match more {
            None => "none".to_owned(),
            Some(more) => {
                let shown = run("btrfs", &["qgroup", "show", "--raw", &mount])?;
                let used = shown.lines().find_map(|line| {
                    let mut columns = line.split_whitespace();
                    (columns.next() == Some(DATA_GROUP)).then(|| columns.next()?.parse().ok())?
                });
                let used: u64 = used.ok_or_else(|| format!("no {DATA_GROUP} in {shown}"))?;
                (used + more).to_string()
            }
        };
        run("btrfs", &["qgroup", "limit", &limit, DATA_GROUP, &mount]).map(|_| ())
    }

    /// Frees the space allocated by [`Disk::fill`].
    pub(super) fn remove_ballast(&self) -> Result<(), String> {
        match std::fs::remove_file(self.ballast()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            // Otherwise a power cut could bring the file back.
            _ => File::open(&self.mount).and_then(|dir| dir.sync_all()),
        }
        .map_err(|error| error.to_string())
    }

    fn ballast(&self) -> PathBuf {
        self.mount.join("ballast")
    }

    /// Returns the free space in bytes.
    fn free_bytes(&self) -> Result<u64, String> {
        let free = OsEnv::shared().available_space(&self.mount);
        free.map_err(|error| error.to_string())
    }
}

/// A small in-memory file system for the log of one process. Dropping it unmounts it.
#[derive(Debug)]
pub(super) struct LogDisk {
    mount: PathBuf,
}

impl LogDisk {
    /// Mounts a new tmpfs under `dir`.
    pub(super) fn new(dir: &Path, name: &str) -> Result<LogDisk, String> {
        let mount = dir.join(name);
        std::fs::create_dir(&mount).map_err(|error| error.to_string())?;
        let options = ["-t", "tmpfs", "-o", "size=2M", "tmpfs"];
        run(
            "mount",
            &[&options[..], &[&mount.to_string_lossy()]].concat(),
        )?;
        Ok(LogDisk { mount })
    }

    /// Returns the path of the log file.
    pub(super) fn log(&self) -> PathBuf {
        self.mount.join("log")
    }

    /// Fills the file system completely.
    pub(super) fn fill(&self) -> Result<(), String> {
        let ballast = File::create(self.mount.join("ballast"));
        let written = ballast.and_then(|ballast| write_until_full(&ballast));
        written.map_err(|error| format!("filling the disk of a log: {error}"))
    }

    /// Frees the space allocated by [`LogDisk::fill`].
    pub(super) fn remove_ballast(&self) -> Result<(), String> {
        std::fs::remove_file(self.mount.join("ballast")).map_err(|error| error.to_string())
    }
}

impl Drop for LogDisk {
    fn drop(&mut self) {
        // If this fails, the next run removes the mount.
        let _ = run("umount", &["-l", &self.mount.to_string_lossy()]);
    }
}

fn write_until_full(mut file: &File) -> io::Result<()> {
    loop {
        match file.write_all(&[0xaa; FREE_BYTES_MIN as usize]) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.mounted && self.unmount().is_err() {
            // A lazy unmount completes when the last user exits. The next run removes any
            // leftovers.
            let _ = run("umount", &["-l", &self.mount.to_string_lossy()]);
        }
        let _ = std::fs::remove_file(&self.image);
    }
}

/// Removes the files left behind by killed runs.
pub(super) fn remove_leftovers() {
    for entry in std::fs::read_dir(std::env::temp_dir())
        .into_iter()
        .flatten()
        .flatten()
    {
        let name = entry.file_name().to_string_lossy().into_owned();
        if owner(&name).is_none_or(is_alive) {
            continue;
        }
        println!("removing {name} of a run that was killed");
        // The mounts ended with the run's namespace. If this fails, the next run retries.
        let _ = std::fs::remove_dir_all(entry.path());
    }
}

/// The name prefix of the directories of all runs.
const PREFIX: &str = "tinykv-chaos-";

/// Returns the name prefix of this run's directories.
pub(super) fn prefix() -> String {
    format!("{PREFIX}{}-", std::process::id())
}

/// Returns the process id of the run that created `name`, or `None` if no run did.
fn owner(name: &str) -> Option<u32> {
    let (owner, _) = name.strip_prefix(PREFIX)?.split_once('-')?;
    owner.parse().ok()
}
