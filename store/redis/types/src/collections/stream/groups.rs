//! The consumer groups of a stream.

use std::ops::Range;

use bytes::Bytes;

use super::{Id, LAST_NUMBER_COUNTER, Stream};
use crate::context::Context;
use crate::failure::Outcome;
use crate::tree::{Direction, Entry};
use crate::{glob, varint};

const GROUPS: u64 = 1;
const CONSUMERS: u64 = 2;
const PENDING: u64 = 3;
const OWNED: u64 = 4;

/// A consumer group.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub(crate) name: Bytes,
    /// Unique within the stream; see [`Stream::new_number`].
    pub(crate) number: u64,
    /// The id after which delivery continues.
    pub(crate) last_id: Id,
    /// The number of entries ever added up to `last_id`, if it is known.
    pub(crate) entries_read: Option<u64>,
}

/// A member of a group.
#[derive(Clone, Debug)]
pub(crate) struct Consumer {
    pub(crate) name: Bytes,
    /// Unique within the stream; see [`Stream::new_number`].
    pub(crate) number: u64,
    /// The Unix time of its last read or claim.
    pub(crate) seen_ms: i64,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct PendingEntry {
    pub(crate) id: Id,
    pub(crate) consumer_name: Bytes,
    pub(crate) consumer_number: u64,
    /// The Unix time of the last delivery.
    pub(crate) delivered_ms: i64,
    pub(crate) deliveries: u64,
}

impl Group {
    /// Returns the prefix of the group's names in a section.
    fn prefix(&self, section: u64) -> Vec<u8> {
        varint::join(&[section, self.number], &[])
    }

    /// Returns the prefix of a consumer's pending entries.
    fn owned_prefix(&self, consumer: u64) -> Vec<u8> {
        varint::join(&[OWNED, self.number, consumer], &[])
    }

    fn consumer_name(&self, name: &[u8]) -> Vec<u8> {
        varint::join(&[CONSUMERS, self.number], name)
    }
}

impl Consumer {
    /// Returns a pending entry of this consumer.
    pub(crate) fn pending(&self, id: Id, delivered_ms: i64, deliveries: u64) -> PendingEntry {
        PendingEntry {
            id,
            consumer_name: self.name.clone(),
            consumer_number: self.number,
            delivered_ms,
            deliveries,
        }
    }
}

impl Stream {
    /// Returns the number for a new group or consumer.
    pub(crate) fn new_number(&mut self) -> u64 {
        self.0.counters[LAST_NUMBER_COUNTER] = self.0.counters[LAST_NUMBER_COUNTER].wrapping_add(1);
        self.0.counters[LAST_NUMBER_COUNTER]
    }

    pub(crate) fn group(&self, cx: &mut Context<'_>, name: &[u8]) -> Outcome<Option<Group>> {
        let (_, found) = self.0.find(cx, &varint::join(&[GROUPS], name))?;
        found
            .map(|found| self.group_of(cx, found.entry()))
            .transpose()
    }

    pub(crate) fn group_count(&self, cx: &mut Context<'_>) -> Outcome<u64> {
        let range = self.with_prefix(cx, &[GROUPS as u8])?;
        Ok(range.end.saturating_sub(range.start))
    }

    /// Returns all groups, ordered by name.
    pub(crate) fn groups(&self, cx: &mut Context<'_>) -> Outcome<Vec<Group>> {
        let (range, mut groups) = (self.with_prefix(cx, &[GROUPS as u8])?, Vec::new());
        self.0
            .visit(cx, range, Direction::Forward, &mut |cx, _, entry| {
                groups.push(self.group_of(cx, entry)?);
                Ok(true)
            })?;
        Ok(groups)
    }

    pub(crate) fn put_group(&mut self, cx: &mut Context<'_>, group: &Group) -> Outcome<()> {
        let read = group.entries_read.map_or(0, |read| read.wrapping_add(1));
        let value = varint::join(
            &[
                group.number,
                group.last_id.ms(),
                group.last_id.sequence(),
                read,
            ],
            &[],
        );
        self.0
            .put(cx, &varint::join(&[GROUPS], &group.name), &value)
    }

    /// Removes a group with its consumers and pending entries.
    pub(crate) fn remove_group(&mut self, cx: &mut Context<'_>, group: &Group) -> Outcome<()> {
        for section in [OWNED, PENDING, CONSUMERS] {
            let range = self.with_prefix(cx, &group.prefix(section))?;
            self.0.remove(cx, range)?;
        }
        self.0
            .delete(cx, &varint::join(&[GROUPS], &group.name))
            .map(drop)
    }

    pub(crate) fn consumer(
        &self,
        cx: &mut Context<'_>,
        group: &Group,
        name: &[u8],
    ) -> Outcome<Option<Consumer>> {
        let (_, found) = self.0.find(cx, &group.consumer_name(name))?;
        found
            .map(|found| self.consumer_of(cx, group, found.entry()))
            .transpose()
    }

    pub(crate) fn consumer_count(&self, cx: &mut Context<'_>, group: &Group) -> Outcome<u64> {
        let range = self.with_prefix(cx, &group.prefix(CONSUMERS))?;
        Ok(range.end.saturating_sub(range.start))
    }

    /// Returns a group's consumers, ordered by name.
    pub(crate) fn consumers(&self, cx: &mut Context<'_>, group: &Group) -> Outcome<Vec<Consumer>> {
        let (range, mut consumers) = (self.with_prefix(cx, &group.prefix(CONSUMERS))?, Vec::new());
        self.0
            .visit(cx, range, Direction::Forward, &mut |cx, _, entry| {
                consumers.push(self.consumer_of(cx, group, entry)?);
                Ok(true)
            })?;
        Ok(consumers)
    }

    /// Sets the time at which a consumer was seen, and creates the consumer if it is missing.
    pub(crate) fn put_consumer(
        &mut self,
        cx: &mut Context<'_>,
        group: &Group,
        name: &Bytes,
        seen_ms: i64,
    ) -> Outcome<Consumer> {
        let number = match self.consumer(cx, group, name)? {
            Some(consumer) if consumer.seen_ms == seen_ms => return Ok(consumer),
            Some(consumer) => consumer.number,
            None => {
                cx.state.name_events(self.0.key, "xgroup-createconsumer");
                self.new_number()
            }
        };
        self.0.put(
            cx,
            &group.consumer_name(name),
            &varint::join(&[number, seen_ms as u64], &[]),
        )?;
        Ok(Consumer {
            name: name.clone(),
            number,
            seen_ms,
        })
    }

    /// Removes a consumer with its pending entries, and returns their number.
    pub(crate) fn remove_consumer(
        &mut self,
        cx: &mut Context<'_>,
        group: &Group,
        consumer: &Consumer,
    ) -> Outcome<u64> {
        let range = self.all_pending(cx, group, Some(consumer))?;
        let mark = cx.meter.mark();
        // Each removal shifts the consumer's remaining entries down by one position.
        for removed in 0..range.end - range.start {
            let pending = self.pending_at(cx, group, range.start.wrapping_sub(removed))?;
            self.acknowledge(cx, group, pending.id)?;
            cx.meter.release(mark);
        }
        self.0.delete(cx, &group.consumer_name(&consumer.name))?;
        Ok(range.end - range.start)
    }

    /// Returns the positions of a group's or a consumer's pending entries from `first` to `last`.
    pub(crate) fn pending_positions(
        &self,
        cx: &mut Context<'_>,
        group: &Group,
        consumer: Option<&Consumer>,
        first: Id,
        last: Id,
    ) -> Outcome<Range<u64>> {
        let prefix = match consumer {
            Some(consumer) => group.owned_prefix(consumer.number),
            None => group.prefix(PENDING),
        };
        self.0
            .between(cx, &first.name(&prefix), &last.name(&prefix))
    }

    /// Returns the positions of all pending entries of a group or a consumer.
    pub(crate) fn all_pending(
        &self,
        cx: &mut Context<'_>,
        group: &Group,
        consumer: Option<&Consumer>,
    ) -> Outcome<Range<u64>> {
        self.pending_positions(cx, group, consumer, Id::MIN, Id::MAX)
    }

    /// Returns the pending entry at one of the [positions](Stream::pending_positions).
    pub(crate) fn pending_at(
        &self,
        cx: &mut Context<'_>,
        group: &Group,
        position: u64,
    ) -> Outcome<PendingEntry> {
        let found = self.0.at(cx, position)?;
        let id = self.id_of(cx, found.entry())?;
        if found.entry().name.inline.starts_with(&[PENDING as u8]) {
            return self.pending_of(cx, id, found.entry());
        }
        let pending = self.pending(cx, group, id)?;
        self.0.require(cx, pending)
    }

    pub(crate) fn pending(
        &self,
        cx: &mut Context<'_>,
        group: &Group,
        id: Id,
    ) -> Outcome<Option<PendingEntry>> {
        let (_, found) = self.0.find(cx, &id.name(&group.prefix(PENDING)))?;
        found
            .map(|found| self.pending_of(cx, id, found.entry()))
            .transpose()
    }

    /// Adds or replaces a pending entry. Its consumer must exist.
    pub(crate) fn put_pending(
        &mut self,
        cx: &mut Context<'_>,
        group: &Group,
        pending: &PendingEntry,
    ) -> Outcome<()> {
        let (id, owner) = (pending.id, pending.consumer_number);
        let previous = self.pending(cx, group, id)?.map(|old| old.consumer_number);
        if previous != Some(owner) {
            if let Some(previous) = previous {
                self.0.delete(cx, &id.name(&group.owned_prefix(previous)))?;
            }
            self.0.put(cx, &id.name(&group.owned_prefix(owner)), &[])?;
        }
        let value = varint::join(
            &[owner, pending.delivered_ms as u64, pending.deliveries],
            &pending.consumer_name,
        );
        self.0.put(cx, &id.name(&group.prefix(PENDING)), &value)
    }

    /// Removes a pending entry. Returns whether it existed.
    pub(crate) fn acknowledge(
        &mut self,
        cx: &mut Context<'_>,
        group: &Group,
        id: Id,
    ) -> Outcome<bool> {
        let Some(pending) = self.pending(cx, group, id)? else {
            return Ok(false);
        };
        self.0
            .delete(cx, &id.name(&group.owned_prefix(pending.consumer_number)))?;
        self.0.delete(cx, &id.name(&group.prefix(PENDING)))
    }

    /// Checks that each pending entry has exactly one consumer. Returns the number of the tree's entries
    /// that belong to groups.
    pub(super) fn check_groups(&self, cx: &mut Context<'_>) -> Outcome<u64> {
        let mut entries = 0;
        for group in self.groups(cx)? {
            let mut owned = 0;
            for consumer in self.consumers(cx, &group)? {
                for position in self.all_pending(cx, &group, Some(&consumer))? {
                    let pending = self.pending_at(cx, &group, position)?;
                    self.0.expect(
                        cx,
                        pending.consumer_number == consumer.number
                            && pending.consumer_name == consumer.name,
                    )?;
                    owned += 1;
                }
                entries += 1;
            }
            entries += 1 + 2 * owned;
        }
        Ok(entries)
    }

    fn with_prefix(&self, cx: &mut Context<'_>, prefix: &[u8]) -> Outcome<Range<u64>> {
        Ok(self.0.rank(cx, prefix)?..self.0.rank(cx, &glob::prefix_end(prefix))?)
    }

    fn group_of(&self, cx: &mut Context<'_>, entry: Entry<'_>) -> Outcome<Group> {
        let value = self.0.read(cx, entry.value, 0)?;
        let [number, ms, sequence, read] =
            self.0.require(cx, varint::take_array(&mut &value[..]))?;
        Ok(Group {
            name: self.0.read(cx, entry.name, 1)?,
            number,
            last_id: Id::new(ms, sequence),
            entries_read: read.checked_sub(1),
        })
    }

    fn consumer_of(
        &self,
        cx: &mut Context<'_>,
        group: &Group,
        mut entry: Entry<'_>,
    ) -> Outcome<Consumer> {
        let [number, seen_ms] = self
            .0
            .require(cx, varint::take_array(&mut entry.value.inline))?;
        let name = self.0.read(cx, entry.name, group.prefix(CONSUMERS).len())?;
        Ok(Consumer {
            name,
            number,
            seen_ms: seen_ms as i64,
        })
    }

    fn pending_of(&self, cx: &mut Context<'_>, id: Id, entry: Entry<'_>) -> Outcome<PendingEntry> {
        let value = self.0.read(cx, entry.value, 0)?;
        let mut rest = &value[..];
        let [consumer_number, delivered_ms, deliveries] =
            self.0.require(cx, varint::take_array(&mut rest))?;
        Ok(PendingEntry {
            id,
            consumer_name: value.slice_ref(rest),
            consumer_number,
            delivered_ms: delivered_ms as i64,
            deliveries,
        })
    }
}
