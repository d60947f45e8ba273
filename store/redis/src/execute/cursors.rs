//! Maps Redis's integer `SCAN` cursors to the keys at which scans resume.
//!
//! Cursors are allocated in *series*: one for the next page, and more for the pages expected after it.
//! A series is stored with one write. Its keys are only boundaries, so they stay correct when the data
//! changes. Each series is twice as long as the used part of the one before, which bounds the waste.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

/// Maximum number of cached cursors.
const CURSORS_MAX: usize = 16_384;

/// Maximum total size of the cached keys.
const BYTES_MAX: usize = 8 << 20;

/// Maximum number of cursors in a series.
const SERIES_MAX: u64 = 128;

/// Time during which the cursors of a series are given to clients.
pub(super) const ISSUE_TIME_MAX: Duration = Duration::from_mins(1);

/// Size of the first cursor in bits. Cursors then fit in 53 bits, which every language can
/// represent as an integer.
const FIRST_CURSOR_BITS: u32 = 52;

/// The cursors of a server's unfinished scans. The oldest are evicted at the limits. A cursor can
/// be reused while it is cached, for example by a client that retries after a lost reply.
#[derive(Debug)]
pub(super) struct Cursors {
    /// The resume key of each cursor. Cursors are allocated in increasing order.
    keys: BTreeMap<u64, Cursor>,
    /// Total size of the keys in `keys`.
    bytes: usize,
    /// The next cursor to allocate.
    next: u64,
}

#[derive(Debug)]
struct Cursor {
    key: Bytes,
    /// The cursor's series, once that is stored in the cluster.
    series: Option<Series>,
}

#[derive(Debug)]
struct Series {
    cursors: Range<u64>,
    /// The time from which none of them is issued.
    until: Duration,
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

    /// Allocates consecutive cursors for ascending keys.
    pub(super) fn allocate_series(&mut self, keys: &[Bytes]) -> Range<u64> {
        let first = self.next;
        for key in keys {
            self.allocate(key);
        }
        first..self.next
    }

    /// Records that a series was stored by a write that began at `start`.
    pub(super) fn on_stored(&mut self, cursors: &Range<u64>, start: Duration) {
        for (_, cursor) in self.keys.range_mut(cursors.clone()) {
            cursor.series = Some(Series {
                cursors: cursors.clone(),
                until: start + ISSUE_TIME_MAX,
            });
        }
    }

    /// Ends a page at a stored cursor, if one fits. `keys` were read from `cursor` on, and the last
    /// is beyond the page. Returns the next cursor and the number of keys before it; at least one.
    pub(super) fn end_page(
        &self,
        cursor: u64,
        keys: &[Bytes],
        now: Duration,
    ) -> Option<(u64, usize)> {
        let (series, last) = (
            self.series(cursor).filter(|it| now < it.until)?,
            keys.last()?,
        );
        let later = self.keys.range(cursor + 1..series.cursors.end);
        let (next, end) = later.take_while(|(_, it)| it.key <= *last).last()?;
        let count = keys.partition_point(|key| *key < end.key);
        (count > 0).then_some((*next, count))
    }

    /// Returns the length for a new series that follows `cursor`.
    pub(super) fn next_series_len(&self, cursor: u64) -> u64 {
        let used = self
            .series(cursor)
            .map_or(0, |it| cursor + 1 - it.cursors.start);
        (2 * used).clamp(1, SERIES_MAX)
    }

    fn series(&self, cursor: u64) -> Option<&Series> {
        self.keys.get(&cursor)?.series.as_ref()
    }

    /// Allocates a cursor that resumes at `key`. The key is copied so that it does not keep its
    /// page in memory.
    fn allocate(&mut self, key: &[u8]) -> u64 {
        let cursor = self.next;
        self.next += 1;
        self.bytes += key.len();
        let key = Bytes::copy_from_slice(key);
        self.keys.insert(cursor, Cursor { key, series: None });
        while self.keys.len() > CURSORS_MAX || self.bytes > BYTES_MAX {
            let Some((_, forgotten)) = self.keys.pop_first() else {
                break;
            };
            self.bytes -= forgotten.key.len();
        }
        cursor
    }

    /// Returns the key at which `cursor` resumes.
    pub(super) fn find(&self, cursor: u64) -> Option<Bytes> {
        self.keys.get(&cursor).map(|it| it.key.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(letters: &str) -> Vec<Bytes> {
        letters.bytes().map(|it| vec![it].into()).collect()
    }

    #[test]
    fn a_page_ends_at_the_furthest_stored_cursor_that_skips_no_key() {
        let (mut cursors, now) = (Cursors::new(0), Duration::ZERO);
        let series = cursors.allocate_series(&keys("adgj"));
        let other = cursors.allocate_series(&keys("m"));
        cursors.on_stored(&other, now);
        assert_eq!(
            cursors.end_page(1, &keys("abcd"), now),
            None,
            "not stored yet"
        );
        cursors.on_stored(&series, now);
        for (read, end) in [
            ("abcd", Some((2, 3))),
            ("abef", Some((2, 2))),
            ("aehz", Some((4, 3))),
            ("abc", None),
            ("xyz", None),
        ] {
            assert_eq!(cursors.end_page(1, &keys(read), now), end, "{read}");
        }
        assert_eq!(cursors.end_page(4, &keys("jklm"), now), None);
        assert_eq!(cursors.end_page(1, &keys("abcd"), ISSUE_TIME_MAX), None);
    }

    #[test]
    fn a_thousand_pages_take_fourteen_writes() {
        let (mut cursors, now) = (Cursors::new(0), Duration::ZERO);
        let keys = |from: u64, count| {
            Vec::from_iter((from..from + count).map(|it| Bytes::from(format!("{it:04}"))))
        };
        let (mut cursor, mut writes) = (0, 0);
        for page in 0..1_000 {
            if let Some((next, _)) = cursors.end_page(cursor, &keys(page, 2), now) {
                cursor = next;
                continue;
            }
            let series = cursors.allocate_series(&keys(page + 1, cursors.next_series_len(cursor)));
            cursors.on_stored(&series, now);
            (cursor, writes) = (series.start, writes + 1);
        }
        assert_eq!(writes, 14);
    }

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
