//! Traits for files, clocks and randomness, which let tests simulate crashes of all higher layers.
//!
//! There are two environments. [`OsEnv`] uses the operating system. [`SimEnv`] is an in-memory
//! disk, clock and random source controlled by the simulator. On a crash it loses unsynced data and
//! directory entries in the same ways as real disks.
//!
//! # Contract
//!
//! * A write is immediately visible to all later reads in the process. It is *durable* only after
//!   [`File::sync_data`], which covers contents and length, has returned `Ok`.
//! * Creating, renaming, linking or removing a name is durable only after [`Env::sync_dir`] of its
//!   directory has returned `Ok` (D2).
//! * After a failed sync, the data it covered may be lost even if a later sync succeeds (D4). This
//!   crate never retries.
//! * Every error keeps its [`std::io::ErrorKind`] and names the path. [`classify`] assigns it to
//!   one of three classes ([`ErrorClass`]), on which all higher layers base their handling:
//!   *retry*, *no space* and *failed sync*. Only a failed sync may stop a process.
//! * `now` is monotonic, includes time spent suspended, and has an arbitrary origin. It is a
//!   [`Duration`] because the pure cores must not use `Instant`.
//!
//! # Injecting operating system errors in tests
//!
//! Any call of a [`SimEnv`] can fail with any error that Linux can return for it. A fault can hit
//! the `n`-th matching call, all matching calls from the `n`-th onwards, or random calls, such as
//! one in a hundred:
//!
//! ```
//! use std::path::Path;
//! use tinykv_env::{Call, Env, ErrorClass, Fault, SimEnv, SystemError, classify};
//!
//! let env = SimEnv::new(1);
//! env.inject(Fault::nth(SystemError::ProcessDescriptors, 2));
//! env.inject(Fault::from_nth(SystemError::QuotaFull, 1).at(&[Call::Sync]));
//! env.inject(Fault::one_in(SystemError::Memory, 100));
//!
//! let file = env.create(Path::new("a")).expect("the first call that needs a descriptor");
//! let error = env.open(Path::new("a")).expect_err("the second");
//! assert_eq!(classify(&error), ErrorClass::Retry);
//! assert_eq!(classify(&file.sync_data().expect_err("quota")), ErrorClass::NoSpace);
//! env.clear_faults();
//! env.open(Path::new("a")).expect("as if nothing had been");
//! ```
//!
//! To test an error at *every* call, run a trace once, read [`SimEnv::calls`]`(error.calls())`, and
//! rerun the trace for every `n` up to that count. Faults persist across crashes until they are
//! cleared.

mod counter;
mod directory;
mod failure;
mod interfaces;
mod os;
mod random;
mod sim;

use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use counter::StripedCounter;
pub use directory::create_dir_durably;
pub use failure::{
    Call, ErrorClass, classify, errno, failed_call, is_shortage, is_unreadable, is_unsupported,
};
pub use interfaces::interface_addresses;
pub use os::OsEnv;
pub use random::Prng;
pub use sim::{CrashMode, Fault, SimEnv, SystemError};

/// Access to the file system, clocks and randomness.
pub trait Env: Send + Sync + Debug {
    /// Creates a directory and its parents. An existing directory is not an error.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Clears the Unix permission bits of `mask` on a directory. The default does nothing, for file
    /// systems without accounts.
    fn clear_permissions(&self, _path: &Path, _mask: u32) -> io::Result<()> {
        Ok(())
    }

    /// Creates a new file for reading and writing. Fails with `AlreadyExists` if the name exists.
    fn create(&self, path: &Path) -> io::Result<FileHandle>;

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<FileHandle>;

    /// Removes a file's name. Its contents remain until the last open handle is closed.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Renames a file, replacing any existing file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates a hard link to a file. Fails with `AlreadyExists` if the name exists.
    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()>;

    /// Returns the files and directories directly inside `path`, sorted by name.
    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>>;

    /// Returns whether a path exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Removes an empty directory.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;

    /// Makes the entries of a directory durable. An empty path means the current directory, because
    /// [`Path::parent`] returns an empty path for a bare name.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Takes the exclusive lock on a directory, using a file named `LOCK` in it. Fails with
    /// `WouldBlock` if the lock is already held. The lock is released when the result is dropped or
    /// the process exits.
    fn lock_dir(&self, path: &Path) -> io::Result<Box<dyn DirLock>>;

    /// Returns the available space on the file system that holds `path`, in bytes.
    fn available_space(&self, path: &Path) -> io::Result<u64>;

    /// Returns the size of the file system that holds `path` in bytes, or `None` if it is unknown.
    fn total_space(&self, _path: &Path) -> Option<u64> {
        None
    }

    /// Returns the monotonic time since an arbitrary origin, including time spent suspended.
    fn now(&self) -> Duration;

    /// Returns the wall-clock time since the Unix epoch. No safety property may depend on it (C3).
    fn wall_clock(&self) -> Duration;

    /// Returns a random number, which is unpredictable in `OsEnv` and reproducible in `SimEnv`.
    fn random_u64(&self) -> u64;
}

/// A shared handle to an open file. Dropping the last handle closes the file.
pub type FileHandle = Arc<dyn File>;

/// An open file with positioned reads and writes, and no cursor.
#[expect(
    clippy::len_without_is_empty,
    reason = "the length of a file is fallible"
)]
pub trait File: Send + Sync + Debug {
    /// Returns the path with which the file was opened, for error messages.
    fn path(&self) -> &Path;

    /// Reads up to `buf.len()` bytes at `offset`. Reads fewer only at the end of the file.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Reads exactly `buf.len()` bytes at `offset`. Fails with `UnexpectedEof` if the file is too
    /// short.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;

    /// Like [`File::read_exact_at`], but does not wait for the data to arrive from a disk. Returns
    /// whether it filled `buf`; if not, the contents of `buf` are unspecified.
    ///
    /// It returns `false` if any of the bytes is not in the operating system's cache, if the system
    /// cannot read without waiting, and on any error. The caller then reads with `read_exact_at`,
    /// which reports the error. The system may start to load the missing bytes meanwhile.
    #[must_use]
    fn try_read_exact_at(&self, _buf: &mut [u8], _offset: u64) -> bool {
        false
    }

    /// Asks the operating system to read only the requested bytes through this handle, and none ahead.
    fn advise_random_reads(&self) {}

    /// Writes all of `buf` at `offset`, extending the file as needed.
    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()>;

    /// Writes the first `len` bytes of `padded` at `offset`, and as much of the rest as it can. If it
    /// fails, it has not written all `len`.
    fn write_padded_at(&self, padded: &[u8], len: usize, offset: u64) -> io::Result<()> {
        self.write_at(&padded[..len], offset)
    }

    /// Writes `len` zeros at `offset`, in preparation for small overwrites.
    fn write_zeros(&self, len: usize, offset: u64) -> io::Result<()> {
        self.write_at(&vec![0; len], offset)
    }

    /// Makes the file's contents and length durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Returns the file's length, in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
}

/// One entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    /// The name without its directory.
    pub name: String,
    /// The length of a file in bytes; 0 for a directory.
    pub len: u64,
    /// Whether it is a directory.
    pub is_dir: bool,
}

/// An exclusive lock on a directory, held while a process uses it.
pub trait DirLock: Send + Sync + Debug {}
