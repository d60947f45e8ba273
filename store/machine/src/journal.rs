//! Stores and reads the journals of [`tinykv_command::journal`].
//!
//! ```text
//! engine key = 'h' family:u8 anchor:memcomparable mark
//! ```
//!
//! A [`page`] collects the changes after a watcher's cursor, [`current`] relates a journal's end to the
//! region's data, and [`retention`] decides which records to remove.

pub mod current;
pub mod page;
pub mod retention;
pub mod signal;

use bytes::Bytes;
use tinykv_command::journal::{Change, ChangeKind, Family, JournalId, Mark, Record, Span};
use tinykv_command::value::StoredValue;
use tinykv_keys::engine::{self, Kind};
use tinykv_keys::memcomparable;
use tinykv_lsm::{Iter, Snapshot};
use tinykv_mutants::{Mutant, planted};
use tinykv_replica::{KeyRange, ReadError, Region};
use tinykv_transaction::record::{self, Value, Version};

use crate::raw::read::ViewError;
use crate::space;

/// The first byte of a record's engine key.
const TAG: u8 = b'h';

/// Reads the records of a journal in order.
pub struct Records(Iter);

impl Records {
    /// Starts after the record at `mark`. Returns `None` if the snapshot lacks that record.
    pub fn after(
        snapshot: &Snapshot,
        journal: &JournalId,
        mark: Mark,
    ) -> Result<Option<Records>, ViewError> {
        let (first, end) = (record_key(journal, mark), range(journal).end);
        let mut iter = snapshot.iter(&first, &end)?;
        let is_present = iter.next()? && iter.key() == first;
        if is_present && planted(Mutant::PageRepeatsRecord)
            || !is_present && planted(Mutant::CursorUnchecked)
        {
            return Ok(Some(Records(snapshot.iter(&first, &end)?)));
        }
        Ok(is_present.then_some(Records(iter)))
    }

    /// Returns the next mark with its stored record, or `None` at the journal's end.
    pub fn advance(&mut self) -> Result<Option<(Mark, Bytes)>, ViewError> {
        if self.0.next()? {
            Ok(Some((mark_of(self.0.key())?, self.0.value())))
        } else {
            Ok(None)
        }
    }
}

/// Decodes a stored record.
pub fn decode(stored: Bytes) -> Result<Record, ReadError> {
    Record::decode(stored)
        .map_err(|error| ReadError(format!("a journal record is malformed: {error}")))
}

/// Returns the mark of a journal's newest record, or `None` if it has none.
pub fn newest_mark(snapshot: &Snapshot, journal: &JournalId) -> Result<Option<Mark>, ViewError> {
    let range = range(journal);
    let mut iter = snapshot.iter(&range.start, &range.end)?;
    Ok(iter.last()?.then(|| mark_of(iter.key())).transpose()?)
}

/// Returns a region's keys of one family, or `None` if it can hold none.
pub fn span(family: Family, region: &Region) -> Option<Span> {
    let range = engine::region_range(value_kind(family), &space::bounds(region))?;
    Some(user_span(&space::key_range(range)))
}

/// Returns the engine range of a region's journals of one family, including retired ones.
pub fn region_range(family: Family, region: &Region) -> Option<KeyRange> {
    let Span { start, end } = span(family, region)?;
    let end = match &end[..] {
        [] => vec![TAG, family as u8 + 1],
        end => prefix(family, end),
    };
    Some(KeyRange {
        start: prefix(family, &start).into(),
        end: end.into(),
    })
}

/// Returns whether an engine key belongs to a journal of watched keys.
pub fn is_record(engine_key: &[u8]) -> bool {
    engine_key.first() == Some(&TAG) && !crate::archive::is_record(engine_key)
}

/// Returns the engine key of a record.
pub fn record_key(journal: &JournalId, mark: Mark) -> Bytes {
    let mut key = prefix(journal.family, &journal.anchor);
    key.extend_from_slice(&mark.encode());
    key.into()
}

/// Returns the engine range of a journal.
pub(crate) fn range(journal: &JournalId) -> KeyRange {
    let start = prefix(journal.family, &journal.anchor);
    let end = [&start[..], &[u8::MAX; Mark::LEN + 1]].concat();
    KeyRange {
        start: start.into(),
        end: end.into(),
    }
}

/// Returns the kind of engine key that holds a family's current values.
pub(crate) fn value_kind(family: Family) -> Kind {
    match family {
        Family::Raw => Kind::Raw,
        Family::Transactional => Kind::Newest,
    }
}

/// Converts an engine range of current values to user keys.
pub(crate) fn user_span(range: &KeyRange) -> Span {
    Span {
        start: range.start.slice(1..),
        end: range.end.slice(1..),
    }
}

/// Returns the change that stores a raw value. A paged string has no bytes in it.
pub(crate) fn raw_put(key: Bytes, stored: StoredValue) -> Change {
    let kind = ChangeKind::Put {
        expires_at: stored.ends_at(),
        collection: stored.collection.map(|head| head.kind),
        value: stored.collection.map_or(stored.payload, |_| Bytes::new()),
    };
    Change::new(key, kind)
}

/// Returns the change that commits a version.
pub(crate) fn committed_change(
    key: Bytes,
    Version {
        commit,
        start,
        change,
    }: Version,
) -> Change {
    let kind = match change {
        record::Change::Delete => ChangeKind::Delete,
        record::Change::Put(Value::Body { len }) => ChangeKind::LongPut { start, len },
        record::Change::Put(Value::Inline(value)) => ChangeKind::Put {
            value,
            collection: None,
            expires_at: None,
        },
    };
    Change {
        commit,
        ..Change::new(key, kind)
    }
}

fn prefix(family: Family, anchor: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(2 + memcomparable::encoded_len(anchor.len()) + Mark::LEN);
    key.extend_from_slice(&[TAG, family as u8]);
    memcomparable::encode_into(anchor, &mut key);
    key
}

fn mark_of(engine_key: &[u8]) -> Result<Mark, ReadError> {
    engine_key
        .last_chunk()
        .map(Mark::decode)
        .ok_or_else(malformed_key)
}

fn anchor_of(engine_key: &[u8]) -> Result<Bytes, ReadError> {
    let encoded = engine_key.get(2..engine_key.len().saturating_sub(Mark::LEN));
    Ok(encoded
        .and_then(memcomparable::decode)
        .ok_or_else(malformed_key)?
        .into())
}

fn malformed_key() -> ReadError {
    ReadError("the key of a journal record is malformed".to_owned())
}
