//! The tables of one level, with the sums that would otherwise need a visit to each of them.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::TableFile;
use crate::codec::Malformed;

/// An immutable level. Versions share it until an edit changes it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Level {
    pub(crate) files: Arc<[Arc<TableFile>]>,
    /// The tables with range tombstones or mostly deletes, in the same order.
    pub(crate) deleting: Arc<[Arc<TableFile>]>,
    /// The sum of the tables' [weights](TableFile::weight).
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
    /// The lowest file number.
    pub(crate) oldest: Option<u64>,
    /// The positions of the runs of small tables. [`crate::compaction::prepare`] sets them in the last
    /// level.
    pub(crate) small_runs: Arc<OnceLock<Vec<Range<usize>>>>,
}

impl Level {
    /// Sorts the tables of level `number`. Fails if they overlap below level 0.
    pub(super) fn new(number: usize, mut files: Vec<Arc<TableFile>>) -> Result<Level, Malformed> {
        if number == 0 {
            files.sort_by_key(|f| Reverse((f.meta().largest_sequence, f.meta().number)));
        } else {
            files.sort_by(|a, b| a.meta().range.start.cmp(&b.meta().range.start));
            if !files.is_sorted_by(|a, b| a.meta().range.ends_before(&b.meta().range.start)) {
                return Err(Malformed("tables of a sorted level overlap"));
            }
        }
        let metas = || files.iter().map(|it| it.meta());
        let deleting = files.iter().filter(|it| it.meta().is_deleting());
        Ok(Level {
            deleting: deleting.cloned().collect(),
            bytes: files.iter().map(|it| it.weight()).sum(),
            entries: metas().map(|it| it.entries).sum(),
            oldest: metas().map(|it| it.number).min(),
            small_runs: Arc::default(),
            files: files.into(),
        })
    }
}

/// Returns the positions of the sorted, disjoint tables that overlap `lower..upper`. An empty
/// `upper` means no upper bound.
pub(crate) fn positions_in(files: &[Arc<TableFile>], lower: &[u8], upper: &[u8]) -> Range<usize> {
    let first = files.partition_point(|it| it.meta().range.ends_before(lower));
    let is_inside = |it: &Arc<TableFile>| upper.is_empty() || it.meta().range.start < upper;
    match &files[first..] {
        // Most ranges end in their first table.
        [table, next, ..] if !is_inside(next) => first..first + usize::from(is_inside(table)),
        rest => first..first + rest.partition_point(is_inside),
    }
}
