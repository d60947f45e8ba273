//! Hashes, whose fields may expire.
//!
//! ```text
//! 0 hash field    → sequence expiry value       an expiry of 0 means none
//! 1 expiry field  → nothing                     for each field that expires
//! ```
//!
//! The sequence number gives a small hash its order of insertion. An expired field stays in the tree,
//! unseen, until a write or a [purge](crate::purge) removes it.

use std::ops::Range;

use bytes::Bytes;
use tinykv_command::value::{CollectionKind, PlacementTime};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    HASHED_PREFIX_LEN, ORDERED_LEN_MAX, checked_member, hashed_name, numbered_name,
    parse_numbered_name,
};
use crate::context::Context;
use crate::failure::Outcome;
use crate::state::UNDO_BYTES;
use crate::tree::{Direction, Entry, Tree};
use crate::{sort, varint};

/// The counter that holds the next sequence number.
const SEQUENCE_COUNTER: usize = 0;
/// The counter that holds the length of section 1.
const EXPIRING_COUNTER: usize = 1;

/// The number of expired fields that a write removes, besides one for each field that it adds.
const PURGED_FIELDS: u64 = 8;

/// A hash.
pub(crate) struct Hash(pub(crate) Tree);

/// A live field.
#[derive(Clone, Debug)]
pub(crate) struct Field {
    pub(crate) name: Bytes,
    /// Empty unless the [`Columns`] include values.
    pub(crate) value: Bytes,
    pub(crate) header: Header,
}

/// The data of a field that can be read without its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    /// Ascends in the order of insertion.
    pub(crate) sequence: u64,
    pub(crate) expires_at: Option<PlacementTime>,
    pub(crate) value_len: usize,
}

/// The parts of fields that a command returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Columns {
    Names,
    Values,
    Both,
}

impl Hash {
    pub(crate) fn open(cx: &mut Context<'_>, key: &Bytes) -> Outcome<Hash> {
        let tree = cx.tree(key, CollectionKind::Hash)?;
        tree.expect(cx, tree.counters[EXPIRING_COUNTER] <= tree.len() / 2)?;
        Ok(Hash(tree))
    }

    /// Completes the head of a tree that has the entries of both sections.
    pub(crate) fn from_entries(
        cx: &mut Context<'_>,
        mut tree: Tree,
        next_sequence: u64,
    ) -> Outcome<Hash> {
        tree.counters[SEQUENCE_COUNTER] = next_sequence;
        tree.counters[EXPIRING_COUNTER] = tree.len() - tree.rank(cx, &numbered_name(0, &[]))?;
        let mut hash = Hash(tree);
        hash.0.collection.empty_at = hash.empty_at(cx)?;
        Ok(hash)
    }

    /// Saves a changed hash, after removing some expired fields.
    pub(crate) fn save(mut self, cx: &mut Context<'_>) -> Outcome<()> {
        if !self.0.is_changed {
            return Ok(());
        }
        self.purge(cx, PURGED_FIELDS)?;
        self.0.collection.empty_at = self.empty_at(cx)?;
        if let Some(time) = self.0.collection.empty_at
            && time <= cx.state.now
        {
            cx.state.record_time_dependency(time);
            self.0.remove(cx, 0..self.0.len())?;
        }
        cx.save(self.0)
    }

    /// Returns the number of positions, which includes expired fields.
    pub(crate) fn stored_len(&self) -> u64 {
        self.0
            .len()
            .saturating_sub(self.0.counters[EXPIRING_COUNTER])
    }

    /// Returns the number of live fields.
    pub(crate) fn len(&self, cx: &mut Context<'_>) -> Outcome<u64> {
        /// Beyond this many expiries of the workspace itself, the next one counts as stored.
        const SKIPPED_MAX: u64 = 16;
        let expired = self.expired_positions(cx)?;
        let start = expired.start.max(expired.end.saturating_sub(1));
        self.0.visit(
            cx,
            start..self.0.len(),
            Direction::Forward,
            &mut |cx, position, entry| {
                let (time, name) = parse_numbered_name(cx, &self.0, entry)?;
                let is_skipped = position - start < SKIPPED_MAX
                    && cx
                        .state
                        .is_own_expiry(self.0.key, xxh3_64_with_seed(&name, time));
                if !is_skipped {
                    cx.state.record_time_dependency(PlacementTime(time));
                }
                Ok(is_skipped || position < expired.end)
            },
        )?;
        Ok(self
            .stored_len()
            .saturating_sub(expired.end - expired.start))
    }

    /// Returns a live field.
    pub(crate) fn get(
        &self,
        cx: &mut Context<'_>,
        name: &Bytes,
        columns: Columns,
    ) -> Outcome<Option<Field>> {
        match self.0.find(cx, &hashed_name(name))?.1 {
            Some(found) => self.field(cx, name.clone(), found.entry(), columns),
            None => Ok(None),
        }
    }

    /// Returns the live fields at some positions, in the order of their hashes.
    pub(crate) fn range(
        &self,
        cx: &mut Context<'_>,
        range: Range<u64>,
        columns: Columns,
    ) -> Outcome<Vec<Field>> {
        let mut fields = Vec::new();
        self.0
            .visit(cx, range, Direction::Forward, &mut |cx, _, entry| {
                let name = self.0.read(cx, entry.name, HASHED_PREFIX_LEN)?;
                if let Some(field) = self.field(cx, name, entry, columns)? {
                    fields.push(field);
                }
                Ok(true)
            })?;
        Ok(fields)
    }

    /// Returns all live fields; those of a small hash in the order of their insertion.
    pub(crate) fn all(&self, cx: &mut Context<'_>, columns: Columns) -> Outcome<Vec<Field>> {
        let mut fields = self.range(cx, 0..self.stored_len(), columns)?;
        if fields.len() <= ORDERED_LEN_MAX {
            cx.meter.charge_sort(fields.len(), 0)?;
            sort::by(&mut fields, |left, right| {
                left.header.sequence.cmp(&right.header.sequence)
            });
        }
        Ok(fields)
    }

    /// Converts indexes among the live fields to positions.
    pub(crate) fn skip_expired(&self, cx: &mut Context<'_>, indexes: &mut [u64]) -> Outcome<()> {
        let (expired, mut gaps) = (self.expired_positions(cx)?, Vec::new());
        self.0
            .visit(cx, expired, Direction::Forward, &mut |cx, _, entry| {
                let (_, name) = parse_numbered_name(cx, &self.0, entry)?;
                gaps.push(self.0.rank(cx, &hashed_name(&name))?);
                Ok(true)
            })?;
        sort::by(&mut gaps, u64::cmp);
        for (expired_before, gap) in gaps.iter_mut().enumerate() {
            *gap = gap.saturating_sub(expired_before as u64);
        }
        for index in indexes {
            *index += gaps.partition_point(|live_before| live_before <= index) as u64;
        }
        Ok(())
    }

    /// Sets a field's value and expiry. Returns whether the field is new.
    pub(crate) fn insert(
        &mut self,
        cx: &mut Context<'_>,
        name: &[u8],
        value: &[u8],
        expires_at: Option<PlacementTime>,
    ) -> Outcome<bool> {
        let hashed = hashed_name(name);
        let (position, old) = self.find(cx, &hashed)?;
        let live = old.filter(|old| self.is_alive(cx, name, *old));
        let sequence = live.map_or(self.0.counters[SEQUENCE_COUNTER], |old| old.sequence);
        let stored = stored_field(sequence, expires_at, value);
        match old {
            Some(_) => self.0.replace(cx, position, &stored)?,
            None => self.0.insert(cx, position, &hashed, &stored)?,
        }
        self.move_expiry(cx, name, old.and_then(|old| old.expires_at), expires_at)?;
        if live.is_none() {
            self.0.counters[SEQUENCE_COUNTER] = sequence.wrapping_add(1);
            self.purge(cx, 1)?;
        }
        Ok(live.is_none())
    }

    /// Removes a field. Returns whether it was alive.
    pub(crate) fn remove(&mut self, cx: &mut Context<'_>, name: &[u8]) -> Outcome<bool> {
        let (position, Some(old)) = self.find(cx, &hashed_name(name))? else {
            return Ok(false);
        };
        self.0.remove(cx, position..position + 1)?;
        self.move_expiry(cx, name, old.expires_at, None)?;
        Ok(self.is_alive(cx, name, old))
    }

    /// Checks that the sections and the head agree on the expiries.
    pub(crate) fn check(&self, cx: &mut Context<'_>) -> Outcome<()> {
        let mut expiring = 0;
        self.0.visit(
            cx,
            0..self.stored_len(),
            Direction::Forward,
            &mut |cx, _, entry| {
                let name = checked_member(cx, &self.0, entry)?;
                if let Some(time) = self.header(cx, entry)?.expires_at {
                    let (_, found) = self.0.find(cx, &numbered_name(time.0, &name))?;
                    self.0.expect(cx, found.is_some())?;
                    expiring += 1;
                }
                Ok(true)
            },
        )?;
        let empty_at = self.empty_at(cx)?;
        self.0.expect(
            cx,
            expiring == self.0.counters[EXPIRING_COUNTER] && empty_at == self.0.collection.empty_at,
        )
    }

    fn find(&self, cx: &mut Context<'_>, hashed: &[u8]) -> Outcome<(u64, Option<Header>)> {
        let (position, found) = self.0.find(cx, hashed)?;
        Ok((
            position,
            found
                .map(|found| self.header(cx, found.entry()))
                .transpose()?,
        ))
    }

    pub(crate) fn header(&self, cx: &Context<'_>, entry: Entry<'_>) -> Outcome<Header> {
        let mut rest = entry.value.inline;
        let [sequence, expiry] = self.0.require(cx, varint::take_array(&mut rest))?;
        Ok(Header {
            sequence,
            expires_at: (expiry > 0).then_some(PlacementTime(expiry)),
            value_len: entry.value.len - (entry.value.inline.len() - rest.len()),
        })
    }

    fn field(
        &self,
        cx: &mut Context<'_>,
        name: Bytes,
        entry: Entry<'_>,
        columns: Columns,
    ) -> Outcome<Option<Field>> {
        let header = self.header(cx, entry)?;
        if !self.is_alive(cx, &name, header) {
            return Ok(None);
        }
        let value = match columns {
            Columns::Names => Bytes::new(),
            _ => self
                .0
                .read(cx, entry.value, entry.value.len - header.value_len)?,
        };
        Ok(Some(Field {
            name,
            value,
            header,
        }))
    }

    /// Returns whether a field is alive, and limits the workspace's validity accordingly.
    fn is_alive(&self, cx: &mut Context<'_>, name: &[u8], header: Header) -> bool {
        let Some(time) = header.expires_at else {
            return true;
        };
        if !cx
            .state
            .is_own_expiry(self.0.key, xxh3_64_with_seed(name, time.0))
        {
            cx.state.record_time_dependency(time);
        }
        time > cx.state.now
    }

    fn move_expiry(
        &mut self,
        cx: &mut Context<'_>,
        name: &[u8],
        old: Option<PlacementTime>,
        new: Option<PlacementTime>,
    ) -> Outcome<()> {
        if old == new {
            return Ok(());
        }
        if let Some(time) = old {
            let existed = self.0.delete(cx, &numbered_name(time.0, name))?;
            self.0
                .expect(cx, existed && self.0.counters[EXPIRING_COUNTER] > 0)?;
            self.0.counters[EXPIRING_COUNTER] -= 1;
        }
        if let Some(time) = new {
            self.0.put(cx, &numbered_name(time.0, name), &[])?;
            self.0.counters[EXPIRING_COUNTER] += 1;
            cx.meter.charge_for_unit(UNDO_BYTES)?;
            cx.state
                .add_own_expiry(self.0.key, xxh3_64_with_seed(name, time.0));
        }
        Ok(())
    }

    /// Returns the positions in section 1 of the fields that have expired.
    fn expired_positions(&self, cx: &mut Context<'_>) -> Outcome<Range<u64>> {
        let start = self.stored_len();
        if self.0.counters[EXPIRING_COUNTER] == 0 {
            return Ok(start..start);
        }
        let end = self
            .0
            .rank(cx, &numbered_name(cx.state.now.plus_ms(1).0, &[]))?;
        self.0.require(cx, (start <= end).then_some(start..end))
    }

    /// Returns the expiry that follows `index` earlier ones, if there are as many.
    pub(crate) fn nth_expiry(
        &self,
        cx: &mut Context<'_>,
        index: u64,
    ) -> Outcome<Option<PlacementTime>> {
        if index >= self.0.counters[EXPIRING_COUNTER] {
            return Ok(None);
        }
        let found = self.0.at(cx, self.stored_len() + index)?;
        let (time, _) = parse_numbered_name(cx, &self.0, found.entry())?;
        Ok(Some(PlacementTime(time)))
    }

    /// Removes up to `count` expired fields.
    pub(crate) fn purge(&mut self, cx: &mut Context<'_>, count: u64) -> Outcome<()> {
        let mark = cx.meter.mark();
        for _ in Direction::Forward.window(self.expired_positions(cx)?, 0, count) {
            let oldest = self.0.at(cx, self.stored_len())?;
            let (_, name) = parse_numbered_name(cx, &self.0, oldest.entry())?;
            self.remove(cx, &name)?;
            cx.meter.release(mark);
        }
        Ok(())
    }

    /// Returns the last expiry, if all fields have one.
    fn empty_at(&self, cx: &mut Context<'_>) -> Outcome<Option<PlacementTime>> {
        if self.0.len() == 0 || self.0.counters[EXPIRING_COUNTER] < self.stored_len() {
            return Ok(None);
        }
        let last = self.0.at(cx, self.0.len() - 1)?;
        Ok(Some(PlacementTime(
            parse_numbered_name(cx, &self.0, last.entry())?.0,
        )))
    }
}

/// Returns a field's value in the hashed section.
pub(crate) fn stored_field(
    sequence: u64,
    expires_at: Option<PlacementTime>,
    value: &[u8],
) -> Vec<u8> {
    varint::join(&[sequence, expires_at.map_or(0, |time| time.0)], value)
}
