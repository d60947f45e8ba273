//! Estimates the distribution of a memtable's bytes over its keys, for finding the midpoint of a
//! range.

use bytes::Bytes;

use super::{Memtable, SAMPLE_INTERVAL_BYTES};
use crate::key;
use crate::skiplist::Entry;
use crate::table::KeySpan;

/// Approximate memory overhead of an entry, in bytes.
pub(super) const ENTRY_OVERHEAD_BYTES: u64 = 48;
/// A memtable up to this size, which has at most 2048 entries, is scanned instead of using its
/// samples.
const WALK_BYTES_MAX: u64 = 256 << 10;

impl Memtable {
    /// Calls `each` with stretches that cover the keys in `start..end`. An empty `end` means no
    /// upper bound.
    pub(crate) fn for_each_span(&self, start: &[u8], end: &[u8], mut each: impl FnMut(KeySpan)) {
        if self.bytes() > WALK_BYTES_MAX {
            for (key, _) in self.samples.lock().iter() {
                each(KeySpan {
                    after: key.clone(),
                    last: key.clone(),
                    bytes: SAMPLE_INTERVAL_BYTES,
                });
            }
            return;
        }
        let seek = key::encode_seek(start, key::SEQUENCE_MAX);
        // A split at a key puts its entry on the right, so the entry counts towards the stretch
        // that follows the key.
        let mut open: Option<(Bytes, u64)> = None;
        for entry in std::iter::successors(self.list.seek(&seek), |entry| Entry::next(*entry)) {
            let user = Bytes::copy_from_slice(key::user_key(entry.key()));
            let bytes = ENTRY_OVERHEAD_BYTES + (user.len() + entry.value_bytes()) as u64;
            if let Some((after, bytes)) = open.take() {
                each(KeySpan {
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
            // Extend the last stretch past the end of the range.
            let mut last = end.max(&after).to_vec();
            last.push(0);
            each(KeySpan {
                after,
                last: last.into(),
                bytes,
            });
        }
    }
}
