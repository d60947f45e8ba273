//! Classifies operating system errors by their effect on durability.
//!
//! This module alone assigns errors to the three classes:
//!
//! | class | cause | caller's action |
//! |---|---|---|
//! | [`ErrorClass::Retry`] | the call had no effect: no descriptor, no memory, a file that cannot be opened or created, a failed read or write | report the error and retry later |
//! | [`ErrorClass::NoSpace`] | the disk or quota is full, at the call or at writeback | reject new data; rewrite unsynced data from memory, or discard it |
//! | [`ErrorClass::FailedSync`] | a sync was attempted and failed | stop, if the file holds acknowledged data |
//!
//! Only the caller knows whether a file holds acknowledged data. A failed sync of a disposable file
//! (a spare segment, or a table that no version references yet) loses only that file.
//!
//! # Running out of space during a sync
//!
//! A write goes to the page cache, so `ENOSPC` or `EDQUOT` may occur at writeback. This happens
//! with delayed allocation (ext4, xfs). It also happens on btrfs, which writes even an allocated
//! page to a new location, so that a quota affects fixed-size files too. The kernel then drops the
//! pages or marks them clean, and a second sync succeeds without writing anything. Data covered by
//! earlier syncs is not affected. After such a sync, everything written *since the last successful
//! sync* must be rewritten and synced, or discarded as never acknowledged. Repeating only the sync
//! loses data.
//!
//! Directories are different. Their entries are metadata that stays pending in the journal, so
//! retrying [`crate::Env::sync_dir`] is correct.

use std::error::Error;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

/// The class of an I/O error, which determines how the caller should react.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorClass {
    /// The call had no effect and nothing was acknowledged. It may succeed later.
    Retry,
    /// The disk or a quota is full. After a sync, data written since the last successful sync may
    /// be lost.
    NoSpace,
    /// A sync was attempted and failed. The data it covered may be lost even if a later sync
    /// succeeds (D4).
    FailedSync,
}

/// The kinds of calls of [`crate::Env`] and [`crate::File`] that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    /// `create_dir_all`.
    CreateDir,
    /// `create`.
    Create,
    /// `open`.
    Open,
    /// `remove_file` and `remove_dir`.
    Remove,
    /// `rename`.
    Rename,
    /// `hard_link`.
    Link,
    /// `list_dir`.
    List,
    /// `exists`, `available_space` and the length of a file.
    Stat,
    /// Opening the directory in `sync_dir`. If this fails, no sync was attempted.
    OpenDir,
    /// Syncing the opened directory in `sync_dir`.
    SyncDir,
    /// `lock_dir`.
    Lock,
    /// `read_at` and `read_exact_at`.
    Read,
    /// `write_at`. A prefix may have been written.
    Write,
    /// `set_len`.
    SetLen,
    /// `sync_data`.
    Sync,
}

impl Call {
    /// Every kind, for tests that enumerate them.
    pub const ALL: [Call; 15] = [
        Call::CreateDir,
        Call::Create,
        Call::Open,
        Call::Remove,
        Call::Rename,
        Call::Link,
        Call::List,
        Call::Stat,
        Call::OpenDir,
        Call::SyncDir,
        Call::Lock,
        Call::Read,
        Call::Write,
        Call::SetLen,
        Call::Sync,
    ];

    /// Returns whether the call syncs a file or a directory.
    pub fn is_sync(self) -> bool {
        matches!(self, Call::Sync | Call::SyncDir)
    }
}

/// The source of every [`io::Error`] from this crate. It preserves the error number, which an
/// `io::Error` built from a kind and a message loses. The kind is not enough, because `EMFILE` has
/// no stable one.
#[derive(Debug)]
struct FailedCall {
    call: Call,
    path: PathBuf,
    errno: Option<Errno>,
    message: String,
}

impl fmt::Display for FailedCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path.display(), self.message)
    }
}

impl Error for FailedCall {}

/// Wraps the error of a call and adds the path. The error keeps its kind, and [`classify`] can
/// recover the call and the error number. Every implementation of [`crate::Env`] creates its errors
/// with this function.
pub fn failed_call(call: Call, path: &Path, error: &io::Error) -> io::Error {
    let failed = FailedCall {
        call,
        path: path.to_owned(),
        errno: errno(error),
        message: error.to_string(),
    };
    io::Error::new(error.kind(), failed)
}

/// Classifies an error from any call of [`crate::Env`] or [`crate::File`].
pub fn classify(error: &io::Error) -> ErrorClass {
    let is_full = match errno(error) {
        Some(errno) => errno == Errno::ENOSPC || errno == Errno::EDQUOT,
        None => matches!(
            error.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
        ),
    };
    match find_failed_call(error) {
        _ if is_full => ErrorClass::NoSpace,
        Some(failed) if failed.call.is_sync() => ErrorClass::FailedSync,
        _ => ErrorClass::Retry,
    }
}

/// Returns whether the error is a temporary lack of descriptors, memory or space. Such an error
/// never indicates damaged data or a damaged replica, however often it occurs.
pub fn is_shortage(error: &io::Error) -> bool {
    const SHORTAGE_ERRNOS: [Errno; 5] = [
        Errno::EMFILE,
        Errno::ENFILE,
        Errno::ENOMEM,
        Errno::EAGAIN,
        Errno::EINTR,
    ];
    match classify(error) {
        ErrorClass::NoSpace => true,
        ErrorClass::FailedSync => false,
        ErrorClass::Retry => errno(error).is_some_and(|errno| SHORTAGE_ERRNOS.contains(&errno)),
    }
}

/// Returns whether the file system does not support the call, such as hard links on vfat or locks
/// on some network file systems.
pub fn is_unsupported(error: &io::Error) -> bool {
    let errno = errno(error);
    let is_link = find_failed_call(error).is_some_and(|failed| failed.call == Call::Link);
    errno.is_some_and(|errno| {
        [Errno::EOPNOTSUPP, Errno::ENOSYS, Errno::ENOLCK].contains(&errno)
            || is_link && errno == Errno::EPERM
    })
}

/// Returns whether a failed read indicates lost data: a bad sector, a bad checksum of the file
/// system, or a file that is too short or missing.
pub fn is_unreadable(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound
    ) || matches!(errno(error), Some(Errno::EIO | Errno::EBADMSG))
}

/// Returns the operating system's error number, if there is one.
pub fn errno(error: &io::Error) -> Option<Errno> {
    let known = find_failed_call(error).and_then(|failed| failed.errno);
    known.or_else(|| error.raw_os_error().map(Errno::from_raw))
}

fn find_failed_call(error: &io::Error) -> Option<&FailedCall> {
    error.get_ref()?.downcast_ref()
}

#[cfg(test)]
mod tests;
