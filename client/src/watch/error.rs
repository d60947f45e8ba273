//! The errors that end a watch or a cache.

use std::fmt;

use crate::Error;

/// The reason that a watch cannot start or continue. `Debug` prints the same text as `Display`.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum WatchError {
    /// The range contains no key.
    #[error("the range to watch is empty; choose an end that sorts after the start")]
    EmptyRange,
    /// The text or bytes are not a position that this release can read.
    #[error(
        "the position is damaged or comes from a newer release; use an intact copy, or start a \
         new watch with the current values"
    )]
    DamagedPosition,
    /// The position belongs to another cluster. A clone counts as another cluster.
    #[error(
        "the position belongs to another cluster ({position}, but this is {cluster}); connect to \
         that cluster, or start a new watch with the current values"
    )]
    OtherCluster {
        /// The cluster ID in the position.
        position: u64,
        /// The ID of the client's cluster.
        cluster: u64,
    },
    /// The position belongs to another family of keys or another keyspace.
    #[error(
        "the position belongs to {position}, but the client reads {client}; resume with a client \
         for the position's keys"
    )]
    OtherKeys {
        /// A description of the position's keys.
        position: String,
        /// A description of the client's keys.
        client: String,
    },
    /// Some changes after the position are no longer stored.
    #[error(
        "the history after the position is gone: {message}; start a new watch with the current \
         values"
    )]
    HistoryGone {
        /// The store's explanation.
        message: String,
    },
    /// The caller may not read the whole range.
    #[error("the watch is denied: {message}; it needs a `read` grant on the whole range")]
    Denied {
        /// The store's explanation.
        message: String,
    },
    /// The cluster's settings forbid change feeds.
    #[error("change feeds are disabled: {message}; set `watch_keep_ms` above 0 to enable them")]
    Disabled {
        /// The store's explanation.
        message: String,
    },
    /// The contents of a cache exceed its limit.
    #[error(
        "the cache exceeds its limit of {bytes_max} bytes; use a longer prefix, or raise \
         `CacheOptions::bytes_max`"
    )]
    CacheFull {
        /// The limit, in bytes.
        bytes_max: usize,
    },
    /// A store's response violates the protocol. None of its changes was delivered.
    #[error("a store sent an invalid response: {what}; upgrade the client, or report a bug")]
    InvalidResponse {
        /// The violation.
        what: &'static str,
    },
    /// A call was refused, or the cluster was unavailable while the watch started.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// Fails with the violation `what` unless a response is valid.
pub(super) fn ensure(is_valid: bool, what: &'static str) -> Result<(), WatchError> {
    if is_valid {
        Ok(())
    } else {
        Err(WatchError::InvalidResponse { what })
    }
}

impl fmt::Debug for WatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
