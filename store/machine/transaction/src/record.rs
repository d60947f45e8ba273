//! The records stored for a transactional key.
//!
//! Each record has its own engine key ([`tinykv_keys::engine`]); `codec` describes the encoding. A
//! long value is written once, as a *body*, by the first command that carries it. The records store
//! only its length, so no decision ever reads or moves a long value.

use bytes::Bytes;

use crate::Timestamp;

/// Maximum length of a value stored inline in a record. Longer values are stored as bodies.
pub const INLINE_BYTES_MAX: usize = 4096;

/// An inline value, or a reference to a separately stored body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// The value itself.
    Inline(Bytes),
    /// The value is stored as a body, keyed by the transaction that wrote it.
    Body {
        /// The value's length in bytes.
        len: u32,
    },
}

/// A transaction's change to the value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets the value.
    Put(Value),
    /// Removes the value.
    Delete,
}

/// The purpose of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Intent {
    /// A change, which the commit makes visible.
    Change(Change),
    /// No change. The lock only prevents other transactions from changing the key.
    LockOnly,
    /// A pessimistic lock, whose change is supplied by a later prewrite. Readers do not wait for
    /// it.
    Pessimistic,
}

/// The lock of an open transaction on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The lock's purpose.
    pub intent: Intent,
    /// The start timestamp, which identifies the transaction.
    pub start: Timestamp,
    /// The TTL, in milliseconds from the transaction's start.
    pub ttl_ms: u64,
    /// The timestamp at which a pessimistic transaction read the key; zero for an optimistic one.
    pub for_update: Timestamp,
    /// The earliest allowed commit timestamp; zero if none was set.
    pub min_commit: Timestamp,
    /// The number of keys in the transaction, as reported by the client.
    pub size: u64,
    /// The primary key, whose state decides the transaction's outcome.
    pub primary: Bytes,
    /// Whether the transaction counts as committed as soon as all its locks are written.
    pub is_async: bool,
    /// The secondary keys of an asynchronous commit. Only the primary's lock lists them.
    pub secondaries: Vec<Bytes>,
}

/// The newest committed version of a key, and the latest lock-only commit after it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Newest {
    /// The version; `None` if the key never had a value.
    pub version: Option<Version>,
    /// The timestamp of the latest lock-only commit after `version`; zero if there was none.
    pub touched: Timestamp,
}

/// A committed version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The commit timestamp.
    pub commit: Timestamp,
    /// The start timestamp of the transaction that wrote the version.
    pub start: Timestamp,
    /// The new value, or a deletion.
    pub change: Change,
}

/// The record of a finished transaction on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Past {
    /// The transaction was rolled back and can never prewrite the key again.
    RolledBack,
    /// The transaction committed, but only locked the key.
    LockOnly {
        /// The commit timestamp.
        commit: Timestamp,
    },
    /// The transaction committed, and its version has since been replaced.
    Replaced {
        /// The commit timestamp.
        commit: Timestamp,
        /// The commit timestamp of the replacing version. Only earlier reads see this version.
        until: Timestamp,
        /// The version's value, or a deletion.
        change: Change,
    },
}

/// A marker that a transaction's body is needed only by reads before a given timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone {
    /// The timestamp at which the body's version was replaced.
    pub until: Timestamp,
}

impl Lock {
    /// Returns the memory of the lock's keys and value, in bytes.
    pub fn size(&self) -> usize {
        let value = match self.intent.change() {
            Some(Change::Put(Value::Inline(value))) => value.len(),
            _ => 0,
        };
        self.primary.len() + secondaries_size(&self.secondaries) + value
    }

    /// Returns whether the lock's TTL has expired at `now`.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        let end_ms = self.start.physical_ms().saturating_add(self.ttl_ms);
        now == Timestamp::MAX || end_ms < now.physical_ms()
    }
}

impl Value {
    /// Returns the value's representation in a record and, for a long value, the body to store
    /// separately.
    pub fn split(value: &Bytes) -> (Value, Option<Bytes>) {
        match value.len() {
            ..=INLINE_BYTES_MAX => (Value::Inline(value.clone()), None),
            len => {
                let len = u32::try_from(len).expect("values are far smaller than 4 GiB");
                (Value::Body { len }, Some(value.clone()))
            }
        }
    }
}

impl Change {
    /// Returns whether the value is stored as a body.
    pub fn has_body(&self) -> bool {
        matches!(self, Change::Put(Value::Body { .. }))
    }
}

impl Newest {
    /// Returns the timestamp of the newest commit of any kind, which conflict checks compare
    /// against.
    pub fn last_commit(&self) -> Timestamp {
        let commit = self.version.as_ref().map(|version| version.commit);
        commit.unwrap_or_default().max(self.touched)
    }

    /// Returns whether the record can be collected at `safe_point`. That requires that the key has
    /// no value and that any conflicting transaction is rejected as too old.
    pub fn is_garbage(&self, safe_point: Timestamp) -> bool {
        self.garbage_from().is_some_and(|from| from <= safe_point)
    }

    /// Returns the first safe point at which the record can be collected, or `None` if it has a value.
    pub fn garbage_from(&self) -> Option<Timestamp> {
        let has_value = self
            .version
            .as_ref()
            .is_some_and(|version| version.change != Change::Delete);
        (!has_value).then(|| self.last_commit())
    }
}

impl Past {
    /// Returns whether the record can be collected at `safe_point`.
    pub fn is_garbage(&self, start: Timestamp, safe_point: Timestamp) -> bool {
        self.garbage_from(start) <= safe_point
    }

    /// Returns the first safe point at which the record can be collected.
    pub fn garbage_from(&self, start: Timestamp) -> Timestamp {
        match self {
            Past::RolledBack => start.next(),
            Past::LockOnly { commit } => *commit,
            Past::Replaced { until, .. } => *until,
        }
    }
}

/// Returns the memory of a lock's secondary keys, in bytes.
pub fn secondaries_size(keys: &[Bytes]) -> usize {
    size_of_val(keys) + keys.iter().map(Bytes::len).sum::<usize>()
}
