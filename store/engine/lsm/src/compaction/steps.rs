//! Divides a compaction that does not fit on the disk into steps that do (L12).
//!
//! A step takes the oldest tables of level 0 instead of all. If even one upper table overlaps too much,
//! the step merges it with the first lower tables, and writes its remaining keys back to its own level.
//! The smallest step therefore writes two tables. Each step is an ordinary compaction with its own edit,
//! and frees its inputs before the next one is chosen.

use std::sync::Arc;

use tinykv_mutants::{Mutant, planted};

use super::pick::try_build_task;
use super::task::{CompactionTask, Reservation};
use crate::LsmOptions;
use crate::range::KeyRange;
use crate::version::{TableFile, Version};

/// Returns the largest step of `whole` that writes at most `room` bytes.
///
/// Steps write more in total. None is taken while other jobs run, because those will return their room.
pub(super) fn first_step(
    version: &Version,
    options: &LsmOptions,
    busy: &[&Reservation],
    whole: &CompactionTask,
    room: u64,
) -> Option<CompactionTask> {
    if !busy.is_empty() || planted(Mutant::CompactionOnlyWhole) {
        return None;
    }
    let upper = whole
        .inputs
        .iter()
        .filter(|(level, _)| *level == whole.from);
    let upper: Vec<Arc<TableFile>> = upper.map(|(_, file)| Arc::clone(file)).collect();

    // Level 0 is ordered newest first, and an older table must not stay above a newer one.
    let mut step = None;
    for newest in 0..upper.len() {
        let levels = (whole.from, whole.to);
        let task = try_build_task(version, options, busy, levels, upper[newest..].to_vec())?;
        if task.output_bytes() <= room {
            return Some(task);
        }
        step = Some(task);
    }
    shorten(step?, room)
}

/// Drops the last lower tables from a task with one upper table, until it fits.
fn shorten(mut task: CompactionTask, room: u64) -> Option<CompactionTask> {
    let mut bytes = 0;
    let fitting = task.inputs.iter().take_while(|(_, file)| {
        bytes += file.merged_bytes();
        bytes <= room
    });
    let count = fitting.count();

    // Without a lower table, the step might move no key down.
    let (_, first_left) = task.inputs.get(count).filter(|_| count >= 2)?;
    task.stays_from = Some(first_left.meta().range.start.clone());
    task.inputs.truncate(count);
    task.range = KeyRange::hull_of(task.inputs.iter().map(|(_, it)| &it.meta().range))?;
    Some(task)
}
