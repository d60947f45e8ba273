//! Errors of transactions.

use std::error::Error as StdError;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error as ThisError;

use crate::attempts::Millis;
use crate::error::Error;

/// The error of a transaction. None of its writes were or will be committed, unless
/// [`is_undetermined`](TransactionError::is_undetermined) returns true.
#[derive(Clone, Debug, ThisError)]
#[non_exhaustive]
pub enum TransactionError {
    /// Another transaction has committed the key since this one began.
    #[error("write conflict: another transaction has committed `{}`", key.escape_ascii())]
    WriteConflict {
        /// The key.
        key: Bytes,
    },
    /// Another transaction has changed a key or a range that this serializable one has read.
    #[error("read conflict: another transaction has changed the key or range at `{}`", key.escape_ascii())]
    ReadConflict {
        /// The key, or the lower bound of the range.
        key: Bytes,
    },
    /// A serializable transaction with writes has read too many separate keys and ranges.
    #[error("the transaction's list of reads exceeds {} MiB; split it, or scan instead of getting keys", bytes_max >> 20)]
    TooManyReads {
        /// The limit. A read counts as its key and 80 bytes, whatever its value.
        bytes_max: usize,
    },
    /// This transaction gave up waiting for another transaction's lock.
    #[error("another transaction has locked `{}` for {}", key.escape_ascii(), Millis(*age))]
    Locked {
        /// The key.
        key: Bytes,
        /// The age of the transaction that holds the lock.
        age: Duration,
    },
    /// Transactions waited for each other's locks, and this one was the youngest.
    #[error("deadlock: the transaction that has locked `{}` waits for this one", key.escape_ascii())]
    Deadlock {
        /// The key that this transaction waited for.
        key: Bytes,
    },
    /// [`get_for_update`](crate::Transaction::get_for_update) was cancelled or has failed for a key that the
    /// commit needs: one that the transaction writes, or the first that it tried to lock.
    #[error(
        "`get_for_update` of `{}` did not complete, and a transaction cannot skip its first key or one that it writes",
        key.escape_ascii()
    )]
    NotLocked {
        /// The key.
        key: Bytes,
    },
    /// The commit took long enough for another client to roll the transaction back.
    #[error("the transaction was rolled back by another client that found its locks")]
    RolledBack,
    /// The timestamp is older than the garbage collection safe point.
    #[error(
        "the timestamp is older than the garbage collection safe point; raise `gc_life_ms` or place a hold earlier"
    )]
    TooOld,
    /// An inserted key already has a value.
    #[error("the key `{}` exists already", key.escape_ascii())]
    AlreadyExists {
        /// The key.
        key: Bytes,
    },
    /// The configured keyspace does not exist.
    #[error("there is no keyspace `{name}`")]
    NoKeyspace {
        /// The name that was given.
        name: String,
    },
    /// The program aborted the transaction ([`TransactionError::abort`]).
    #[error("{0}")]
    Aborted(Arc<dyn StdError + Send + Sync>),
    /// A call failed.
    #[error(transparent)]
    Call(#[from] Error),
}

impl TransactionError {
    /// Creates an error that aborts a transaction, from the program's own message or error.
    pub fn abort(reason: impl Into<Box<dyn StdError + Send + Sync>>) -> TransactionError {
        TransactionError::Aborted(Arc::from(reason.into()))
    }

    /// Returns whether the transaction may succeed if it is retried from the start.
    pub fn is_retryable(&self) -> bool {
        self.retry_cause().is_some()
    }

    /// Names the kind of a retryable error, without its key.
    pub(crate) fn retry_cause(&self) -> Option<&'static str> {
        match self {
            TransactionError::WriteConflict { .. } => Some("write_conflict"),
            TransactionError::ReadConflict { .. } => Some("read_conflict"),
            TransactionError::Locked { .. } => Some("locked"),
            TransactionError::Deadlock { .. } => Some("deadlock"),
            TransactionError::NotLocked { .. } => Some("not_locked"),
            TransactionError::RolledBack => Some("rolled_back"),
            _ => None,
        }
    }

    /// Returns whether the transaction may have been committed.
    pub fn is_undetermined(&self) -> bool {
        matches!(self, TransactionError::Call(error) if error.is_undetermined())
    }
}
