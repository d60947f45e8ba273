//! Errors of the tree, classified by how the caller should react.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tinykv_env::{ErrorClass, classify, is_unreadable};

/// An error of the tree. It is cheap to clone, because a fatal error is returned to every later
/// caller.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LsmError {
    /// The options are inconsistent. Nothing was opened or written.
    #[error("bad options: {reason}")]
    InvalidOptions {
        /// One sentence that names the option.
        reason: String,
    },
    /// A batch or an ingest is invalid. Nothing was written.
    #[error("refused: {reason}")]
    InvalidInput {
        /// One sentence that names the invalid part.
        reason: String,
    },
    /// The directory is locked by another process, or by another handle in this process.
    #[error("{dir}: in use")]
    InUse {
        /// The locked directory.
        dir: PathBuf,
    },
    /// The file was written by a newer version of this program.
    #[error("{file}: format {found} is newer than {known}, the newest this program knows")]
    NewerFormat {
        /// The file with the newer format.
        file: PathBuf,
        /// The file's format version.
        found: u32,
        /// The newest format version that this build supports.
        known: u32,
    },
    /// A file's contents differ from what was written. The rest of the tree may still be readable.
    #[error("{file}: damaged at offset {offset}: {reason}")]
    Corruption {
        /// The damaged file.
        file: PathBuf,
        /// The offset of the damaged structure in the file, in bytes.
        offset: u64,
        /// A description of the damage.
        reason: String,
    },
    /// A read or write failed, for example because the disk is full. The operation had no effect
    /// and may be retried.
    #[error("{source}")]
    Io {
        /// The underlying error, which names the path.
        source: Arc<io::Error>,
    },
    /// A sync failed, or the tree cannot determine which data is durable. This is fatal: every
    /// later write and job returns the same error, nothing is retried, and the process should stop
    /// (D4).
    #[error("fatal: {source}")]
    Final {
        /// The original error.
        source: Arc<io::Error>,
    },
    /// The tree was closed.
    #[error("closed")]
    Closed,
}

impl LsmError {
    /// Returns whether the error is permanent, so that no later call can succeed.
    pub fn is_final(&self) -> bool {
        matches!(self, LsmError::Final { .. } | LsmError::Closed)
    }

    /// Returns whether the disk is full. If so, nothing was changed, and the same call succeeds
    /// once there is space (D8).
    pub fn is_disk_full(&self) -> bool {
        matches!(self, LsmError::Io { source } if classify(source) == ErrorClass::NoSpace)
    }

    /// Returns whether the error of a read indicates lost data.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            LsmError::Corruption { .. } => true,
            LsmError::Io { source } => is_unreadable(source),
            _ => false,
        }
    }

    /// Returns whether a read that must not wait was given up. An ordinary read may succeed.
    pub fn is_would_block(&self) -> bool {
        // `EAGAIN` from the system has the same kind, but also a code or a path.
        matches!(self, LsmError::Io { source } if source.kind() == io::ErrorKind::WouldBlock
            && source.raw_os_error().is_none() && source.get_ref().is_none())
    }

    pub(crate) fn would_block() -> LsmError {
        io::Error::from(io::ErrorKind::WouldBlock).into()
    }

    pub(crate) fn corruption(file: &Path, offset: u64, reason: impl Into<String>) -> LsmError {
        LsmError::Corruption {
            file: file.to_owned(),
            offset,
            reason: reason.into(),
        }
    }

    pub(crate) fn invalid(reason: impl Into<String>) -> LsmError {
        LsmError::InvalidInput {
            reason: reason.into(),
        }
    }

    /// Converts the error of a sync. It is fatal if the sync was attempted and failed. A lack of
    /// descriptors or space is not fatal, because nothing was acknowledged.
    pub(crate) fn from_sync(source: io::Error) -> LsmError {
        let source = Arc::new(source);
        match classify(&source) {
            ErrorClass::FailedSync => LsmError::Final { source },
            ErrorClass::Retry | ErrorClass::NoSpace => LsmError::Io { source },
        }
    }
}

impl From<io::Error> for LsmError {
    fn from(source: io::Error) -> LsmError {
        LsmError::Io {
            source: Arc::new(source),
        }
    }
}
