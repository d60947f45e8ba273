//! One error type for programs that make several kinds of call.

use std::fmt;

use thiserror::Error as ThisError;

use crate::admin::AdminError;
use crate::lock::LockError;
use crate::watch::WatchError;
use crate::{BatchError, Error, RangeError, TransactionError};

/// The error of any call. `?` converts each of the others into it.
///
/// ```no_run
/// use tinykv_client::{AnyError, RawClient, lock::LockOptions};
///
/// async fn rebuild(client: &RawClient) -> Result<(), AnyError> {
///     let lock = client.lock("index-lock", LockOptions::new()).await?;
///     client.delete_prefix("index/").await?;
///     client.put_many([("index/a", "1"), ("index/b", "2")]).await?;
///     client.put("index-version", "2").await?;
///     Ok(lock.release().await?)
/// }
/// ```
#[derive(Clone, ThisError)]
#[non_exhaustive]
pub enum AnyError {
    /// A call on raw keys failed.
    #[error(transparent)]
    Call(#[from] Error),
    /// A batch was not written completely.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// A range was not deleted completely.
    #[error(transparent)]
    Range(#[from] RangeError),
    /// A call on a lock failed.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// A transaction failed.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    /// A watch or a cache has ended.
    #[error(transparent)]
    Watch(#[from] WatchError),
    /// An administrative call failed.
    #[error(transparent)]
    Admin(#[from] AdminError),
}

impl AnyError {
    /// Returns whether the outcome of a write is unknown. Otherwise the call had no effect, apart from the
    /// keys that a [`BatchError`] or a [`RangeError`] names.
    pub fn is_undetermined(&self) -> bool {
        match self {
            AnyError::Call(error)
            | AnyError::Range(RangeError { error, .. })
            | AnyError::Lock(LockError::Call(error)) => error.is_undetermined(),
            AnyError::Batch(error) => error.is_undetermined(),
            AnyError::Transaction(error) => error.is_undetermined(),
            AnyError::Admin(error) => error.is_undetermined(),
            AnyError::Lock(_) | AnyError::Watch(_) => false,
        }
    }
}

impl fmt::Debug for AnyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
