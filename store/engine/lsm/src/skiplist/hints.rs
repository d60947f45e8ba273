//! Searches for the insertion points of several keys at once.
//!
//! A search mostly waits for memory. Interleaving the steps of several searches overlaps their
//! waits.

use std::hint::select_unpredictable;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::HEIGHT_MAX;
use super::entries::NodePtr;
use super::writer::ListWriter;
use crate::key::{self, TRAILER_BYTES};

/// Number of interleaved searches, about the number of loads that a CPU keeps in flight.
pub(crate) const INTERLEAVED_SEARCHES: usize = 16;

/// A user key and, on each level, an entry that precedes all its versions. Later insertions do not
/// invalidate a hint.
#[derive(Clone, Copy)]
pub(crate) struct Hint<'a> {
    user: &'a [u8],
    before: [NodePtr; HEIGHT_MAX],
    /// The search's current entry. `levels` is the number of levels left to search.
    place: NodePtr,
    levels: usize,
}

impl ListWriter<'_> {
    /// Returns a hint for each of the first [`INTERLEAVED_SEARCHES`] keys. Any further hints must not be used.
    pub(crate) fn search<'a>(
        &self,
        users: impl Iterator<Item = &'a [u8]>,
    ) -> [Hint<'a>; INTERLEAVED_SEARCHES] {
        let (place, levels) = (self.list.head, self.list.height.load(Ordering::Relaxed));
        let mut all = [Hint {
            user: &[],
            before: [place; HEIGHT_MAX],
            place,
            levels,
        }; INTERLEAVED_SEARCHES];
        let mut count = 0;
        for (hint, user) in all.iter_mut().zip(users) {
            hint.user = user;
            self.list.index.prefetch(user);
            count += 1;
        }
        let hints = &mut all[..count];
        while hints.iter().any(|hint| hint.levels > 0) {
            for hint in hints.iter_mut().filter(|hint| hint.levels > 0) {
                let level = hint.levels - 1;
                let next = hint.place.next(level);
                let goes_on = next.is_some_and(|it| {
                    key::compare_user_keys(key::user_key(it.key()), hint.user).is_lt()
                });
                // Avoid a branch, because a misprediction would also cancel the loads of the other
                // searches.
                hint.before[level] = hint.place;
                hint.place = select_unpredictable(goes_on, next.unwrap_or(hint.place), hint.place);
                hint.levels = level + usize::from(goes_on);
                hint.place.prefetch_next(hint.levels.saturating_sub(1));
            }
        }
        all
    }

    /// Like [`ListWriter::insert`], but for the key of a hint returned by this list.
    pub(crate) fn insert_at(
        &mut self,
        hint: &Hint<'_>,
        trailer: [u8; TRAILER_BYTES],
        value: &Bytes,
    ) -> usize {
        let (new, bytes) = self.lane.add(hint.user, trailer, value);
        self.lane.before = hint.before;
        self.link(new);
        // Reset the cached insertion point, because its higher levels were not advanced to this
        // entry.
        self.lane.before = [self.list.head; HEIGHT_MAX];
        bytes
    }
}
