//! What is stored about a transactional key.
//!
//! Each record stands at an engine key of its own ([`tinykv_keys::engine`]); `codec` says how it is
//! encoded. A long value is written once, as a *body*, by the command that first brings it. The
//! records say only how long it is, so that no decision ever reads or moves one.

use bytes::Bytes;

use crate::Timestamp;

/// Values up to this length stand in the records; longer ones are bodies.
pub const INLINE_BYTES_MAX: usize = 4096;

/// A value, or where it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// The value itself.
    Inline(Bytes),
    /// It stands as the body of the transaction that wrote it.
    Body {
        /// Its length in bytes.
        len: u32,
    },
}

/// What a transaction does to the value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Gives it this one.
    Put(Value),
    /// Removes it.
    Delete,
}

/// What a lock holds its key for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Intent {
    /// A change, which the commit makes visible.
    Change(Change),
    /// No change: the key takes part, so that nobody else may change it meanwhile.
    LockOnly,
    /// Nothing yet: the transaction has reserved the key and will say later what for. Readers do not
    /// wait for it.
    Pessimistic,
}

/// The lock of an open transaction on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// What for.
    pub intent: Intent,
    /// When the transaction began: its name.
    pub start: Timestamp,
    /// Life in milliseconds, counted from the start.
    pub ttl_ms: u64,
    /// Up to where a pessimistic transaction has seen the key; zero for an optimistic one.
    pub for_update: Timestamp,
    /// The transaction does not commit earlier. Zero: it was never asked to say so.
    pub min_commit: Timestamp,
    /// How many keys the transaction has, as its client tells.
    pub size: u64,
    /// The key whose fate is that of the transaction.
    pub primary: Bytes,
    /// Whether the transaction is committed as soon as all its locks are there.
    pub is_async: bool,
    /// The other keys of an asynchronous commit; on its primary alone.
    pub secondaries: Vec<Bytes>,
}

/// The newest committed version of a key, and what came after it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Newest {
    /// The version; `None` if the key never had a value.
    pub version: Option<Version>,
    /// The newest later commit that only locked the key; zero if there was none.
    pub touched: Timestamp,
}

/// A committed version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// When it was committed.
    pub commit: Timestamp,
    /// The transaction.
    pub start: Timestamp,
    /// The value.
    pub change: Change,
}

/// What became of a transaction on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Past {
    /// It was rolled back, and can't come any more.
    RolledBack,
    /// It was committed, and only locked the key.
    LockOnly {
        /// When.
        commit: Timestamp,
    },
    /// It was committed, and its version has been replaced since.
    Replaced {
        /// When it was committed.
        commit: Timestamp,
        /// When it was replaced: readers before that see it.
        until: Timestamp,
        /// The value.
        change: Change,
    },
}

/// The body of a transaction is needed by readers before this time alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone {
    /// When its version was replaced.
    pub until: Timestamp,
}

impl Lock {
    /// Whether the life of the transaction is over.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        let end_ms = self.start.physical_ms().saturating_add(self.ttl_ms);
        now == Timestamp::MAX || end_ms < now.physical_ms()
    }
}

impl Value {
    /// The value as it stands in a record, and the body that has to be written beside it.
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
    /// Whether the value stands as a body.
    pub fn has_body(&self) -> bool {
        matches!(self, Change::Put(Value::Body { .. }))
    }
}

impl Newest {
    /// The newest commit of any kind: what later ones must not have overlooked.
    pub fn last(&self) -> Timestamp {
        let commit = self.version.as_ref().map(|version| version.commit);
        commit.unwrap_or_default().max(self.touched)
    }

    /// Whether nothing needs the record any more, with this safe point: the key has no value, and
    /// whoever could conflict is refused for its age.
    pub fn is_garbage(&self, safe_point: Timestamp) -> bool {
        let has_value = self
            .version
            .as_ref()
            .is_some_and(|version| version.change != Change::Delete);
        !has_value && self.last() <= safe_point
    }
}

impl Past {
    /// Whether nothing needs the record any more, with this safe point.
    pub fn is_garbage(&self, start: Timestamp, safe_point: Timestamp) -> bool {
        match self {
            Past::RolledBack => start < safe_point,
            Past::LockOnly { commit } => *commit <= safe_point,
            Past::Replaced { until, .. } => *until <= safe_point,
        }
    }
}
