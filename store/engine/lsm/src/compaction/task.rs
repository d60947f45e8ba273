//! A chosen compaction, and the claim that keeps other jobs away from its tables.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;

use crate::range::KeyRange;
use crate::version::TableFile;

/// The tables and key range claimed by a running job. No conflicting compaction may be chosen.
#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    /// The levels claimed.
    pub(crate) levels: RangeInclusive<usize>,
    /// The key range claimed in these levels.
    pub(crate) range: KeyRange,
    /// The tables that the job will remove.
    pub(crate) files: BTreeSet<u64>,
    /// Estimated size of the job's output, in bytes.
    pub(crate) output_bytes: u64,
}

impl Reservation {
    pub(crate) fn conflicts_with(&self, levels: RangeInclusive<usize>, range: &KeyRange) -> bool {
        // The output of a merge within level 0 stays above all tables that move down from that
        // level.
        let is_level_zero = self.levels == (0..=0);
        let meets = self.levels.start() <= levels.end() && levels.start() <= self.levels.end();
        meets && !is_level_zero && self.range.overlaps(range)
    }
}

/// A compaction to run.
#[derive(Clone, Debug)]
pub(crate) struct CompactionTask {
    /// The source level.
    pub(crate) from: usize,
    /// The output level. It equals `from` when merging the newest tables of level 0 or small
    /// neighbours, and when rewriting a single table.
    pub(crate) to: usize,
    /// Tables to merge, with their level.
    pub(crate) inputs: Vec<(usize, Arc<TableFile>)>,
    /// The key range that covers all inputs.
    pub(crate) range: KeyRange,
    /// The treatment of the inputs.
    pub(crate) kind: TaskKind,
}

/// The ways in which a compaction treats its inputs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TaskKind {
    /// Moves the single input to the output level, without rewriting it.
    Move,
    /// Merges the inputs into the output level.
    Merge {
        /// The size of the inputs that are known to stay unchanged.
        spared_bytes: u64,
    },
    /// Merges the first part of the single upper table into the output level, as a [step](super::steps).
    PartialMerge {
        /// The key from which the upper table's entries stay in their level.
        stays_from: Bytes,
    },
    /// Rewrites the single input in its level.
    Rewrite,
}

impl CompactionTask {
    pub(crate) fn reservation(&self) -> Reservation {
        Reservation {
            levels: self.from..=self.to,
            range: self.range.clone(),
            files: self.inputs.iter().map(|(_, f)| f.meta().number).collect(),
            output_bytes: self.output_bytes(),
        }
    }

    /// Returns the estimated output size in bytes.
    pub(crate) fn output_bytes(&self) -> u64 {
        let inputs = self.inputs.iter().map(|(_, file)| file);
        let merged_bytes = inputs.clone().map(|file| file.merged_bytes());
        match self.kind {
            TaskKind::Move => 0,
            TaskKind::Merge { spared_bytes } => {
                merged_bytes.sum::<u64>().saturating_sub(spared_bytes)
            }
            TaskKind::PartialMerge { .. } => merged_bytes.sum(),
            TaskKind::Rewrite => inputs.map(|file| file.live_bytes()).sum(),
        }
    }

    /// Returns the table of a [`TaskKind::Rewrite`].
    pub(crate) fn rewritten(&self) -> Option<&Arc<TableFile>> {
        (self.kind == TaskKind::Rewrite).then(|| &self.inputs[0].1)
    }

    /// Returns the key at which a [`TaskKind::PartialMerge`] ends.
    pub(crate) fn stays_from(&self) -> Option<&Bytes> {
        match &self.kind {
            TaskKind::PartialMerge { stays_from } => Some(stays_from),
            TaskKind::Move | TaskKind::Merge { .. } | TaskKind::Rewrite => None,
        }
    }

    /// Returns the merge of several tables of one level with each other, or `None` without tables.
    pub(super) fn merge_within(level: usize, files: &[Arc<TableFile>]) -> Option<CompactionTask> {
        Some(CompactionTask {
            from: level,
            to: level,
            inputs: files.iter().map(|file| (level, Arc::clone(file))).collect(),
            range: KeyRange::hull_of(files.iter().map(|file| &file.meta().range))?,
            kind: TaskKind::Merge { spared_bytes: 0 },
        })
    }

    /// Returns the rewrite of one table in its level.
    pub(super) fn rewrite(level: usize, file: &Arc<TableFile>) -> CompactionTask {
        CompactionTask {
            from: level,
            to: level,
            inputs: vec![(level, file.clone())],
            range: file.meta().range.clone(),
            kind: TaskKind::Rewrite,
        }
    }
}
