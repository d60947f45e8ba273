//! The Linux environment, based on positioned reads and writes, `fdatasync` and `flock`.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::statvfs::{Statvfs, statvfs};
use nix::time::ClockId;

use crate::{Call, DirEntry, DirLock, Env, File, FileHandle, failed_call};

/// The operating system's environment. It is stateless, so all copies are equivalent.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsEnv;

impl OsEnv {
    /// Returns the environment as a shared trait object.
    pub fn shared() -> Arc<dyn Env> {
        Arc::new(OsEnv)
    }
}

fn stat_file_system(path: &Path) -> io::Result<Statvfs> {
    statvfs(path).map_err(|errno| failed_call(Call::Stat, path, &errno.into()))
}

impl Env for OsEnv {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path).map_err(|e| failed_call(Call::CreateDir, path, &e))
    }

    fn clear_permissions(&self, path: &Path, mask: u32) -> io::Result<()> {
        use std::os::unix::fs::PermissionsExt;
        let mode = fs::metadata(path)?.permissions().mode();
        fs::set_permissions(path, fs::Permissions::from_mode(mode & !mask))
    }

    fn create(&self, path: &Path) -> io::Result<FileHandle> {
        open(
            Call::Create,
            path,
            OpenOptions::new().read(true).write(true).create_new(true),
        )
    }

    fn open(&self, path: &Path) -> io::Result<FileHandle> {
        open(Call::Open, path, OpenOptions::new().read(true).write(true))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path).map_err(|e| failed_call(Call::Remove, path, &e))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to).map_err(|e| failed_call(Call::Rename, from, &e))
    }

    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        fs::hard_link(original, link).map_err(|e| failed_call(Call::Link, link, &e))
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(path).map_err(|e| failed_call(Call::List, path, &e))? {
            let entry = entry.map_err(|e| failed_call(Call::List, path, &e))?;
            let metadata = entry
                .metadata()
                .map_err(|e| failed_call(Call::List, &entry.path(), &e))?;
            let is_dir = metadata.is_dir();
            entries.push(DirEntry {
                name: entry.file_name().to_string_lossy().into_owned(),
                len: if is_dir { 0 } else { metadata.len() },
                is_dir,
            });
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
            .map_err(|e| failed_call(Call::Stat, path, &e))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path).map_err(|e| failed_call(Call::Remove, path, &e))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            path
        };
        let dir = fs::File::open(path).map_err(|e| failed_call(Call::OpenDir, path, &e))?;
        dir.sync_all()
            .map_err(|e| failed_call(Call::SyncDir, path, &e))
    }

    fn lock_dir(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let path = path.join("LOCK");
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(|e| failed_call(Call::Lock, &path, &e))?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(OsDirLock { file })),
            Err(fs::TryLockError::WouldBlock) => Err(io::Error::new(
                io::ErrorKind::WouldBlock,
                format!("{}: in use", path.display()),
            )),
            Err(fs::TryLockError::Error(e)) => Err(failed_call(Call::Lock, &path, &e)),
        }
    }

    fn available_space(&self, path: &Path) -> io::Result<u64> {
        let stat = stat_file_system(path)?;
        Ok(stat.blocks_available().saturating_mul(stat.fragment_size()))
    }

    fn total_space(&self, path: &Path) -> Option<u64> {
        let stat = stat_file_system(path).ok()?;
        Some(stat.blocks().saturating_mul(stat.fragment_size()))
    }

    fn now(&self) -> Duration {
        read_clock(ClockId::CLOCK_BOOTTIME)
    }

    fn wall_clock(&self) -> Duration {
        read_clock(ClockId::CLOCK_REALTIME)
    }

    fn random_u64(&self) -> u64 {
        let mut bytes = [0u8; 8];
        let mut filled = 0;
        while filled < bytes.len() {
            let rest = &mut bytes[filled..];
            // SAFETY: the pointer and length describe a live, writable slice.
            let n = unsafe { libc::getrandom(rest.as_mut_ptr().cast(), rest.len(), 0) };
            // Requests of up to 256 bytes are only ever cut short by a signal (getrandom(2)).
            filled += usize::try_from(n).unwrap_or(0);
        }
        u64::from_le_bytes(bytes)
    }
}

#[derive(Debug)]
struct OsFile {
    file: fs::File,
    path: PathBuf,
    /// Whether the kernel, the file system or a system call filter has refused `RWF_NOWAIT`.
    lacks_nowait: AtomicBool,
}

impl File for OsFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buf.len() {
            match self
                .file
                .read_at(&mut buf[filled..], offset + filled as u64)
            {
                Ok(0) => break,
                Ok(n) => filled += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(failed_call(Call::Read, &self.path, &e)),
            }
        }
        Ok(filled)
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file
            .read_exact_at(buf, offset)
            .map_err(|e| failed_call(Call::Read, &self.path, &e))
    }

    fn try_read_exact_at(&self, buf: &mut [u8], offset: u64) -> bool {
        if self.lacks_nowait.load(Ordering::Relaxed) || i64::try_from(offset).is_err() {
            return false;
        }
        let vector = libc::iovec {
            iov_base: buf.as_mut_ptr().cast(),
            iov_len: buf.len(),
        };
        // Not every C library wraps `preadv2`. The kernel takes the offset in two words, and
        // ignores the second where one word holds it.
        // SAFETY: the descriptor is open, and the one vector describes a live, writable slice.
        let read = unsafe {
            libc::syscall(
                libc::SYS_preadv2,
                libc::c_long::from(self.file.as_raw_fd()),
                &raw const vector,
                1_usize,
                offset as libc::c_ulong,
                (offset >> 32) as libc::c_ulong,
                libc::c_long::from(libc::RWF_NOWAIT),
            )
        };
        if let Ok(read) = usize::try_from(read) {
            return read == buf.len();
        }
        if matches!(
            Errno::last(),
            Errno::EOPNOTSUPP | Errno::ENOSYS | Errno::EPERM
        ) {
            self.lacks_nowait.store(true, Ordering::Relaxed);
        }
        false
    }

    fn advise_random_reads(&self) {
        // The result is ignored, because reads work without the hint.
        let _ = posix_fadvise(&self.file, 0, 0, PosixFadviseAdvice::POSIX_FADV_RANDOM);
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.file
            .write_all_at(buf, offset)
            .map_err(|e| failed_call(Call::Write, &self.path, &e))
    }

    fn write_padded_at(&self, padded: &[u8], len: usize, offset: u64) -> io::Result<()> {
        // A failed call has written nothing. The next one reports its error, if that lasts.
        let written = self.file.write_at(padded, offset).unwrap_or(0).min(len);
        self.write_at(&padded[written..len], offset + written as u64)
    }

    /// Writes one page at a time. Linux caches a large write as one unit, and every later small
    /// write would have to process that whole unit.
    fn write_zeros(&self, len: usize, offset: u64) -> io::Result<()> {
        const PAGE: usize = 4096;
        (0..len).step_by(PAGE).try_for_each(|start| {
            let page = &[0; PAGE][..PAGE.min(len - start)];
            self.write_at(page, offset + start as u64)
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file
            .sync_data()
            .map_err(|e| failed_call(Call::Sync, &self.path, &e))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self
            .file
            .metadata()
            .map_err(|e| failed_call(Call::Stat, &self.path, &e))?
            .len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file
            .set_len(len)
            .map_err(|e| failed_call(Call::SetLen, &self.path, &e))
    }
}

/// An `flock` lock, which is tied to the open file. The `LOCK` file itself is never removed.
#[derive(Debug)]
struct OsDirLock {
    file: fs::File,
}

impl DirLock for OsDirLock {}

impl Drop for OsDirLock {
    fn drop(&mut self) {
        // Unlock explicitly, because a child process that another thread is spawning shares the
        // open file until it executes its program. If unlocking fails, closing the file is the
        // fallback.
        let _ = self.file.unlock();
    }
}

fn open(call: Call, path: &Path, options: &OpenOptions) -> io::Result<FileHandle> {
    let file = options
        .open(path)
        .map_err(|e| failed_call(call, path, &e))?;
    Ok(Arc::new(OsFile {
        file,
        path: path.to_owned(),
        lacks_nowait: AtomicBool::new(false),
    }))
}

fn read_clock(clock: ClockId) -> Duration {
    let time = clock
        .now()
        .expect("both clocks exist on every supported Linux");
    time.into()
}
