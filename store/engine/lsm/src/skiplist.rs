//! A skip list of internal keys, with several writers and any number of readers. None of them waits
//! for another.
//!
//! Entries are stored in memory owned by the list. They are never moved, changed or freed before
//! the list is dropped, so a reader may keep an entry while it holds the list. Readers skip entries
//! newer than their snapshot, so it does not matter whether they encounter a concurrently inserted
//! one. Older entries were fully linked before the snapshot was taken.
//!
//! Only the forward links are exact. A backward link leads to some earlier entry, from which a
//! reader steps forward.

mod entries;
mod hints;
mod index;
mod iter;
mod writer;

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering as Memory};

use bytes::Bytes;
use tinykv_sync::Mutex;

use crate::key;
use entries::{Arena, NodePtr};
use index::Index;
use writer::Lane;

pub(crate) use hints::INTERLEAVED_SEARCHES;
pub(crate) use iter::Iter;
pub(crate) use writer::{LANES, WriteSlot};

/// Maximum number of levels. An entry reaches each further level with probability 1/4, so this
/// suffices for sixteen million entries.
const HEIGHT_MAX: usize = 12;

/// Maximum number of bucket entries that a lookup checks before searching the list. The versions of
/// a hot key form long chains.
const CHAIN_STEPS_MAX: usize = 6;

/// Number of entries that [`Entry::thinned`] takes from a level before it climbs to the next.
const SAMPLES_PER_LEVEL: usize = 128;

/// A skip list with a hash index for point lookups.
pub(crate) struct SkipList {
    /// The sentinel that precedes the first entry on every level. It has no key.
    head: NodePtr,
    /// The number of levels in use.
    height: AtomicUsize,
    index: Index,
    /// Whether [`SkipList::mark_read`] was called for any entry.
    was_read: AtomicBool,
    /// Whether two writers have inserted the same key at the same time. The index may then hold its
    /// versions in the wrong order, so lookups search the list.
    is_index_unordered: AtomicBool,
    /// The state of each concurrent writer. A lane has one user at a time, so its lock is never
    /// contended.
    lanes: [Mutex<Lane>; LANES],
}

impl fmt::Debug for SkipList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SkipList")
    }
}

impl SkipList {
    /// Creates a list with an expected full size of `bytes`.
    pub(crate) fn new(bytes: u64) -> SkipList {
        let mut entries = Arena::new();
        let (head, _) = entries.add(HEIGHT_MAX, [&[], &[]], &Bytes::new());
        SkipList {
            head,
            height: AtomicUsize::new(1),
            index: Index::new(bytes),
            was_read: AtomicBool::new(false),
            is_index_unordered: AtomicBool::new(false),
            lanes: std::array::from_fn(|number| {
                let entries = std::mem::replace(&mut entries, Arena::new());
                Mutex::new(Lane::new(number, entries, head))
            }),
        }
    }

    /// Returns the first entry at or after an internal key.
    pub(crate) fn seek(&self, internal: &[u8]) -> Option<Entry<'_>> {
        let mut next = self.find(internal, |_, _| ()).next(0)?;
        // A writer may have added smaller keys there since the search.
        while key::compare(next.key(), internal).is_lt() {
            next = next.next(0)?;
        }
        Some(Entry::new(next))
    }

    /// Returns the newest entry of a user key at or before `sequence`, up to which all entries must
    /// be inserted.
    pub(crate) fn get(&self, user: &[u8], sequence: u64) -> Option<Entry<'_>> {
        let mut place = self.index.candidate(user)?;
        let steps = if self.is_index_unordered.load(Memory::Relaxed) {
            0
        } else {
            CHAIN_STEPS_MAX
        };
        for _ in 0..steps {
            if key::user_key(place.key()) == user && key::sequence(place.key()) <= sequence {
                return Some(Entry::new(place));
            }
            place = place.earlier_in_bucket().load()?;
        }
        self.seek(&key::encode_seek(user, sequence))
            .filter(|entry| key::user_key(entry.key()) == user)
    }

    /// Prefetches the memory that [`SkipList::get`] accesses first.
    pub(crate) fn prefetch(&self, user: &[u8]) {
        self.index.prefetch(user);
    }

    /// Marks an entry as read. Only the first call writes to memory, so that readers can share the
    /// cache line.
    pub(crate) fn mark_read(&self, entry: Entry<'_>) {
        if !entry.place.was_read() {
            entry.place.mark_read();
            if !self.was_read.load(Memory::Relaxed) {
                self.was_read.store(true, Memory::Relaxed);
            }
        }
    }

    /// Returns the user keys of the entries marked as read, in order.
    pub(crate) fn keys_read(&self) -> impl Iterator<Item = &[u8]> {
        let first = self.head.next(0);
        let first = first.filter(|_| self.was_read.load(Memory::Relaxed));
        let places = std::iter::successors(first, |place| place.next(0));
        let read = places.filter(|place| place.was_read());
        read.map(|place| key::user_key(place.key()))
    }

    /// Returns the entry directly before `place`, or `None` if that is the first.
    fn previous(&self, place: NodePtr) -> Option<NodePtr> {
        let mut previous = place.earlier().unwrap_or(self.head);
        while let Some(next) = previous.next(0)
            && next != place
        {
            previous = next;
        }
        (previous != self.head).then_some(previous)
    }

    fn last(&self) -> Option<NodePtr> {
        let mut place = self.head;
        for level in (0..self.height.load(Memory::Acquire)).rev() {
            while let Some(next) = place.next(level) {
                place = next;
            }
        }
        (place != self.head).then_some(place)
    }

    /// Returns the last entry before an internal key, or the head. Calls `passed` with the
    /// predecessor on each level.
    fn find(&self, internal: &[u8], mut passed: impl FnMut(usize, NodePtr)) -> NodePtr {
        let mut place = self.head;
        // An entry found to be past the key on one level is not compared again on the next.
        let mut behind = None;
        for level in (0..self.height.load(Memory::Acquire)).rev() {
            while let Some(next) = place.next(level)
                && Some(next) != behind
            {
                // Prefetch the entry that is compared next if this one is past the key.
                place.prefetch_next(level.saturating_sub(1));
                if key::compare(next.key(), internal) != Ordering::Less {
                    behind = Some(next);
                    break;
                }
                place = next;
            }
            passed(level, place);
        }
        place
    }
}

/// A reference to an entry, valid while the list is borrowed.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    place: NodePtr,
    list: PhantomData<&'a SkipList>,
}

impl<'a> Entry<'a> {
    fn new(place: NodePtr) -> Entry<'a> {
        Entry {
            place,
            list: PhantomData,
        }
    }

    /// Returns the internal key.
    pub(crate) fn key(self) -> &'a [u8] {
        self.place.key()
    }

    pub(crate) fn value(self) -> Bytes {
        self.place.value()
    }

    pub(crate) fn value_bytes(self) -> usize {
        self.place.value_bytes()
    }

    pub(crate) fn next(self) -> Option<Entry<'a>> {
        self.place.next(0).map(Entry::new)
    }

    /// Returns a sample of the entries from this one on, each with the number of entries that it stands for.
    /// The sample gets sparser with the distance. It follows the upper levels, so sizes do not bias it.
    pub(crate) fn thinned(self) -> impl Iterator<Item = (Entry<'a>, u64)> {
        let (mut level, mut taken) = (0, 0);
        std::iter::successors(Some((self, 1)), move |(entry, _)| {
            taken += 1;
            if taken >= SAMPLES_PER_LEVEL && entry.place.height() > level + 1 {
                (level, taken) = (level + 1, 0);
            }
            Some((Entry::new(entry.place.next(level)?), 1 << (2 * level)))
        })
    }
}

#[cfg(test)]
mod tests;
