//! How the bytes of a memtable are spread over its keys, for the search for the middle of a range.

use bytes::Bytes;

use super::{Memtable, SAMPLE_BYTES};
use crate::key;
use crate::skiplist::Entry;
use crate::table::Stretch;

/// What an entry takes besides its key and value, about.
const ENTRY_OVERHEAD_BYTES: u64 = 48;
/// A memtable up to this size, and so of at most 2048 entries, is walked instead.
const WALK_BYTES_MAX: u64 = 256 << 10;

/// Entries that are counted one by one.
const COUNTED_MAX: u64 = 512;

impl Memtable {
    /// Returns about how many entries lie in `start..end` (an empty `end`: to the last key).
    pub(crate) fn entries_between(&self, start: &[u8], end: &[u8]) -> u64 {
        let is_inside = |key: &[u8]| key >= start && (end.is_empty() || key < end);
        let first = self.list.seek(&key::encode_seek(start, key::SEQUENCE_MAX));
        let (mut entries, mut bytes) = (0, 0);
        for entry in std::iter::successors(first, |entry| Entry::next(*entry)) {
            let user = key::user(entry.key());
            if !is_inside(user) {
                break;
            }
            entries += 1;
            bytes += ENTRY_OVERHEAD_BYTES + (user.len() + entry.value_bytes()) as u64;
            if entries == COUNTED_MAX {
                let samples = self
                    .samples
                    .lock()
                    .iter()
                    .filter(|key| is_inside(key))
                    .count();
                return entries.max(samples as u64 * SAMPLE_BYTES * entries / bytes);
            }
        }
        entries
    }

    /// Hands out stretches of its keys from `start` on (an empty `end`: to the last key).
    pub(crate) fn stretches(&self, start: &[u8], end: &[u8], mut each: impl FnMut(Stretch)) {
        if self.bytes() > WALK_BYTES_MAX {
            for key in self.samples.lock().iter() {
                each(Stretch {
                    after: key.clone(),
                    last: key.clone(),
                    bytes: SAMPLE_BYTES,
                });
            }
            return;
        }
        let seek = key::encode_seek(start, key::SEQUENCE_MAX);
        // An entry belongs to the keys from its own on, so it counts into the stretch behind it.
        let mut open: Option<(Bytes, u64)> = None;
        for entry in std::iter::successors(self.list.seek(&seek), |entry| Entry::next(*entry)) {
            let user = Bytes::copy_from_slice(key::user(entry.key()));
            let bytes = ENTRY_OVERHEAD_BYTES + (user.len() + entry.value_bytes()) as u64;
            if let Some((after, bytes)) = open.take() {
                each(Stretch {
                    after,
                    last: user.clone(),
                    bytes,
                });
            }
            if !end.is_empty() && end <= user.as_ref() {
                return;
            }
            open = Some((user, bytes));
        }
        if let Some((after, bytes)) = open {
            // Up to the end, whatever that is.
            let mut last = end.max(&after).to_vec();
            last.push(0);
            each(Stretch {
                after,
                last: last.into(),
                bytes,
            });
        }
    }
}
