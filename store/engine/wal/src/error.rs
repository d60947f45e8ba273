//! Log errors, classified by how the caller should react.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tinykv_env::{ErrorClass, classify};
use tinykv_raft::{GroupId, LogIndex};

/// An error from opening or writing the log.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WalError {
    /// The options are inconsistent. Nothing was changed.
    #[error("{0}")]
    InvalidOptions(String),
    /// The log was written by a newer version. Nothing was changed.
    #[error("{path} has format {found}; this version reads up to {supported}", path = path.display())]
    NewerFormat {
        /// The file with the newer format.
        path: PathBuf,
        /// The file's format version.
        found: u16,
        /// The newest format version that this build supports.
        supported: u16,
    },
    /// The directory is not a usable log, for example because its identity file is unreadable, or
    /// is missing although segments exist. An operator must intervene.
    #[error("{path} is damaged: {what}", path = path.display())]
    Unusable {
        /// The damaged file or directory.
        path: PathBuf,
        /// A description of the damage, as a clause.
        what: &'static str,
    },
    /// A record is too large for a segment. Nothing was written.
    #[error("a record of {bytes} bytes does not fit the log's limit of {bytes_max} bytes")]
    TooLarge {
        /// The record's encoded size, in bytes.
        bytes: usize,
        /// The limit; see [`crate::Wal::record_bytes_max`].
        bytes_max: usize,
    },
    /// The disk is full or the quota is exceeded. Nothing was acknowledged, and the call may be
    /// retried.
    #[error("no disk space for the log: {0}")]
    DiskFull(Arc<io::Error>),
    /// All segments hold entries that cannot be truncated yet. Nothing was written, and the call
    /// may be retried after a flush and a truncation.
    #[error("the log is full: all {segments_max} segments are in use")]
    Full {
        /// The maximum number of segments.
        segments_max: u32,
    },
    /// A system call failed for another reason, such as a lack of file descriptors. Nothing was
    /// acknowledged, and the call may be retried.
    #[error("log: {0}")]
    Io(Arc<io::Error>),
    /// An fsync of the log failed. The data it covered may be lost even if a later fsync succeeds,
    /// so the process must stop (D4).
    #[error("log fsync failed, so durability cannot be guaranteed: {0}")]
    Failed(Arc<io::Error>),
}

impl WalError {
    /// Returns whether the error is transient: nothing was acknowledged, and the same call may
    /// succeed later.
    pub fn is_passing(&self) -> bool {
        matches!(
            self,
            WalError::DiskFull(_) | WalError::Full { .. } | WalError::Io(_)
        )
    }
}

/// Converts the error of a call that no durability guarantee depends on.
impl From<io::Error> for WalError {
    fn from(error: io::Error) -> WalError {
        match classify(&error) {
            ErrorClass::NoSpace => WalError::DiskFull(Arc::new(error)),
            ErrorClass::Retry | ErrorClass::FailedSync => WalError::Io(Arc::new(error)),
        }
    }
}

/// An error from reading entries.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The group is not in the log.
    #[error("group {0} is not in the log")]
    UnknownGroup(GroupId),
    /// The first requested entry has been truncated, so a snapshot is needed instead.
    #[error("group {group}: the log is truncated up to {upto}")]
    Truncated {
        /// The group whose log was read.
        group: GroupId,
        /// The last truncated index.
        upto: LogIndex,
    },
    /// The first requested entry is beyond the end of the log.
    #[error("group {group}: the log ends at {last}")]
    BeyondEnd {
        /// The group whose log was read.
        group: GroupId,
        /// The last index in the group's log.
        last: LogIndex,
    },
    /// The file's contents differ from what was written. The group's log is damaged (D6).
    #[error("{path} is damaged at offset {offset}: {what}", path = path.display())]
    Corrupt {
        /// The segment file.
        path: PathBuf,
        /// The offset in the file, in bytes.
        offset: u64,
        /// A description of the damage, as a clause.
        what: &'static str,
    },
    /// The read failed with an I/O error.
    #[error("log: {0}")]
    Io(Arc<io::Error>),
}
