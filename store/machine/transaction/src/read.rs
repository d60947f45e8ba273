//! Visibility rules for reading a key at a timestamp.

use std::ops::Range;

use bytes::Bytes;
use tinykv_keys::engine;

use crate::Timestamp;
use crate::record::{Change, Intent, Lock, Newest, Past, Value, Version};

/// A reader's timestamp, and its knowledge of the transactions whose locks it has found.
#[derive(Clone, Debug, Default)]
pub struct Reader {
    /// The read timestamp: commits up to it are visible. [`Timestamp::MAX`] reads the newest
    /// version.
    pub version: Timestamp,
    /// Start timestamps of transactions that will commit after `version`, or never.
    pub resolved: Vec<Timestamp>,
    /// Start timestamps of transactions that committed at or before `version`.
    pub committed: Vec<Timestamp>,
    /// Whether only one key is read. A read of several keys at [`Timestamp::MAX`] could otherwise
    /// see part of a transaction.
    pub is_single: bool,
}

/// The result of reading a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadResult {
    /// The key has a visible value.
    Value {
        /// The value.
        value: Value,
        /// The start timestamp of the transaction that wrote the value.
        start: Timestamp,
        /// The commit timestamp; `None` if the value comes from a lock that the reader knows is
        /// committed.
        commit: Option<Timestamp>,
    },
    /// The key has no visible value.
    Nothing,
    /// The key is locked by a transaction that may commit at or before the read timestamp.
    Locked(Lock),
    /// The newest version is too recent. The visible one, if any, is among the replaced versions
    /// ([`past_range`]).
    Replaced,
}

impl Reader {
    /// Determines the result of a read from a key's lock and newest version.
    pub fn read(&self, key: &[u8], lock: Option<&Lock>, newest: &Newest) -> ReadResult {
        if let Some(lock) = lock.filter(|lock| !self.can_ignore(key, lock)) {
            return match &lock.intent {
                Intent::Change(change) if self.committed.contains(&lock.start) => {
                    read_result(change, lock.start, None)
                }
                _ => ReadResult::Locked(lock.clone()),
            };
        }
        match &newest.version {
            None => ReadResult::Nothing,
            Some(Version {
                commit,
                start,
                change,
            }) if *commit <= self.version => read_result(change, *start, Some(*commit)),
            Some(_) => ReadResult::Replaced,
        }
    }

    /// Returns the result of reading a replaced version, or `None` if it was not the newest at the
    /// read timestamp.
    pub fn read_past(&self, start: Timestamp, past: &Past) -> Option<ReadResult> {
        match past {
            Past::Replaced {
                commit,
                until,
                change,
            } if (*commit..*until).contains(&self.version) => {
                Some(read_result(change, start, Some(*commit)))
            }
            _ => None,
        }
    }

    /// Returns whether the reader can ignore a lock.
    fn can_ignore(&self, key: &[u8], lock: &Lock) -> bool {
        // A single-key read of the newest version may be ordered before an unacknowledged commit.
        // An asynchronous commit, however, may already have been acknowledged.
        let is_unknown = self.version == Timestamp::MAX && self.is_single;
        lock.start > self.version
            || lock.min_commit > self.version
            || lock.intent.change().is_none()
            || self.resolved.contains(&lock.start)
            || (is_unknown && !lock.is_async && lock.primary == key)
    }
}

/// Returns the engine range of the replaced versions that may be visible at `version`. The caller
/// must scan all of it, because start order and commit order can differ.
pub fn past_range(key: &[u8], version: Timestamp) -> Range<Bytes> {
    let at = |start: Timestamp| Bytes::from(engine::past(key, start.0));
    at(version)..at(Timestamp::ZERO)
}

fn read_result(change: &Change, start: Timestamp, commit: Option<Timestamp>) -> ReadResult {
    match change {
        Change::Delete => ReadResult::Nothing,
        Change::Put(value) => ReadResult::Value {
            value: value.clone(),
            start,
            commit,
        },
    }
}
