//! How transactions fail.

use std::error::Error as StdError;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error as ThisError;

use crate::attempts::Millis;
use crate::error::Error;

/// Why a transaction did not bring a result. Nothing of it was committed, and nothing will be, unless
/// [`is_undetermined`](TransactionError::is_undetermined) says that this is not known.
#[derive(Clone, Debug, ThisError)]
#[non_exhaustive]
pub enum TransactionError {
    /// Another transaction has committed the key since this one began.
    #[error("write conflict: another transaction has committed `{}`", key.escape_ascii())]
    WriteConflict {
        /// The key.
        key: Bytes,
    },
    /// Another transaction held the key for as long as this one could wait.
    #[error("another transaction has locked `{}` for {}", key.escape_ascii(), Millis(*age))]
    Locked {
        /// The key.
        key: Bytes,
        /// How long ago that transaction began.
        age: Duration,
    },
    /// Transactions waited for each other's locks, and this one was the youngest.
    #[error("deadlock: the transaction that has locked `{}` waits for this one", key.escape_ascii())]
    Deadlock {
        /// The key that this one waited for.
        key: Bytes,
    },
    /// The transaction took so long to commit that another client has ended it.
    #[error("the transaction was rolled back by another client, which met its locks")]
    RolledBack,
    /// The moment lies before the safe point of garbage collection.
    #[error(
        "the moment is older than the garbage collection safe point; raise `gc_life_ms` or hold it in time"
    )]
    TooOld,
    /// A key that was inserted has a value.
    #[error("the key `{}` exists already", key.escape_ascii())]
    AlreadyExists {
        /// The key.
        key: Bytes,
    },
    /// The client was to have the keys of a keyspace that does not exist.
    #[error("there is no keyspace `{name}`")]
    NoKeyspace {
        /// The name that was given.
        name: String,
    },
    /// The program gave the transaction up ([`TransactionError::abort`]).
    #[error("{0}")]
    Aborted(Arc<dyn StdError + Send + Sync>),
    /// A call failed.
    #[error(transparent)]
    Call(#[from] Error),
}

impl TransactionError {
    /// Gives a transaction up for a reason of the program's: a text or an error.
    pub fn abort(reason: impl Into<Box<dyn StdError + Send + Sync>>) -> TransactionError {
        TransactionError::Aborted(Arc::from(reason.into()))
    }

    /// Whether the same transaction may succeed if it is run again from its beginning.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            TransactionError::WriteConflict { .. }
                | TransactionError::Locked { .. }
                | TransactionError::Deadlock { .. }
                | TransactionError::RolledBack
        )
    }

    /// Whether the transaction may have been committed.
    pub fn is_undetermined(&self) -> bool {
        matches!(self, TransactionError::Call(error) if error.is_undetermined())
    }
}
