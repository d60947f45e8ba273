//! The journals of watched regions, and the commands that maintain them.
//!
//! A watched region appends a [`Record`] to its journal for each log entry that changes keys. A journal
//! is stored under its *anchor*, the region's first key, and belongs to the region that contains that
//! key. It therefore never moves: a split or merge appends a hand-over, which names the journals in which
//! its keys continue. A journal whose anchor no longer starts a region is *retired*.
//!
//! Records are removed only from the start of a journal. A reader that finds the last record that it
//! has read thus knows that it has missed nothing.
//!
//! Keys in this module are user keys.

use bytes::{Buf, BufMut, Bytes};
use tinykv_transaction::Timestamp;

use crate::value::{CollectionKind, PlacementTime};

/// A family of keys. Each has its own journals, because each has its own view of a region's bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// Raw keys without a keyspace.
    Raw = 0,
    /// Transactional keys.
    Transactional = 1,
}

/// A range of user keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// The first key.
    pub start: Bytes,
    /// The first key after the range; empty means unbounded.
    pub end: Bytes,
}

/// Identifies a journal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JournalId {
    /// The family of its keys.
    pub family: Family,
    /// The first key of the regions that have written it.
    pub anchor: Bytes,
}

/// The place of a record in its journal. Marks rise, because a region's successors have higher versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    /// The version of the region's epoch.
    pub version: u64,
    /// The log entry's index, or 0 for the split or merge that produced the version.
    pub index: u64,
    /// The number of the record among those of its entry.
    pub part: u32,
    /// The entry's term and the epoch's `conf_ver`, 32 bits of each. An unsafe recovery may reuse an
    /// index, but not with the same stamp.
    pub stamp: u64,
}

/// A record of a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// The changes of a log entry, in order. The first record of a journal may have none.
    Changes(Vec<Change>),
    /// A split or merge. The keys of each range continue in the journal anchored at the range's start,
    /// which has a record with the same mark.
    HandOver(Vec<Span>),
}

/// A change of a key, or of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key, or the start of the range.
    pub key: Bytes,
    /// The kind of change.
    pub kind: ChangeKind,
    /// The commit timestamp of a transactional put or delete; otherwise zero.
    pub commit: Timestamp,
    /// The region's time after the write, which shows whether the previous value had expired. It is zero
    /// for a write under locks.
    pub time: PlacementTime,
    /// See [`KeyChange::events`](crate::effects::KeyChange::events).
    pub events: Bytes,
}

/// The kind of a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The key has a new value or expiry.
    Put {
        /// The value; empty for a collection.
        value: Bytes,
        /// The kind of collection that the key holds, if any.
        collection: Option<CollectionKind>,
        /// The time at which the key expires, if it does.
        expires_at: Option<PlacementTime>,
    },
    /// A transactional key has a new value that is stored as a body. Apply does not copy it, because a small
    /// entry can commit any number of bodies.
    LongPut {
        /// The start timestamp of the transaction, under which the body is stored.
        start: Timestamp,
        /// The value's length in bytes.
        len: u32,
    },
    /// The key was removed.
    Delete,
    /// All keys of a range were removed.
    DeleteRange {
        /// The first key after the range; empty means unbounded.
        end: Bytes,
    },
}

/// A command that maintains a region's journals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalCommand {
    /// Starts the family's journal if necessary, and records the command's time as its last renewal.
    Renew(Family),
    /// Removes the records of a journal that precede the mark.
    Trim(JournalId, Mark),
    /// Removes all journals of the family, unless they were renewed after this time.
    End(Family, PlacementTime),
}

impl Family {
    /// Both families, indexed by their stored numbers.
    pub const ALL: [Family; 2] = [Family::Raw, Family::Transactional];
}

impl Span {
    /// Returns whether the range contains no key.
    pub fn is_empty(&self) -> bool {
        !self.contains(&self.start)
    }

    /// Returns whether the range contains a key.
    pub fn contains(&self, key: &[u8]) -> bool {
        &self.start[..] <= key && (self.end.is_empty() || key < &self.end[..])
    }

    /// Returns the keys that both ranges contain, or `None` if there are none.
    pub fn intersection(&self, other: &Span) -> Option<Span> {
        let ends = [&self.end, &other.end].into_iter();
        let both = Span {
            start: (&self.start).max(&other.start).clone(),
            end: ends
                .filter(|it| !it.is_empty())
                .min()
                .cloned()
                .unwrap_or_default(),
        };
        (!both.is_empty()).then_some(both)
    }
}

impl Mark {
    /// The length of an encoded mark in bytes.
    pub const LEN: usize = 28;

    /// Encodes the mark so that its order is that of its bytes.
    pub fn encode(self) -> [u8; Mark::LEN] {
        let mut encoded = [0; Mark::LEN];
        let mut out = &mut encoded[..];
        out.put_u64(self.version);
        out.put_u64(self.index);
        out.put_u32(self.part);
        out.put_u64(self.stamp);
        encoded
    }

    /// Decodes the output of [`Mark::encode`].
    pub fn decode(encoded: &[u8; Mark::LEN]) -> Mark {
        let mut input = &encoded[..];
        Mark {
            version: input.get_u64(),
            index: input.get_u64(),
            part: input.get_u32(),
            stamp: input.get_u64(),
        }
    }
}

impl Change {
    /// Creates a change without a commit timestamp, a time or events.
    pub fn new(key: Bytes, kind: ChangeKind) -> Change {
        Change {
            key,
            kind,
            commit: Timestamp::ZERO,
            time: PlacementTime(0),
            events: Bytes::new(),
        }
    }

    /// Returns the bytes that a watcher receives, including a long value. Entries are divided into records
    /// by this size, so it is part of the log's format.
    pub fn size(&self) -> usize {
        match self.kind {
            ChangeKind::LongPut { len, .. } => self.encoded_len() + len as usize,
            _ => self.encoded_len(),
        }
    }

    /// Returns the part of the change that affects a range, if any.
    pub fn within(&self, span: &Span) -> Option<Change> {
        let ChangeKind::DeleteRange { end } = &self.kind else {
            return span.contains(&self.key).then(|| self.clone());
        };
        let (start, end) = (self.key.clone(), end.clone());
        let Span { start, end } = span.intersection(&Span { start, end })?;
        Some(Change {
            time: self.time,
            ..Change::new(start, ChangeKind::DeleteRange { end })
        })
    }
}
