//! Merges runs of small tables in the last level, which no other compaction would take.
//!
//! A sorted load leaves one table for each command. Every table costs an entry in the MANIFEST, and
//! memory for its metadata and its samples. Runs are merged once they are old, so that a load of
//! ordinary length does not wait for them.

use std::ops::Range;
use std::sync::Arc;

use super::pick::is_available;
use super::task::{CompactionTask, Reservation};
use crate::LsmOptions;
use crate::build::BOUNDARY_DIVISOR;
use crate::range::KeyRange;
use crate::version::{TableFile, Version};

/// The least number of tables that is worth a merge.
const RUN_TABLES_MIN: usize = 4;

/// Returns the positions of the runs in the last level. Each run fits into one table.
///
/// A merge cuts no table below the size from which it is left out here, except at its end and where the
/// first byte of the keys changes. A run has one first byte, so each merge leaves fewer small tables.
pub(super) fn small_runs(files: &[Arc<TableFile>], options: &LsmOptions) -> Vec<Range<usize>> {
    let small_bytes = options.table_bytes_max / BOUNDARY_DIVISOR;
    let mut runs = Vec::new();
    let mut start = 0;
    while let Some(first) = files.get(start) {
        let first_byte = first.meta().range.start.first();
        let mut bytes = 0;
        let run = files[start..].iter().take_while(|file| {
            bytes += file.weight();
            file.weight() < small_bytes
                && file.meta().range.end.first() == first_byte
                && bytes <= options.table_bytes_max
        });
        let count = run.count();
        if count >= RUN_TABLES_MIN {
            runs.push(start..start + count);
        }
        start += count.max(1);
    }
    runs
}

/// Picks the merge of an old run, unless another job is running.
pub(crate) fn pick_neighbours(
    version: &Version,
    busy: &[&Reservation],
    room: u64,
) -> Option<CompactionTask> {
    let last = version.level_count() - 1;
    let is_due = |file: &Arc<TableFile>| file.samples.is_old() && is_available(file, busy);
    let runs = busy.is_empty().then(|| version.small_runs())?;
    let mut runs = runs.iter().map(|it| &version.level(last)[it.clone()]);
    let files = runs.find(|files| files.iter().all(is_due))?;
    let task = CompactionTask {
        from: last,
        to: last,
        inputs: files.iter().map(|it| (last, Arc::clone(it))).collect(),
        range: KeyRange::hull_of(files.iter().map(|it| &it.meta().range))?,
        is_move: false,
        spared_bytes: 0,
        stays_from: None,
    };
    (task.output_bytes() <= room).then_some(task)
}
