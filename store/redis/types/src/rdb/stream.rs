//! Reads a stream. Brackets hold what the encoding with that number has added.
//!
//! ```text
//! stream   = count (base_id node)* length last_id [first_id max_deleted_id entries_added]2 count group*
//!            [duration size count producer* added duplicates]4
//! node     = live deleted count field* 0 entry*                                          as a listpack
//! entry    = flags ms_difference sequence_difference (value* | count (field value)*) parts
//! group    = name last_id [entries_read]2 count (id delivered_at deliveries)* count consumer* [count id*]5
//! consumer = name seen_at [active_at]3 count id*
//! producer = name count (message_id id)*
//! ```
//!
//! The ids at the end of a group are the entries that `XNACK` has released. They go to a consumer with the empty
//! name, as `XPENDING` shows them in Redis. Their time of delivery is 0, so any consumer can claim them.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_command::value::PlacementTime;

use super::packed::{Entries, Packing};
use super::value::ValueReader;
use super::{Error, ensure, tag};
use crate::collections::stream::Id;
use crate::portable::{Element, EntryId};

/// The flag of an entry that was deleted.
const DELETED: i64 = 1;

/// The flag of an entry that has the fields of its node.
pub(super) const SAME_FIELDS: i64 = 2;

/// A stream is skipped if an entry has more fields. No unit could add such an entry.
const FIELDS_MAX: usize = 1 << 20;

/// The memory of a pending entry while its consumer is unknown.
const PENDING_BYTES: usize = 64;

const UNMATCHED: &str = "the pending entries of a group and of its consumers differ";

impl ValueReader<'_, '_> {
    pub(super) fn stream(&mut self, tag: u8) -> Result<(), Error> {
        for _ in 0..self.input.number()? {
            let base = <[u8; 16]>::try_from(&self.input.string()?[..])
                .map_err(|_| Error::Malformed("a stream's node has no id"))?;
            if let Some(node) = self.input.packed()? {
                self.node(Id(u128::from_be_bytes(base)), &node)?;
            }
        }
        let (len, last_id) = (self.counter()?, self.id()?);
        let (max_deleted_id, entries_added) = match tag {
            tag::STREAM_1 => (EntryId::default(), len),
            _ => {
                let _first_id = self.id()?;
                (self.id()?, self.counter()?)
            }
        };
        self.emit(Element::Stream {
            last_id,
            max_deleted_id,
            entries_added: entries_added
                .ok_or(Error::Malformed("a stream's length is negative"))?,
        })?;
        (0..self.input.number()?).try_for_each(|_| self.group(tag))?;
        if tag >= tag::STREAM_4 {
            self.skip_producers()?;
        }
        Ok(())
    }

    fn skip_producers(&mut self) -> Result<(), Error> {
        self.input.skip_numbers(2)?;
        for _ in 0..self.input.number()? {
            self.input.string()?;
            for _ in 0..self.input.number()? {
                self.input.has_producer_ids = true;
                self.input.string()?;
                self.id()?;
            }
        }
        self.input.skip_numbers(2)
    }

    fn node(&mut self, base: Id, node: &[u8]) -> Result<(), Error> {
        let entries = &mut Entries::new(Packing::Listpack, node)?;
        let (count, field_count) = (entries.count()? + entries.count()?, entries.count()?);
        if !self.admits(field_count)? {
            return Ok(());
        }
        let fields = (0..field_count)
            .map(|_| entries.string())
            .collect::<Result<Vec<_>, _>>()?;
        ensure(entries.integer()? == 0, "a stream's node is invalid")?;
        for _ in 0..count {
            let flags = entries.integer()?;
            let id = EntryId(Id::new(
                base.ms().wrapping_add_signed(entries.integer()?),
                base.sequence().wrapping_add_signed(entries.integer()?),
            ));
            let (pairs, shared) = match flags & SAME_FIELDS {
                0 => (entries.count()?, &[][..]),
                _ => (fields.len(), &fields[..]),
            };
            if !self.admits(pairs)? {
                return Ok(());
            }
            let mut words = Vec::new();
            for index in 0..pairs {
                words.push(
                    shared
                        .get(index)
                        .cloned()
                        .map_or_else(|| entries.string(), Ok)?,
                );
                words.push(entries.string()?);
            }
            let _parts = entries.integer()?;
            if flags & DELETED == 0 {
                self.emit(Element::Entry { id, words })?;
            }
        }
        ensure(entries.is_empty(), "a stream's node is invalid")
    }

    /// Returns whether an entry with this number of fields is to be read.
    fn admits(&mut self, fields: usize) -> Result<bool, Error> {
        self.input.has_skipped |= fields > FIELDS_MAX;
        self.input
            .charge(fields.min(FIELDS_MAX) * 2 * size_of::<Bytes>())?;
        Ok(!self.input.has_skipped)
    }

    fn group(&mut self, tag: u8) -> Result<(), Error> {
        let (group, last_id) = (self.input.string()?, self.id()?);
        let entries_read = match tag {
            tag::STREAM_1 => None,
            _ => self.counter()?,
        };
        self.emit(Element::Group {
            name: group.clone(),
            last_id,
            entries_read,
        })?;
        let mut pending = BTreeMap::new();
        for _ in 0..self.input.number()? {
            self.input.charge(PENDING_BYTES)?;
            let id = self.fixed_id()?;
            let delivery = (
                self.input.time()?.unwrap_or_default(),
                self.counter()?.unwrap_or(0),
            );
            ensure(pending.insert(id, delivery).is_none(), UNMATCHED)?;
        }
        for _ in 0..self.input.number()? {
            let (name, seen_at) = (self.input.string()?, self.input.time()?.unwrap_or_default());
            if tag >= tag::STREAM_3 {
                let _active_at = self.input.time()?;
            }
            let count = self.input.number()?;
            self.consumer(&group, name, seen_at, count, &mut pending)?;
        }
        if tag >= tag::STREAM_5
            && let released @ 1.. = self.input.number()?
        {
            self.consumer(
                &group,
                Bytes::new(),
                PlacementTime(0),
                released,
                &mut pending,
            )?;
        }
        ensure(pending.is_empty(), UNMATCHED)
    }

    /// Emits a consumer, and reads the ids of its entries, which it takes from those of the group.
    fn consumer(
        &mut self,
        group: &Bytes,
        name: Bytes,
        seen_at: PlacementTime,
        count: u64,
        pending: &mut BTreeMap<EntryId, (PlacementTime, u64)>,
    ) -> Result<(), Error> {
        self.emit(Element::Consumer {
            group: group.clone(),
            name: name.clone(),
            seen_at,
        })?;
        for _ in 0..count {
            let id = self.fixed_id()?;
            let (delivered_at, deliveries) =
                pending.remove(&id).ok_or(Error::Malformed(UNMATCHED))?;
            self.emit(Element::Pending {
                group: group.clone(),
                id,
                consumer: name.clone(),
                delivered_at,
                deliveries,
            })?;
        }
        Ok(())
    }

    /// Reads a signed counter. Returns `None` if it is negative.
    fn counter(&mut self) -> Result<Option<u64>, Error> {
        Ok(u64::try_from(self.input.number()?.cast_signed()).ok())
    }

    fn id(&mut self) -> Result<EntryId, Error> {
        Ok(EntryId(Id::new(self.input.number()?, self.input.number()?)))
    }

    fn fixed_id(&mut self) -> Result<EntryId, Error> {
        Ok(EntryId(Id(u128::from_be_bytes(self.input.array()?))))
    }
}
