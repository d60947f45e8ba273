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

impl Memtable {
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
