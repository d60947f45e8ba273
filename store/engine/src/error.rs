//! Engine errors, classified by how the caller should react.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tinykv_lsm::LsmError;
use tinykv_raft::GroupId;
use tinykv_wal::{ReadError, WalError};

/// An engine error.
///
/// It is cheap to clone, because one failed sync fails every write that shared it. `Debug` prints
/// the same message as `Display`, because `expect` and a `main` that returns an error use `Debug`.
#[derive(Clone, thiserror::Error)]
pub enum EngineError {
    /// The directory is locked by another process, or by another handle in this process.
    #[error("{dir} is in use", dir = dir.display())]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory contains Raft groups, so it belongs to a cluster store and cannot be opened
    /// standalone.
    #[error("{dir} belongs to a store: it holds group {group}", dir = dir.display())]
    NotStandalone {
        /// The directory.
        dir: PathBuf,
        /// One of the groups in the directory.
        group: GroupId,
    },
    /// Acknowledged data is unreadable. Nothing was changed.
    #[error("{path} is damaged: {what}", path = path.display())]
    Damaged {
        /// The damaged file or directory.
        path: PathBuf,
        /// A description of the damage, as a clause.
        what: String,
    },
    /// The options are inconsistent. Nothing was changed.
    #[error("{0}")]
    InvalidOptions(String),
    /// The input is invalid, so retrying cannot succeed. Nothing was written.
    #[error("refused: {0}")]
    InvalidInput(String),
    /// The batch exceeds the size limit. Nothing was written.
    #[error("a batch of {bytes} bytes is over the limit of {bytes_max} bytes")]
    BatchTooLarge {
        /// The size of the batch, in bytes.
        bytes: u64,
        /// The limit; see [`crate::StandaloneOptions::batch_bytes_max`].
        bytes_max: u64,
    },
    /// The engine was closed.
    #[error("the engine is closed")]
    Closed,
    /// The tree rejected a batch that is already in the log.
    #[error("cannot apply the log to the tree: {0}")]
    Diverged(#[source] LsmError),
    /// An I/O operation failed on one of the engine's own files or directories.
    #[error("{0}")]
    Io(Arc<io::Error>),
    /// Opening or writing the log failed.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// Reading from the log failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// An operation on the LSM tree failed.
    #[error(transparent)]
    Lsm(#[from] LsmError),
}

/// The category of an error, which determines how the caller should react.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The options or the input are invalid. Nothing was done.
    Refused,
    /// A transient failure, such as a full disk, a full log or a failed read. Nothing was done, and
    /// the call may be retried.
    Retry,
    /// The directory cannot be used: it is locked, damaged, belongs to another kind of store, or
    /// has a newer format.
    Unusable,
    /// A write or fsync failed, and the process must stop. Writes in flight may or may not have
    /// been applied (D4).
    Failed,
    /// The engine has been closed.
    Closed,
}

impl fmt::Debug for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl EngineError {
    /// Returns the error's category, which determines how the caller should react.
    pub fn kind(&self) -> ErrorKind {
        match self {
            EngineError::InUse { .. }
            | EngineError::NotStandalone { .. }
            | EngineError::Damaged { .. }
            | EngineError::Wal(WalError::NewerFormat { .. } | WalError::Unusable { .. })
            | EngineError::Read(ReadError::Corrupt { .. })
            | EngineError::Lsm(
                LsmError::InUse { .. } | LsmError::NewerFormat { .. } | LsmError::Corruption { .. },
            ) => ErrorKind::Unusable,
            EngineError::InvalidOptions(_)
            | EngineError::InvalidInput(_)
            | EngineError::BatchTooLarge { .. }
            | EngineError::Wal(WalError::InvalidOptions(_) | WalError::TooLarge { .. })
            | EngineError::Read(
                ReadError::UnknownGroup(_)
                | ReadError::Truncated { .. }
                | ReadError::BeyondEnd { .. },
            )
            | EngineError::Lsm(LsmError::InvalidOptions { .. } | LsmError::InvalidInput { .. }) => {
                ErrorKind::Refused
            }
            EngineError::Io(_)
            | EngineError::Wal(WalError::DiskFull(_) | WalError::Full { .. } | WalError::Io(_))
            | EngineError::Read(ReadError::Io(_))
            | EngineError::Lsm(LsmError::Io { .. }) => ErrorKind::Retry,
            EngineError::Wal(WalError::Failed(_))
            | EngineError::Lsm(LsmError::Final { .. })
            | EngineError::Diverged(_) => ErrorKind::Failed,
            EngineError::Closed | EngineError::Lsm(LsmError::Closed) => ErrorKind::Closed,
        }
    }
}

impl From<io::Error> for EngineError {
    fn from(error: io::Error) -> EngineError {
        EngineError::Io(Arc::new(error))
    }
}
