//! A chosen compaction, and the claim that keeps other jobs away from its tables.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::range::KeyRange;
use crate::version::TableFile;

/// The tables and key range claimed by a running job. No conflicting compaction may be chosen.
#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    /// The first and last level claimed.
    pub(crate) levels: (usize, usize),
    /// The key range claimed in these levels.
    pub(crate) range: KeyRange,
    /// The tables that the job will remove.
    pub(crate) files: BTreeSet<u64>,
    /// Estimated size of the job's output, in bytes.
    pub(crate) output_bytes: u64,
}

impl Reservation {
    pub(crate) fn conflicts_with(&self, levels: (usize, usize), range: &KeyRange) -> bool {
        // The output of a merge within level 0 stays above all tables that move down from that
        // level.
        let is_level_zero = self.levels == (0, 0);
        let meets = self.levels.0 <= levels.1 && levels.0 <= self.levels.1;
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
    /// Whether the single input can be moved to the next level without being rewritten.
    pub(crate) is_move: bool,
    /// The size of the inputs that are known to stay unchanged.
    pub(crate) spared_bytes: u64,
    /// The key from which the single upper table's entries stay in their level, if the task is a
    /// [step](super::steps) that moves only a part.
    pub(crate) stays_from: Option<Bytes>,
}

impl CompactionTask {
    pub(crate) fn reservation(&self) -> Reservation {
        Reservation {
            levels: (self.from, self.to),
            range: self.range.clone(),
            files: self.inputs.iter().map(|(_, f)| f.meta().number).collect(),
            output_bytes: self.output_bytes(),
        }
    }

    /// Returns the estimated output size in bytes.
    pub(crate) fn output_bytes(&self) -> u64 {
        if let Some(file) = self.rewritten() {
            return file.live_bytes();
        }
        let written = self.inputs.iter().filter(|_| !self.is_move);
        written
            .map(|(_, file)| file.merged_bytes())
            .sum::<u64>()
            .saturating_sub(self.spared_bytes)
    }

    /// Returns the table that the task rewrites alone in its level, if that is all it does.
    pub(crate) fn rewritten(&self) -> Option<&Arc<TableFile>> {
        match &self.inputs[..] {
            [(_, file)] if self.from == self.to => Some(file),
            _ => None,
        }
    }

    pub(super) fn rewrite(level: usize, file: &Arc<TableFile>) -> CompactionTask {
        CompactionTask {
            from: level,
            to: level,
            inputs: vec![(level, file.clone())],
            range: file.meta().range.clone(),
            is_move: false,
            spared_bytes: 0,
            stays_from: None,
        }
    }
}
