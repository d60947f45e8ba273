//! What a reader sees of a key.

use std::ops::Range;

use bytes::Bytes;
use tinykv_keys::engine;

use crate::Timestamp;
use crate::record::{Change, Intent, Lock, Newest, Past, Value, Version};

/// A reader, and what it has found out about transactions it met.
#[derive(Clone, Debug, Default)]
pub struct Reader {
    /// What is committed up to here is seen. [`Timestamp::MAX`]: the newest.
    pub version: Timestamp,
    /// Transactions that will commit later, or not at all.
    pub resolved: Vec<Timestamp>,
    /// Transactions that are committed, no later than `version`.
    pub committed: Vec<Timestamp>,
    /// Whether it reads this key alone. Who reads several at [`Timestamp::MAX`] could see one half of a
    /// transaction.
    pub is_single: bool,
}

/// What a reader sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// This value.
    Value {
        /// The value.
        value: Value,
        /// The transaction that wrote it.
        start: Timestamp,
        /// When it was committed; `None` if only the reader knows.
        commit: Option<Timestamp>,
    },
    /// That there is none.
    Nothing,
    /// The lock of a transaction that may commit at a time the reader has to see.
    Locked(Lock),
    /// Nothing here: a version that has been replaced since, if any ([`past_range`]).
    Replaced,
}

impl Reader {
    /// Looks at the lock and the newest version of a key.
    pub fn see(&self, key: &[u8], lock: Option<&Lock>, newest: &Newest) -> Seen {
        if let Some(lock) = lock.filter(|lock| !self.passes(key, lock)) {
            return match &lock.intent {
                Intent::Change(change) if self.committed.contains(&lock.start) => {
                    seen(change, lock.start, None)
                }
                _ => Seen::Locked(lock.clone()),
            };
        }
        match &newest.version {
            None => Seen::Nothing,
            Some(Version {
                commit,
                start,
                change,
            }) if *commit <= self.version => seen(change, *start, Some(*commit)),
            Some(_) => Seen::Replaced,
        }
    }

    /// What a replaced version shows; `None` if it was not the newest at the reader's time.
    pub fn see_past(&self, start: Timestamp, past: &Past) -> Option<Seen> {
        match past {
            Past::Replaced {
                commit,
                until,
                change,
            } if (*commit..*until).contains(&self.version) => {
                Some(seen(change, start, Some(*commit)))
            }
            _ => None,
        }
    }

    /// Whether a lock does not concern the reader.
    fn passes(&self, key: &[u8], lock: &Lock) -> bool {
        // Whoever reads the newest of one key may be served before a commit that nobody was told of. An
        // asynchronous one may have been told already.
        let is_unknown = self.version == Timestamp::MAX && self.is_single;
        lock.start > self.version
            || lock.min_commit > self.version
            || lock.intent.change().is_none()
            || self.resolved.contains(&lock.start)
            || (is_unknown && !lock.is_async && lock.primary == key)
    }
}

/// Where the versions of a key stand that a reader at `version` may have to see. Transactions begin and
/// commit in different orders, so all of them have to be looked at.
pub fn past_range(key: &[u8], version: Timestamp) -> Range<Bytes> {
    let at = |start: Timestamp| Bytes::from(engine::past(key, start.0));
    at(version)..at(Timestamp::ZERO)
}

fn seen(change: &Change, start: Timestamp, commit: Option<Timestamp>) -> Seen {
    match change {
        Change::Delete => Seen::Nothing,
        Change::Put(value) => Seen::Value {
            value: value.clone(),
            start,
            commit,
        },
    }
}
