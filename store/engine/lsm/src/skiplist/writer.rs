//! Concurrent insertion into a skip list.
//!
//! A writer allocates from its own *lane*, finds an entry before the new one on each level, and
//! links the new one with a compare-and-swap, from the lowest level up. No entry is ever removed,
//! so after losing a race the writer continues from where it is.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tinykv_sync::MutexGuard;

use super::entries::{Arena, NodePtr};
use super::{HEIGHT_MAX, SkipList};
use crate::key::{self, TRAILER_BYTES};

/// Maximum number of concurrent writers.
pub(crate) const LANES: usize = 32;

/// A writer's place among the concurrent writers of a list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteSlot {
    /// A number below [`LANES`] that no concurrent writer has.
    pub(crate) lane: usize,
    /// The sequence number that precedes the writer's own, which it inserts in ascending order.
    pub(crate) after: u64,
    /// All entries up to this sequence number are inserted. Those between it and `after` may still
    /// be missing.
    pub(crate) inserted_upto: u64,
}

/// State that one writer uses at a time. It shares no cache line with another lane.
#[repr(align(128))]
pub(super) struct Lane {
    entries: Arena,
    random: u64,
    /// The last insertion point found by an individual search: on each level, an entry at or before
    /// it, or the head.
    pub(super) before: [NodePtr; HEIGHT_MAX],
}

/// Access for inserting entries.
pub(crate) struct ListWriter<'a> {
    pub(super) list: &'a SkipList,
    pub(super) lane: MutexGuard<'a, Lane>,
    slot: WriteSlot,
}

impl SkipList {
    /// Returns a writer, which may work at the same time as those of other lanes.
    pub(crate) fn writer(&self, turn: WriteSlot) -> ListWriter<'_> {
        ListWriter {
            list: self,
            lane: self.lanes[turn.lane].lock(),
            slot: turn,
        }
    }
}

impl ListWriter<'_> {
    /// Inserts an entry that is not in the list yet. Returns its memory use in bytes.
    pub(crate) fn insert(
        &mut self,
        user: &[u8],
        trailer: [u8; TRAILER_BYTES],
        value: &Bytes,
    ) -> usize {
        let list = self.list;
        let (new, bytes) = self.lane.add(user, trailer, value);
        if !self.lane.follows_last_insert(list.head, new.key()) {
            // Fast path: three in four new versions have height 1, and belong directly before the
            // version that they replace.
            if new.height() == 1
                && let Some(next) = list.index.candidate(user)
                && key::compare(new.key(), next.key()).is_lt()
                && let Some(earlier) = next.earlier()
                && key::compare(earlier.key(), new.key()).is_lt()
            {
                self.link_on(0, earlier, new);
                list.index.add(user, new);
                return bytes;
            }
            let before = &mut self.lane.before;
            list.find(new.key(), |level, place| before[level] = place);
        }
        self.link(new);
        bytes
    }

    /// Links an entry on all its levels, starting from the lane's insertion point.
    pub(super) fn link(&mut self, new: NodePtr) {
        let (list, height) = (self.list, new.height());
        if height > list.height.load(Ordering::Relaxed) {
            list.height.fetch_max(height, Ordering::Release);
        }
        for level in 0..height {
            self.link_on(level, self.lane.before[level], new);
            self.lane.before[level] = new;
        }
        list.index.add(key::user_key(new.key()), new);
    }

    /// Links an entry on one level, at its position after `previous`.
    #[inline]
    fn link_on(&self, level: usize, mut previous: NodePtr, new: NodePtr) {
        let next = loop {
            let next = previous.next(level);
            if let Some(next) = next
                && key::compare(next.key(), new.key()).is_lt()
            {
                previous = next;
                continue;
            }
            if level == 0 && previous != self.list.head {
                new.set_earlier(previous);
            }
            if previous.try_insert_after(level, new, next) {
                break next;
            }
        };
        if level > 0 {
            return;
        }
        if let Some(next) = next {
            next.set_earlier(new);
        }
        // Of two concurrent writers of a key, the one that links later finds the other's version
        // beside its own. It does so before both versions are visible.
        let WriteSlot {
            after,
            inserted_upto: settled,
            ..
        } = self.slot;
        let is_version = |place: NodePtr| key::user_key(place.key()) == key::user_key(new.key());
        let is_unsettled =
            |place: NodePtr| (settled + 1..=after).contains(&key::sequence(place.key()));
        if (previous != self.list.head && is_version(previous))
            || (settled < after && next.is_some_and(|it| is_unsettled(it) && is_version(it)))
        {
            self.list.is_index_unordered.store(true, Ordering::Relaxed);
        }
    }
}

impl Lane {
    pub(super) fn new(number: usize, entries: Arena, head: NodePtr) -> Lane {
        Lane {
            entries,
            random: 0x9E37_79B9_7F4A_7C15_u64.wrapping_mul(number as u64 + 1),
            before: [head; HEIGHT_MAX],
        }
    }

    /// Allocates an unlinked entry of a random height. Returns it and its memory use in bytes.
    pub(super) fn add(
        &mut self,
        user: &[u8],
        trailer: [u8; TRAILER_BYTES],
        value: &Bytes,
    ) -> (NodePtr, usize) {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let height = HEIGHT_MAX.min(1 + self.random.trailing_zeros() as usize / 2);
        self.entries.add(height, [user, &trailer], value)
    }

    /// Returns whether a key belongs directly after the last inserted entry, as is usual for
    /// ascending keys.
    fn follows_last_insert(&self, head: NodePtr, internal: &[u8]) -> bool {
        let last = self.before[0];
        (last == head || key::compare(last.key(), internal).is_lt())
            && last
                .next(0)
                .is_none_or(|next| key::compare(next.key(), internal).is_gt())
    }
}
