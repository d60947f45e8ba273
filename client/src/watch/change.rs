//! The changes that a watcher delivers.

use std::time::SystemTime;

use bytes::Bytes;

use crate::Timestamp;

/// Consecutive changes of one region. The changes of one atomic write in that region are in one
/// batch, unless they exceed 4 MiB.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batch {
    /// The changes, oldest first. Empty if only the position, `resolved` or `current_at` advanced.
    pub changes: Vec<Change>,
    /// The number of entries at the end of `changes` that are current values instead of writes. See
    /// [`Watch::with_values`](super::Watch::with_values).
    pub listed: usize,
    /// No commit at or below this timestamp follows this batch. It rises strictly, also across a
    /// resumption. See [`Watch::resolved_every`](super::Watch::resolved_every).
    pub resolved: Option<Timestamp>,
    /// No write that was acknowledged before this time, on the cluster's clock, follows this batch.
    /// See [`Watch::confirmed_every`](super::Watch::confirmed_every).
    pub current_at: Option<SystemTime>,
    /// The time at which the store sent the batch, on the cluster's clock, by which values expire.
    pub time: SystemTime,
}

/// A change of a key or of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The key, or the first key of a deleted range.
    pub key: Bytes,
    /// The effect of the change.
    pub kind: ChangeKind,
    /// The commit timestamp of a transactional put or delete.
    pub commit: Option<Timestamp>,
    /// The region's replicated time after the write, which lags behind the cluster's clock. An earlier
    /// value with an expiry up to this time had expired. `None` for a listed value.
    pub applied_at: Option<SystemTime>,
    /// Event names, separated by spaces.
    pub(super) events: Bytes,
}

/// The effect of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeKind {
    /// The key has a new value or a new expiry.
    Put {
        /// The value; empty with [`Watch::keys_only`](super::Watch::keys_only).
        value: Bytes,
        /// The time at which the key expires, on the cluster's clock.
        expires_at: Option<SystemTime>,
    },
    /// The key holds a Redis collection that was created or changed. Its elements are not included.
    Collection {
        /// The Redis type, such as `hash`.
        type_name: String,
        /// The time at which the key expires, on the cluster's clock.
        expires_at: Option<SystemTime>,
    },
    /// The key was deleted. It may not have existed.
    Delete,
    /// A range of keys was deleted. The range is limited to the watched keys.
    DeleteRange {
        /// The end of the range, exclusive; empty means unbounded.
        end: Bytes,
    },
}

impl Change {
    /// Returns the names of Redis's keyspace events for this change, such as `hset`. A plain put or
    /// delete may have none.
    pub fn events(&self) -> impl Iterator<Item = &str> {
        let names = str::from_utf8(&self.events).unwrap_or_default();
        names.split_ascii_whitespace()
    }
}
