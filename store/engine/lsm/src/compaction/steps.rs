//! Divides a compaction that does not fit on the disk into steps that do (L12).
//!
//! A step takes the oldest tables of level 0 instead of all. If even one upper table overlaps too much,
//! the step merges it with the first lower tables, and writes its remaining keys back to its own level.
//! The smallest step therefore writes two tables. Each step is an ordinary compaction with its own edit,
//! and frees its inputs before the next one is chosen.

use std::sync::Arc;

use tinykv_mutants::{Mutant, planted};

use super::pick::Picker;
use super::task::{CompactionTask, TaskKind};
use crate::range::KeyRange;
use crate::version::TableFile;

impl Picker<'_> {
    /// Returns the largest step of `whole` that fits the room.
    ///
    /// Steps write more in total. None is taken while other jobs run, because those will return their room.
    pub(super) fn first_step(&self, whole: &CompactionTask) -> Option<CompactionTask> {
        if !self.busy.is_empty() || planted(Mutant::CompactionOnlyWhole) {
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
            let task = self.task(whole.from, whole.to, upper[newest..].to_vec())?;
            if self.fits(&task) {
                return Some(task);
            }
            step = Some(task);
        }
        shorten(step?, self.room)
    }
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
    task.kind = TaskKind::PartialMerge {
        stays_from: first_left.meta().range.start.clone(),
    };
    task.inputs.truncate(count);
    task.range = KeyRange::hull_of(task.inputs.iter().map(|(_, it)| &it.meta().range))?;
    Some(task)
}
