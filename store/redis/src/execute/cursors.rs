//! Maps Redis's integer `SCAN` cursors to the keys at which scans resume.

use std::collections::BTreeMap;

use bytes::Bytes;

/// Maximum number of cached cursors.
const CURSORS_MAX: usize = 16_384;

/// Maximum total size of the cached keys.
const BYTES_MAX: usize = 8 << 20;

/// Size of the first cursor in bits. Cursors then fit in 53 bits, which every language can
/// represent as an integer.
const FIRST_CURSOR_BITS: u32 = 52;

/// The cursors of a server's unfinished scans. The oldest are evicted at the limits. A cursor can
/// be reused while it is cached, for example by a client that retries after a lost reply.
#[derive(Debug)]
pub(super) struct Cursors {
    /// The resume key of each cursor. Cursors are allocated in increasing order.
    keys: BTreeMap<u64, Bytes>,
    /// Total size of the keys in `keys`.
    bytes: usize,
    /// The next cursor to allocate.
    next: u64,
}

impl Cursors {
    /// Creates an empty cache. The first cursor is random, so that cursors of an earlier process or
    /// of another store are not mistaken for these.
    pub(super) fn new(random: u64) -> Cursors {
        Cursors {
            keys: BTreeMap::new(),
            bytes: 0,
            next: (random >> (64 - FIRST_CURSOR_BITS)).max(1),
        }
    }

    /// Allocates a cursor that resumes at `key`. The key is copied so that it does not keep its
    /// page in memory.
    pub(super) fn allocate(&mut self, key: &[u8]) -> u64 {
        let cursor = self.next;
        self.next += 1;
        self.bytes += key.len();
        self.keys.insert(cursor, Bytes::copy_from_slice(key));
        while self.keys.len() > CURSORS_MAX || self.bytes > BYTES_MAX {
            let Some((_, forgotten)) = self.keys.pop_first() else {
                break;
            };
            self.bytes -= forgotten.len();
        }
        cursor
    }

    /// Returns the key at which `cursor` resumes.
    pub(super) fn find(&self, cursor: u64) -> Option<Bytes> {
        self.keys.get(&cursor).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_maps_to_its_key_until_evicted() {
        let mut cursors = Cursors::new(u64::MAX);
        let first = cursors.allocate(b"a");
        assert!(first < 1 << 53);
        assert_eq!(cursors.find(first), Some(Bytes::from_static(b"a")));
        assert_eq!(cursors.find(first), Some(Bytes::from_static(b"a")));
        assert_eq!(cursors.find(first + 1), None);
        for _ in 0..CURSORS_MAX {
            cursors.allocate(b"b");
        }
        assert_eq!(cursors.find(first), None);
        assert_eq!(cursors.keys.len(), CURSORS_MAX);
    }

    #[test]
    fn the_cursor_cache_is_limited_by_total_key_size() {
        let mut cursors = Cursors::new(0);
        for _ in 0..1000 {
            cursors.allocate(&[7; 64 << 10]);
        }
        assert!(cursors.bytes <= BYTES_MAX, "{}", cursors.bytes);
        assert_eq!(cursors.keys.len(), BYTES_MAX / (64 << 10));
        assert_eq!(cursors.find(0), None, "0 begins a scan");
    }
}
