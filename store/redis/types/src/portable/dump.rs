//! Reads the elements of a tree. The result does not depend on the time, so it includes expired fields.

use std::ops::Range;

use bytes::Bytes;
use tinykv_command::effects::PageId;
use tinykv_command::value::{CollectionKind, PlacementTime, StoredValue};

use super::{CHUNK_BYTES, CHUNK_ELEMENTS, Chunk, Element, EntryId};
use crate::collections::hash::Hash;
use crate::collections::list::List;
use crate::collections::set::Set;
use crate::collections::sorted_set::SortedSet;
use crate::collections::stream::Stream;
use crate::collections::stream::groups::{Consumer, Group, PendingEntry};
use crate::collections::{HASHED_PREFIX_LEN, ORDERED_LEN_MAX};
use crate::context::Context;
use crate::failure::Outcome;
use crate::sort;
use crate::source::{Source, Unavailable, ValuePart};
use crate::state::State;
use crate::tree::Direction::Forward;
use crate::tree::Tree;
use crate::unit::Budget;
use crate::workspace::PAGE_BYTES;

/// Collects a chunk from consecutive runs of elements.
pub(crate) struct Collector {
    offset: u64,
    elements_max: usize,
    bytes_left: usize,
    /// The total length of the runs so far.
    len: u64,
    elements: Vec<Element>,
}

/// Returns the element at a position of a run.
type Run<'a> = &'a dyn Fn(&mut Context<'_>, u64) -> Outcome<Element>;

/// A source that has only the pages of one key.
pub(super) struct Pages<'a>(pub(super) &'a mut dyn FnMut(PageId) -> Option<Bytes>);

/// Returns the chunk at `offset` of the collection with this head, or `None` if a record is missing or
/// malformed.
///
/// # Errors
/// Returns the error of `page`.
pub fn read<E>(
    head: &StoredValue,
    offset: u64,
    mut page: impl FnMut(PageId) -> Result<Option<Bytes>, E>,
) -> Result<Option<Chunk>, E> {
    let mut error = None;
    let chunk = Pages(&mut |id| page(id).map_err(|it| error = Some(it)).ok()?).read(head, offset);
    error.map_or(Ok(chunk), Err)
}

impl Pages<'_> {
    fn read(&mut self, head: &StoredValue, offset: u64) -> Option<Chunk> {
        let mut state = State::new(PlacementTime(0), 0, PAGE_BYTES);
        let tree = Tree::decode(state.touch(&Bytes::new()).0, head)?;
        let cx = &mut Context::new(&mut state, self, Budget::UNLIMITED);
        Collector::new(offset, CHUNK_ELEMENTS, CHUNK_BYTES)
            .collect(cx, tree)
            .ok()
    }
}

impl Source for Pages<'_> {
    fn value(&mut self, _: &Bytes, _: ValuePart) -> Result<Option<StoredValue>, Unavailable> {
        Err(Unavailable)
    }

    fn page(&mut self, _: &Bytes, id: PageId) -> Result<Option<Bytes>, Unavailable> {
        Ok(self.0(id))
    }
}

impl Collector {
    pub(crate) fn new(offset: u64, elements_max: usize, bytes_max: usize) -> Collector {
        Collector {
            offset,
            elements_max,
            bytes_left: bytes_max,
            len: 0,
            elements: Vec::new(),
        }
    }

    pub(crate) fn collect(mut self, cx: &mut Context<'_>, tree: Tree) -> Outcome<Chunk> {
        let (kind, expires_at) = (tree.collection.kind, tree.expires_at);
        match kind {
            CollectionKind::List => {
                let list = List(tree);
                self.add(cx, 0..list.len(), &|cx, at| {
                    Ok(Element::Item(
                        list.range(cx, at..at + 1, Forward)?.remove(0),
                    ))
                })
            }
            CollectionKind::Set => {
                let set = Set(tree);
                self.add(cx, 0..set.len(), &|cx, at| {
                    Ok(Element::Member(set.range(cx, at..at + 1)?.remove(0)))
                })
            }
            CollectionKind::SortedSet => {
                let set = SortedSet(tree);
                self.add(cx, 0..set.len(), &|cx, at| {
                    let (member, score) = set.range(cx, at..at + 1, Forward)?.remove(0);
                    Ok(Element::Scored { member, score })
                })
            }
            CollectionKind::Hash => self.add_hash(cx, &Hash(tree)),
            CollectionKind::Stream => self.add_stream(cx, &Stream(tree)),
        }?;
        Ok(Chunk {
            kind,
            expires_at,
            offset: self.offset,
            is_last: self.offset + self.elements.len() as u64 >= self.len,
            elements: self.elements,
        })
    }

    fn add(&mut self, cx: &mut Context<'_>, positions: Range<u64>, run: Run<'_>) -> Outcome<()> {
        let (skipped, mark) = (self.offset.saturating_sub(self.len), cx.meter.mark());
        self.len += positions.end - positions.start;
        for position in Forward.window(positions, skipped, u64::MAX) {
            if self.elements.len() >= self.elements_max || self.bytes_left == 0 {
                break;
            }
            let element = run(cx, position)?;
            self.bytes_left = self.bytes_left.saturating_sub(element.size());
            cx.meter.release(mark);
            cx.meter.charge_for_unit(element.size())?;
            self.elements.push(element);
        }
        Ok(())
    }

    /// Adds the fields; those of a small hash in the order of their insertion, which loading restores.
    fn add_hash(&mut self, cx: &mut Context<'_>, hash: &Hash) -> Outcome<()> {
        let (len, mut order) = (hash.stored_len(), Vec::new());
        if len <= ORDERED_LEN_MAX as u64 {
            hash.0
                .visit(cx, 0..len, Forward, &mut |cx, position, entry| {
                    order.push((hash.header(cx, entry)?.sequence, position));
                    Ok(true)
                })?;
            sort::by(&mut order, Ord::cmp);
        }
        self.add(cx, 0..len, &|cx, at| {
            let found = hash
                .0
                .at(cx, order.get(at as usize).map_or(at, |it| it.1))?;
            let entry = found.entry();
            let header = hash.header(cx, entry)?;
            Ok(Element::Field {
                name: hash.0.read(cx, entry.name, HASHED_PREFIX_LEN)?,
                value: hash
                    .0
                    .read(cx, entry.value, entry.value.len - header.value_len)?,
                expires_at: header.expires_at,
            })
        })
    }

    fn add_stream(&mut self, cx: &mut Context<'_>, stream: &Stream) -> Outcome<()> {
        self.add(cx, 0..1, &|_, _| Ok(counters_element(stream)))?;
        self.add(cx, 0..stream.len(), &|cx, at| {
            let (id, words) = stream.range(cx, at..at + 1, Forward)?.remove(0);
            Ok(Element::Entry {
                id: EntryId(id),
                words,
            })
        })?;
        for of in stream.groups(cx)? {
            self.add(cx, 0..1, &|_, _| Ok(group_element(&of)))?;
            let consumers = stream.consumers(cx, &of)?;
            self.add(cx, 0..consumers.len() as u64, &|_, at| {
                Ok(consumer_element(&of, &consumers[at as usize]))
            })?;
            let positions = stream.all_pending(cx, &of, None)?;
            self.add(cx, positions, &|cx, at| {
                Ok(pending_element(&of, stream.pending_at(cx, &of, at)?))
            })?;
        }
        Ok(())
    }
}

/// Returns the number of a stream's elements of all sorts.
pub(super) fn stream_len(cx: &mut Context<'_>, stream: &Stream) -> Outcome<u64> {
    let mut collector = Collector::new(0, 0, 0);
    collector.add_stream(cx, stream)?;
    Ok(collector.len)
}

pub(super) fn counters_element(stream: &Stream) -> Element {
    let history = stream.history();
    Element::Stream {
        last_id: EntryId(history.last_id),
        max_deleted_id: EntryId(history.deleted_id_max),
        entries_added: history.added,
    }
}

pub(super) fn group_element(group: &Group) -> Element {
    Element::Group {
        name: group.name.clone(),
        last_id: EntryId(group.last_id),
        entries_read: group.entries_read,
    }
}

pub(super) fn consumer_element(group: &Group, consumer: &Consumer) -> Element {
    Element::Consumer {
        group: group.name.clone(),
        name: consumer.name.clone(),
        seen_at: PlacementTime(consumer.seen_ms.cast_unsigned()),
    }
}

pub(super) fn pending_element(group: &Group, pending: PendingEntry) -> Element {
    Element::Pending {
        group: group.name.clone(),
        id: EntryId(pending.id),
        consumer: pending.consumer_name,
        delivered_at: PlacementTime(pending.delivered_ms.cast_unsigned()),
        deliveries: pending.deliveries,
    }
}
