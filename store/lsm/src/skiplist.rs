//! A skip list of internal keys, with one writer at a time and any number of lock-free readers.
//!
//! Entries are stored in memory owned by the list. They are never moved, changed or freed before
//! the list is dropped, so a reader may keep an entry while it holds the list. Readers skip entries
//! newer than their snapshot, so it does not matter whether they encounter a concurrently inserted
//! one. Older entries were fully linked, in both directions, before the snapshot was taken.

mod entries;
mod hints;
mod index;
mod iter;

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering as Memory};

use bytes::Bytes;
use tinykv_sync::{Mutex, MutexGuard};

use crate::key::{self, TRAILER_BYTES};
use entries::{Entries, Place};
use index::Index;

pub(crate) use hints::SEARCHES;
pub(crate) use iter::Iter;

/// Maximum number of levels. An entry reaches each further level with probability 1/4, so this
/// suffices for sixteen million entries.
const HEIGHT_MAX: usize = 12;

/// Maximum number of bucket entries that a lookup checks before searching the list. The versions of
/// a hot key form long chains.
const CHAIN_STEPS_MAX: usize = 6;

/// A skip list with a hash index for point lookups.
pub(crate) struct SkipList {
    /// The sentinel that precedes the first entry on every level. It has no key.
    head: Place,
    /// The number of levels in use.
    height: AtomicUsize,
    index: Index,
    /// Whether [`SkipList::note_read`] was called for any entry.
    was_read: AtomicBool,
    writer: Mutex<Writer>,
}

/// State that only the writer uses.
struct Writer {
    entries: Entries,
    random: u64,
    /// The last insertion point found by an individual search: on each level, the last entry at or
    /// before it, or the head.
    before: [Place; HEIGHT_MAX],
}

impl fmt::Debug for SkipList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SkipList")
    }
}

impl SkipList {
    /// Creates a list with an expected full size of `bytes`.
    pub(crate) fn new(bytes: u64) -> SkipList {
        let mut entries = Entries::new();
        let (head, _) = entries.add(HEIGHT_MAX, [&[], &[]], &Bytes::new());
        SkipList {
            head,
            height: AtomicUsize::new(1),
            index: Index::new(bytes),
            was_read: AtomicBool::new(false),
            writer: Mutex::new(Writer {
                entries,
                random: 0x9E37_79B9_7F4A_7C15,
                before: [head; HEIGHT_MAX],
            }),
        }
    }

    /// Locks the list for inserting entries.
    pub(crate) fn writer(&self) -> ListWriter<'_> {
        ListWriter {
            list: self,
            writer: self.writer.lock(),
        }
    }

    /// Returns the first entry at or after an internal key.
    pub(crate) fn seek(&self, internal: &[u8]) -> Option<Entry<'_>> {
        let mut next = self.find(internal, |_, _| ()).next(0)?;
        // The writer may have added smaller keys there since the search.
        while key::compare(next.key(), internal).is_lt() {
            next = next.next(0)?;
        }
        Some(Entry::new(next))
    }

    /// Returns the newest entry of a user key at or before `sequence`. The versions of a key must
    /// be inserted oldest first.
    pub(crate) fn get(&self, user: &[u8], sequence: u64) -> Option<Entry<'_>> {
        let mut place = self.index.candidate(user)?;
        for _ in 0..CHAIN_STEPS_MAX {
            if key::user(place.key()) == user && key::sequence(place.key()) <= sequence {
                return Some(Entry::new(place));
            }
            place = place.earlier_in_bucket().load()?;
        }
        self.seek(&key::encode_seek(user, sequence))
            .filter(|entry| key::user(entry.key()) == user)
    }

    /// Prefetches the memory that [`SkipList::get`] accesses first.
    pub(crate) fn prefetch(&self, user: &[u8]) {
        self.index.prefetch(user);
    }

    /// Marks an entry as read. Only the first call writes to memory, so that readers can share the
    /// cache line.
    pub(crate) fn note_read(&self, entry: Entry<'_>) {
        if !entry.place.was_read() {
            entry.place.note_read();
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
        read.map(|place| key::user(place.key()))
    }

    fn last(&self) -> Option<Place> {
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
    fn find(&self, internal: &[u8], mut passed: impl FnMut(usize, Place)) -> Place {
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

/// Exclusive access for inserting entries.
pub(crate) struct ListWriter<'a> {
    list: &'a SkipList,
    writer: MutexGuard<'a, Writer>,
}

impl ListWriter<'_> {
    /// Inserts an entry that is not in the list yet. Returns its memory use in bytes.
    pub(crate) fn insert(
        &mut self,
        user: &[u8],
        trailer: [u8; TRAILER_BYTES],
        value: &Bytes,
    ) -> usize {
        let (list, writer) = (self.list, &mut *self.writer);
        let height = writer.choose_height();
        let (new, bytes) = writer.entries.add(height, [user, &trailer], value);
        if !writer.follows(list.head, new.key()) {
            // Fast path: three in four new versions have height 1, and belong directly before the
            // version that they replace.
            if height == 1
                && let Some(next) = list.index.candidate(user)
                && key::compare(new.key(), next.key()).is_lt()
                && let Some(previous) = next.previous()
                && key::compare(previous.key(), new.key()).is_lt()
            {
                new.set_previous(previous);
                previous.insert_behind(0, new);
                next.set_previous(new);
                list.index.add(user, new);
                return bytes;
            }
            let before = &mut writer.before;
            list.find(new.key(), |level, place| before[level] = place);
        }
        self.link(new, height);
        bytes
    }

    /// Links an entry after its predecessors in `before`.
    fn link(&mut self, new: Place, height: usize) {
        let (list, writer) = (self.list, &mut *self.writer);
        let (previous, next) = (writer.before[0], writer.before[0].next(0));
        if previous != list.head {
            new.set_previous(previous);
        }
        list.height.fetch_max(height, Memory::Release);
        for (level, before) in writer.before[..height].iter_mut().enumerate() {
            before.insert_behind(level, new);
            *before = new;
        }
        if let Some(next) = next {
            next.set_previous(new);
        }
        list.index.add(key::user(new.key()), new);
    }
}

impl Writer {
    /// Returns whether a key belongs directly after the last inserted entry, as is usual for
    /// ascending keys.
    fn follows(&self, head: Place, internal: &[u8]) -> bool {
        let last = self.before[0];
        (last == head || key::compare(last.key(), internal) == Ordering::Less)
            && last
                .next(0)
                .is_none_or(|next| key::compare(next.key(), internal) == Ordering::Greater)
    }

    fn choose_height(&mut self) -> usize {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let height = 1 + self.random.trailing_zeros() as usize / 2;
        height.min(HEIGHT_MAX)
    }
}

/// A reference to an entry, valid while the list is borrowed.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    place: Place,
    list: PhantomData<&'a SkipList>,
}

impl<'a> Entry<'a> {
    fn new(place: Place) -> Entry<'a> {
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
}

#[cfg(test)]
mod tests;
