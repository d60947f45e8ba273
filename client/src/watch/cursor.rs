//! A cursor, and the first cursors of a new watch. All keys include their keyspace prefix.

use bytes::Bytes;
use tinykv_keys::Bounds;

use super::error::{WatchError, ensure};

/// A place in a region's journal, for a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The first key.
    pub(super) start: Bytes,
    /// The end of the keys, exclusive; empty means unbounded.
    pub(super) end: Bytes,
    /// The first key of the region that wrote the journal. Reads are routed by it.
    pub(super) anchor: Bytes,
    /// The last record that was read. It begins with the region's version.
    pub(super) mark: Bytes,
    /// The end of the new region, if that record is a split or merge.
    pub(super) region_end: Option<Bytes>,
}

/// Collects the cursors of a new watch, region by region in key order.
#[derive(Debug)]
pub(super) struct CursorCollector {
    start: Bytes,
    end: Bytes,
    /// Adjacent cursors from `start` on.
    cursors: Vec<Cursor>,
}

impl Cursor {
    pub(super) fn bounds(&self) -> Bounds<'_> {
        Bounds::new(&self.start, &self.end)
    }

    /// Returns the region's version at the mark, or `None` if the mark is too short.
    pub(super) fn version(&self) -> Option<u64> {
        self.mark.first_chunk().copied().map(u64::from_be_bytes)
    }

    /// Returns whether both cursors are at the same record.
    pub(super) fn is_at_same_record(&self, other: &Cursor) -> bool {
        self.anchor == other.anchor && self.mark == other.mark
    }

    fn is_valid(&self) -> bool {
        !self.bounds().is_empty() && self.version().is_some()
    }
}

/// Returns the range that the cursors cover, if all are valid and each starts where the previous one
/// ends.
pub(super) fn covered_range(cursors: &[Cursor]) -> Option<Bounds<'_>> {
    let are_adjacent = |[one, next]: &[Cursor; 2]| !one.end.is_empty() && one.end == next.start;
    let range = Bounds::new(&cursors.first()?.start, &cursors.last()?.end);
    (cursors.iter().all(Cursor::is_valid) && cursors.array_windows().all(are_adjacent))
        .then_some(range)
}

impl CursorCollector {
    pub(super) fn new(start: Bytes, end: Bytes) -> CursorCollector {
        CursorCollector {
            start,
            end,
            cursors: Vec::new(),
        }
    }

    /// Returns the first key without a cursor, or `None` once the range is covered.
    pub(super) fn next_key(&self) -> Option<Bytes> {
        match self.cursors.last() {
            None => Some(self.start.clone()),
            Some(last) => (last.end != self.end).then(|| last.end.clone()),
        }
    }

    /// Adds the cursor of the region that contains [`CursorCollector::next_key`]. After a merge, it starts before
    /// that key and takes those keys from the earlier cursors.
    pub(super) fn on_cursor(&mut self, cursor: Cursor) -> Result<(), WatchError> {
        let fits = cursor.is_valid()
            && self
                .next_key()
                .is_some_and(|key| cursor.bounds().contains(&key))
            && Bounds::new(&self.start, &self.end).encloses(&cursor.bounds());
        ensure(fits, "a new cursor does not match the requested keys")?;
        let kept = self.cursors.partition_point(|it| it.start < cursor.start);
        self.cursors.truncate(kept);
        if let Some(last) = self.cursors.last_mut() {
            last.end = cursor.start.clone();
        }
        self.cursors.push(cursor);
        Ok(())
    }

    pub(super) fn into_cursors(self) -> Vec<Cursor> {
        self.cursors
    }
}
