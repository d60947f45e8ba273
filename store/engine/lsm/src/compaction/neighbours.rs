//! Merges runs of small tables in the last level, which no other compaction would take.
//!
//! A sorted load leaves one table for each command. Every table costs an entry in the MANIFEST, and
//! memory for its metadata and its samples. Runs are merged once they are old, so that a load of
//! ordinary length does not wait for them.

use std::ops::Range;
use std::sync::Arc;

use super::pick::Picker;
use super::task::CompactionTask;
use crate::LsmOptions;
use crate::build::BOUNDARY_DIVISOR;
use crate::version::TableFile;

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

impl Picker<'_> {
    /// Picks the merge of an old run, unless another job is running.
    pub(crate) fn small_neighbours(&self) -> Option<CompactionTask> {
        let last = self.last_level();
        let is_due = |file: &Arc<TableFile>| file.samples.is_old() && self.is_available(file);
        let runs = self.busy.is_empty().then(|| self.version.small_runs())?;
        let mut runs = runs.iter().map(|it| &self.version.level(last)[it.clone()]);
        let files = runs.find(|files| files.iter().all(is_due))?;
        CompactionTask::merge_within(last, files).filter(|task| self.fits(task))
    }
}
