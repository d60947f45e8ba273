//! Streams, with their consumer groups.
//!
//! ```text
//! 0 id                 → (len bytes)*                            an entry's fields and values
//! 1 name               → number last_id entries_read+1           a group
//! 2 group name         → number seen_ms                          a consumer
//! 3 group id           → consumer delivered_ms deliveries name   a pending entry, with its consumer
//! 4 group consumer id  → nothing                                 a pending entry, by consumer
//! ```
//!
//! Names refer to groups and consumers by number. The head's counters hold the length, the
//! [`History`] and the last number that was assigned.

pub(crate) mod groups;

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use tinykv_command::value::CollectionKind;

use crate::context::Context;
use crate::failure::Outcome;
use crate::tree::{Direction, Entry, Tree};
use crate::varint;

/// The counter that holds the number of entries.
const LENGTH_COUNTER: usize = 0;
/// The counter that holds the last number of a group or a consumer.
const LAST_NUMBER_COUNTER: usize = 6;

/// A stream.
pub(crate) struct Stream(pub(crate) Tree);

/// The id of an entry: milliseconds in the upper half, and a sequence number in the lower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(pub(crate) u128);

/// An entry's id, with its fields and values in turn.
pub(crate) type StreamEntry = (Id, Vec<Bytes>);

/// The ids and counts that a stream keeps after entries are removed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct History {
    /// The id that new entries must exceed.
    pub(crate) last_id: Id,
    /// The number of entries ever added.
    pub(crate) added: u64,
    /// The highest id that `XDEL` has removed.
    pub(crate) deleted_id_max: Id,
}

/// Returns whether a tree is that of a stream without entries.
pub(crate) fn is_empty_stream(tree: &Tree) -> bool {
    tree.collection.kind == CollectionKind::Stream && tree.counters[LENGTH_COUNTER] == 0
}

impl Id {
    pub(crate) const MIN: Id = Id(0);
    pub(crate) const MAX: Id = Id(u128::MAX);

    pub(crate) fn new(ms: u64, sequence: u64) -> Id {
        Id(u128::from(ms) << 64 | u128::from(sequence))
    }

    pub(crate) fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub(crate) fn sequence(self) -> u64 {
        self.0 as u64
    }

    pub(crate) fn next(self) -> Option<Id> {
        self.0.checked_add(1).map(Id)
    }

    /// Returns the name of the id after a prefix.
    fn name(self, prefix: &[u8]) -> Vec<u8> {
        [prefix, &self.0.to_be_bytes()].concat()
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms(), self.sequence())
    }
}

impl Stream {
    /// Opens a stream, or an empty one if the key is missing.
    pub(crate) fn open(cx: &mut Context<'_>, key: &Bytes) -> Outcome<Stream> {
        let tree = cx.tree(key, CollectionKind::Stream)?;
        tree.expect(cx, tree.counters[LENGTH_COUNTER] <= tree.len())?;
        Ok(Stream(tree))
    }

    /// Opens a stream, if the key exists.
    pub(crate) fn open_existing(cx: &mut Context<'_>, key: &Bytes) -> Outcome<Option<Stream>> {
        let stream = Stream::open(cx, key)?;
        Ok(cx.exists(stream.0.key)?.then_some(stream))
    }

    pub(crate) fn save(self, cx: &mut Context<'_>) -> Outcome<()> {
        cx.save(self.0)
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.counters[LENGTH_COUNTER]
    }

    pub(crate) fn history(&self) -> History {
        let [_, ms, sequence, added, deleted_ms, deleted_sequence, _] = self.0.counters;
        History {
            last_id: Id::new(ms, sequence),
            added,
            deleted_id_max: Id::new(deleted_ms, deleted_sequence),
        }
    }

    pub(crate) fn set_history(&mut self, history: History) {
        let (last, deleted) = (history.last_id, history.deleted_id_max);
        self.0.counters[LENGTH_COUNTER + 1..LAST_NUMBER_COUNTER].copy_from_slice(&[
            last.ms(),
            last.sequence(),
            history.added,
            deleted.ms(),
            deleted.sequence(),
        ]);
        self.0.is_changed = true;
    }

    /// Returns the positions of the entries from `first` to `last`, both included.
    pub(crate) fn positions(
        &self,
        cx: &mut Context<'_>,
        first: Id,
        last: Id,
    ) -> Outcome<Range<u64>> {
        if first > self.history().last_id {
            return Ok(self.len()..self.len());
        }
        self.0.between(cx, &first.name(&[0]), &last.name(&[0]))
    }

    /// Returns the id of the first or last entry, or [`Id::MIN`] if there is none.
    pub(crate) fn end_id(&self, cx: &mut Context<'_>, end: Direction) -> Outcome<Id> {
        let Some(position) = end.window(0..self.len(), 0, 1).next() else {
            return Ok(Id::MIN);
        };
        let found = self.0.at(cx, position)?;
        self.id_of(cx, found.entry())
    }

    pub(crate) fn range(
        &self,
        cx: &mut Context<'_>,
        range: Range<u64>,
        direction: Direction,
    ) -> Outcome<Vec<StreamEntry>> {
        let mut entries = Vec::new();
        self.0.visit(cx, range, direction, &mut |cx, _, entry| {
            entries.push((self.id_of(cx, entry)?, self.fields_of(cx, entry)?));
            Ok(true)
        })?;
        Ok(entries)
    }

    pub(crate) fn contains(&self, cx: &mut Context<'_>, id: Id) -> Outcome<bool> {
        Ok(self.0.find(cx, &id.name(&[0]))?.1.is_some())
    }

    /// Returns the fields and values of an entry.
    pub(crate) fn get(&self, cx: &mut Context<'_>, id: Id) -> Outcome<Option<Vec<Bytes>>> {
        let (_, found) = self.0.find(cx, &id.name(&[0]))?;
        found
            .map(|found| self.fields_of(cx, found.entry()))
            .transpose()
    }

    /// Appends an entry, whose id must be above those of all others.
    pub(crate) fn append(&mut self, cx: &mut Context<'_>, id: Id, fields: &[Bytes]) -> Outcome<()> {
        let mut value = Vec::new();
        for field in fields {
            cx.meter.charge_for_command(field.len())?;
            varint::put(&mut value, field.len() as u64);
            value.extend_from_slice(field);
        }
        self.0.insert(cx, self.len(), &id.name(&[0]), &value)?;
        self.0.counters[LENGTH_COUNTER] += 1;
        let history = self.history();
        self.set_history(History {
            last_id: id,
            added: history.added.wrapping_add(1),
            ..history
        });
        Ok(())
    }

    /// Removes an entry. Returns whether it existed.
    pub(crate) fn remove(&mut self, cx: &mut Context<'_>, id: Id) -> Outcome<bool> {
        let existed = self.0.delete(cx, &id.name(&[0]))?;
        if existed {
            self.0.counters[LENGTH_COUNTER] = self.0.require(cx, self.len().checked_sub(1))?;
            let history = self.history();
            self.set_history(History {
                deleted_id_max: history.deleted_id_max.max(id),
                ..history
            });
        }
        Ok(existed)
    }

    /// Removes the oldest `count` entries.
    pub(crate) fn trim(&mut self, cx: &mut Context<'_>, count: u64) -> Outcome<()> {
        self.0.counters[LENGTH_COUNTER] = self.0.require(cx, self.len().checked_sub(count))?;
        self.0.remove(cx, 0..count)
    }

    /// Checks all entries and groups.
    pub(crate) fn check(&self, cx: &mut Context<'_>) -> Outcome<()> {
        self.0.visit(
            cx,
            0..self.len(),
            Direction::Forward,
            &mut |cx, _, entry| {
                let id = self.id_of(cx, entry)?;
                self.fields_of(cx, entry)?;
                self.0.expect(
                    cx,
                    entry.name.inline == id.name(&[0]) && id <= self.history().last_id,
                )?;
                Ok(true)
            },
        )?;
        let others = self.check_groups(cx)?;
        self.0.expect(cx, self.len() + others == self.0.len())
    }

    /// Returns the id at the end of an entry's name.
    fn id_of(&self, cx: &mut Context<'_>, entry: Entry<'_>) -> Outcome<Id> {
        let name = self.0.read(cx, entry.name, 0)?;
        self.0
            .require(cx, name.last_chunk().map(|id| Id(u128::from_be_bytes(*id))))
    }

    fn fields_of(&self, cx: &mut Context<'_>, entry: Entry<'_>) -> Outcome<Vec<Bytes>> {
        let value = self.0.read(cx, entry.value, 0)?;
        let (mut rest, mut fields) = (&value[..], Vec::new());
        while !rest.is_empty() {
            cx.meter.charge_for_command(0)?;
            let field = varint::take(&mut rest).and_then(|len| varint::take_bytes(&mut rest, len));
            fields.push(value.slice_ref(self.0.require(cx, field)?));
        }
        self.0
            .expect(cx, !fields.is_empty() && fields.len().is_multiple_of(2))?;
        Ok(fields)
    }
}
