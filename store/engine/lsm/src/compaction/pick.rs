//! Chooses the next compaction, as a pure function of the version, the options and the jobs in
//! progress.
//!
//! # Order of choice
//!
//! Levels are compacted in order of urgency, which is the number of tables for level 0 and the
//! excess over the [target size](super::targets) for the others. Within a level, the table that
//! overlaps the next level least is chosen. Small tables that overlap the same tables there go with it.
//! Level 0 goes straight to the last level if its keys fall into gaps there, as sorted keys do.
//!
//! Small tables in level 0, which result from forced flushes such as those for a snapshot ingest,
//! are merged with each other first. Moving them down would rewrite far more data than they hold,
//! and meanwhile their number alone would cause back-pressure.
//!
//! When no level is over its target, tables with mostly deletes or with range tombstones are moved
//! down, if that [frees enough space](super::estimates) or costs little.
//! When no job is running, the levels above the last are drained until
//! they are small compared with it, because they may hold newer versions of its keys. The lowest
//! priority goes to the tables of a [sweep](crate::sweep), those with much [garbage](crate::garbage),
//! those due for another pass through the compaction filter, and [small neighbours](super::neighbours).
//!
//! A compaction whose output does not fit on the disk runs in [steps](super::steps). When disk space
//! is low, rewrites for garbage have the highest priority.
//!
//! A [damaged](crate::damage) table on which a compaction has failed is left out until it is
//! abandoned. If that keeps level 0 from moving down, its newer tables are merged with each other.

use std::cmp::Ordering;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::targets::{
    LAST_LEVEL_DIVISOR, LevelTargets, compute_level_targets, level_zero_count, small_bytes_max,
};
use super::task::{CompactionTask, Reservation, TaskKind};
use crate::LsmOptions;
use crate::garbage::{State, Tolerance};
use crate::range::KeyRange;
use crate::version::{TableFile, Version};

/// Everything on which a choice depends. A chosen task conflicts with no running job, and fits the room.
pub(crate) struct Picker<'a> {
    pub(super) version: &'a Version,
    options: &'a LsmOptions,
    targets: LevelTargets,
    /// The claims of the running jobs.
    pub(super) busy: &'a [&'a Reservation],
    /// Maximum output size of a compaction, in bytes.
    pub(super) room: u64,
    /// The lowest sequence number that a pending flush or ingest may still add.
    pending_from: u64,
}

impl<'a> Picker<'a> {
    pub(crate) fn new(
        version: &'a Version,
        options: &'a LsmOptions,
        busy: &'a [&'a Reservation],
        room: u64,
        pending_from: u64,
    ) -> Picker<'a> {
        Picker {
            version,
            options,
            targets: compute_level_targets(version, options),
            busy,
            room,
            pending_from,
        }
    }

    /// Picks the most urgent compaction that the shape of the tree calls for.
    pub(crate) fn due(&self) -> Option<CompactionTask> {
        // Once back-pressure starts, moving tables down takes priority, because small merges alone
        // would never end.
        let is_light = self.version.level_bytes(0) <= small_bytes_max(self.options);
        if (!self.slows_writes() || is_light)
            && let Some(task) = self.small_tables()
        {
            return Some(task);
        }
        self.most_urgent_level()
            .or_else(|| self.small_tables())
            .or_else(|| self.delete_heavy_table())
            .or_else(|| self.drain_upper_levels())
            .or_else(|| self.newest_above_damage())
    }

    /// Picks a merge of the newest level 0 tables into one level 0 table, if there are enough small
    /// ones.
    ///
    /// Each input must be small, or no larger than all newer inputs combined, so that a large table is
    /// not rewritten repeatedly to add little data. This rule is waived under back-pressure. The inputs
    /// together are no larger than a memtable. Older tables may be moving down concurrently, and the
    /// output stays above them.
    ///
    /// Pending flushes and ingests may still add sequence numbers from `pending_from` onwards, so
    /// tables that reach it are excluded. Level 0 is ordered by largest sequence number, and merging
    /// such a table would move old versions ahead of newer ones.
    pub(crate) fn small_tables(&self) -> Option<CompactionTask> {
        self.newest_tables(self.options.memtable_bytes_max)
    }

    /// Picks a table that is due for a reason other than its level's size. Prefers a table above the
    /// last level that matches `goes_down`, and otherwise picks one in the last level that matches
    /// `is_rewritten`.
    pub(crate) fn matching(
        &self,
        goes_down: &dyn Fn(&TableFile) -> bool,
        is_rewritten: &dyn Fn(&TableFile) -> bool,
    ) -> Option<CompactionTask> {
        let last = self.last_level();
        let above = (0..last).find_map(|level| self.out_of_level(level, goes_down));
        above.or_else(|| {
            let file = self.available(self.version.level(last)).find(|file| {
                is_rewritten(file)
                    && file.meta().size <= self.room
                    && !self.is_claimed(last..=last, &file.meta().range)
            })?;
            Some(CompactionTask::rewrite(last, file))
        })
    }

    /// Picks the table with the largest share of garbage, if that exceeds the tolerance.
    pub(crate) fn most_garbage(
        &self,
        candidates: &[Arc<TableFile>],
        tolerance: Tolerance<'_>,
    ) -> Option<CompactionTask> {
        let candidates = candidates
            .iter()
            .filter_map(|it| self.version.locate(it.meta()))
            .filter(|(level, file)| {
                tolerance.is_exceeded(file, &[State::Garbage]) && self.may_rewrite(*level, file)
            });
        let (level, file) = candidates
            .max_by_key(|(_, it)| it.bytes_in(&[State::Garbage]) * 100 / it.weight().max(1))?;
        Some(CompactionTask::rewrite(level, file))
    }

    /// Picks a table that refers to a value file whose garbage is being collected.
    pub(crate) fn referring_table(&self) -> Option<CompactionTask> {
        let (level, file) = self
            .version
            .files()
            .find(|(level, file)| file.collected_bytes() > 0 && self.may_rewrite(*level, file))?;
        Some(CompactionTask::rewrite(level, file))
    }

    /// Picks from the level that exceeds its target by the largest factor, among those that allow a task.
    fn most_urgent_level(&self) -> Option<CompactionTask> {
        let mut due: Vec<(f64, usize)> = Vec::new();
        let tables = level_zero_count(self.version, self.options);
        if tables >= self.options.l0_compaction_files {
            due.push((tables as f64 / self.options.l0_compaction_files as f64, 0));
        }
        let is_over = |level: &usize| self.version.level_bytes(*level) > self.targets.bytes[*level];
        for level in (1..self.last_level()).filter(is_over) {
            let files = self.available(self.version.level(level));
            let bytes: u64 = files.map(|file| file.weight()).sum();
            let target = self.targets.bytes[level].max(1);
            if bytes > target {
                due.push((bytes as f64 / target as f64, level));
            }
        }
        due.sort_by(|a, b| {
            b.0.partial_cmp(&a.0)
                .unwrap_or(Ordering::Equal)
                .then(a.1.cmp(&b.1))
        });
        due.into_iter()
            .find_map(|(_, level)| self.out_of_level(level, |_| true))
    }

    /// Picks a table above the last level with mostly deletes or with range tombstones.
    fn delete_heavy_table(&self) -> Option<CompactionTask> {
        let is_delete_heavy =
            |file: &TableFile| file.meta().is_deleting() && file.frees_enough.get() != Some(&false);
        (0..self.last_level())
            .filter(|level| {
                let deleting = &self.version.summaries()[*level].deleting;
                deleting.iter().any(|it| is_delete_heavy(it))
            })
            .find_map(|level| self.out_of_level(level, is_delete_heavy))
    }

    /// Picks a compaction from the deepest non-empty level above the last, if those levels together
    /// hold too much data.
    fn drain_upper_levels(&self) -> Option<CompactionTask> {
        let last = self.last_level();
        let above: u64 = (0..last).map(|level| self.version.level_bytes(level)).sum();
        let held = self.version.level_bytes(last);
        let allowed: u64 = self.targets.bytes[..last].iter().sum();
        // Less than a memtable of data is not worth compacting.
        let enough = self
            .options
            .memtable_bytes_max
            .max(held / LAST_LEVEL_DIVISOR)
            .max(allowed + allowed / LAST_LEVEL_DIVISOR);
        if held == 0 || above <= enough || !self.busy.is_empty() {
            return None;
        }
        (0..last)
            .rev()
            .find_map(|level| self.out_of_level(level, |_| true))
    }

    /// Picks a merge of the newest level 0 tables of any size, if a damaged table may keep them from
    /// moving down.
    fn newest_above_damage(&self) -> Option<CompactionTask> {
        let mut files = self.version.files();
        let is_blocked = self.slows_writes()
            && self.busy.is_empty()
            && files.any(|(_, file)| file.damage.blocks_compactions());
        is_blocked.then(|| self.newest_tables(u64::MAX))?
    }

    /// Like [`Picker::small_tables`], with inputs of up to `bytes_max` together.
    fn newest_tables(&self, bytes_max: u64) -> Option<CompactionTask> {
        let is_urgent = self.slows_writes();
        let small = small_bytes_max(self.options);
        let mut bytes = 0;
        let fits = |file: &&Arc<TableFile>| {
            let size = file.weight();
            let is_little = size <= small.max(bytes);
            bytes += size;
            (is_little || is_urgent) && bytes <= bytes_max && self.is_available(file)
        };
        let is_ahead = |file: &&Arc<TableFile>| file.meta().largest_sequence >= self.pending_from;
        let files = self.version.level(0).iter().skip_while(is_ahead);
        let files: Vec<_> = files.take_while(fits).cloned().collect();
        if files.len() < self.options.l0_compaction_files.max(2) || bytes > self.room {
            return None;
        }
        CompactionTask::merge_within(0, &files)
    }

    /// Picks a compaction out of `level` that starts from a table matching `wanted`.
    fn out_of_level(
        &self,
        level: usize,
        wanted: impl Fn(&TableFile) -> bool,
    ) -> Option<CompactionTask> {
        if level == 0 {
            return self.out_of_level_zero(wanted);
        }

        // Order the tables by the share of the next level that each would rewrite.
        let mut candidates: Vec<(u64, u64, &Arc<TableFile>)> = self
            .available(self.version.level(level))
            .filter(|file| wanted(file))
            .map(|file| {
                let dragged = self.version.overlapping(level + 1, &file.meta().range);
                let dragged: u64 = dragged.iter().map(|f| f.weight()).sum();
                let percent = dragged.saturating_mul(100) / file.weight().max(1);
                (percent, file.meta().number, file)
            })
            .collect();
        candidates.sort_by_key(|&(percent, number, _)| (percent, number));

        // Any whole task that fits is cheaper than a step.
        let mut tasks = candidates
            .into_iter()
            .filter_map(|(_, _, file)| self.task(level, level + 1, vec![file.clone()]));
        match tasks.clone().find(|it| self.fits(it)) {
            Some(whole) => self
                .widen(&whole)
                .filter(|it| self.fits(it))
                .or(Some(whole)),
            None => tasks.find_map(|it| self.first_step(&it)),
        }
    }

    fn out_of_level_zero(&self, wanted: impl Fn(&TableFile) -> bool) -> Option<CompactionTask> {
        // Take all tables, or all that are older than the claimed ones, because an older table must
        // not stay above a newer one.
        let files = self.version.level(0);
        let last_taken = files.iter().rposition(|file| !self.is_available(file));
        let oldest = &files[last_taken.map_or(0, |last| last + 1)..];
        if !oldest.iter().any(|file| wanted(file)) {
            return None;
        }

        // Keys that fall into gaps of the last level go straight there, and leave most of it unchanged.
        let append_cost = self.version.append_cost.get().copied().flatten();
        let to = append_cost.map_or(self.targets.base, |_| self.last_level());
        let mut task = self.task(0, to, oldest.to_vec())?;
        if let Some(cost) = append_cost
            && let TaskKind::Merge { spared_bytes } = &mut task.kind
        {
            let dragged = task.inputs[oldest.len()..].iter();
            let dragged: u64 = dragged.map(|(_, it)| it.merged_bytes()).sum();
            *spared_bytes = dragged.saturating_sub(cost);
        }
        if self.fits(&task) {
            return Some(task);
        }
        self.first_step(&task)
    }

    /// Adds the upper tables that drag no further table into a task, up to the size of one full table.
    /// Otherwise each of many small tables would rewrite the same large one.
    fn widen(&self, task: &CompactionTask) -> Option<CompactionTask> {
        let (_, chosen) = &task.inputs[0];
        let near = self.version.overlapping(task.from, &task.range);
        let mut files = Vec::new();
        let mut bytes = chosen.weight();
        for file in self.available(near) {
            if Arc::ptr_eq(file, chosen) {
                files.push(file.clone());
            } else if task.range.covers(&file.meta().range)
                && bytes + file.weight() <= self.options.table_bytes_max
            {
                bytes += file.weight();
                files.push(file.clone());
            }
        }
        (files.len() > 1).then(|| self.task(task.from, task.to, files))?
    }

    /// Returns the compaction of these tables of level `from` into level `to`, or `None` if it conflicts
    /// with a running job.
    pub(super) fn task(
        &self,
        from: usize,
        to: usize,
        files: Vec<Arc<TableFile>>,
    ) -> Option<CompactionTask> {
        let upper = KeyRange::hull_of(files.iter().map(|file| &file.meta().range))?;
        let dragged = self.version.overlapping(to, &upper);
        let range = KeyRange::hull_of(
            std::iter::once(&upper).chain(dragged.iter().map(|file| &file.meta().range)),
        )?;
        let kind = match files.as_slice() {
            [file] if dragged.is_empty() && self.may_move(file, to) => TaskKind::Move,
            _ => TaskKind::Merge { spared_bytes: 0 },
        };
        let inputs: Vec<(usize, Arc<TableFile>)> = files
            .into_iter()
            .map(|file| (from, file))
            .chain(dragged.iter().map(|file| (to, file.clone())))
            .collect();
        let is_taken = inputs.iter().any(|(_, file)| !self.is_available(file));
        if is_taken || self.is_claimed(from..=to, &range) {
            return None;
        }
        Some(CompactionTask {
            from,
            to,
            inputs,
            range,
            kind,
        })
    }

    /// Returns whether a table can move to level `to` without a rewrite. In the last level, it must not
    /// keep its deletes permanently, nor the weaker compression of the upper levels.
    fn may_move(&self, file: &TableFile, to: usize) -> bool {
        let meta = file.meta();
        let has_deletes = meta.deletes > 0 || meta.range_tombstones > 0;
        let has_last_compression = self.options.compression == self.options.compression_last_level
            || meta.sequence.is_some();
        to < self.last_level() || (!has_deletes && has_last_compression)
    }

    fn may_rewrite(&self, level: usize, file: &TableFile) -> bool {
        file.live_bytes() <= self.room
            && self.is_available(file)
            && !self.is_claimed(level..=level, &file.meta().range)
    }

    fn available(&self, files: &'a [Arc<TableFile>]) -> impl Iterator<Item = &'a Arc<TableFile>> {
        files.iter().filter(move |file| self.is_available(file))
    }

    /// Returns whether a table may be an input: no job will remove it, and no damage prevents its reading.
    pub(super) fn is_available(&self, file: &TableFile) -> bool {
        let number = file.meta().number;
        !self.busy.iter().any(|it| it.files.contains(&number)) && !file.damage.blocks_compactions()
    }

    fn is_claimed(&self, levels: RangeInclusive<usize>, range: &KeyRange) -> bool {
        let mut busy = self.busy.iter();
        busy.any(|it| it.conflicts_with(levels.clone(), range))
    }

    pub(super) fn fits(&self, task: &CompactionTask) -> bool {
        task.output_bytes() <= self.room
    }

    /// Returns whether the number of tables in level 0 causes back-pressure.
    fn slows_writes(&self) -> bool {
        self.version.level(0).len() >= self.options.l0_slowdown_files
    }

    pub(super) fn last_level(&self) -> usize {
        self.version.level_count() - 1
    }
}
