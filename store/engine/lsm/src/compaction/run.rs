//! Runs a chosen compaction, in one or more parts.
//!
//! A large compaction is split into *parts*: disjoint key ranges of about equal size. The thread
//! that runs it takes one part after another, and other threads may join and take parts too. The
//! thread that finishes the last part installs all results in one edit, so the compaction is atomic
//! for readers and across crashes.
//!
//! A table in the lower level is left unchanged if no newer key falls into its range. This is the
//! common case in a store: a flush contains region states and the keys of a few busy regions, so
//! its range spans all the idle ones.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tinykv_sync::Mutex;

use crate::LsmError;
use crate::build::{Alignment, OtherTables, OutputOptions, build_tables};
use crate::compaction::task::{CompactionTask, TaskKind};
use crate::damage::SkippedGaps;
use crate::extent;
use crate::garbage::Overlaps;
use crate::iter::{LevelIter, Merge, Source};
use crate::job::{JobReport, RangeClaim};
use crate::pace;
use crate::range::KeyRange;
use crate::space::Output;
use crate::table::{ReadPolicy, TableSettings};
use crate::tombstone::Fragments;
use crate::tree::Inner;
use crate::version::{TableFile, Version, VersionEdit, any_has_data_in};

/// Minimum size of a part, as a multiple of the output table size.
const PART_TABLES_MIN: u64 = 2;

/// Tables with their levels.
type Tables = Vec<(usize, Arc<TableFile>)>;

/// A claimed compaction, shared by all threads that work on it.
#[derive(Debug)]
pub(crate) struct Compaction {
    pub(crate) task: CompactionTask,
    pub(crate) output: Arc<Output>,
    /// The version the choice was made from.
    version: Arc<Version>,
    /// The plan, computed by the first thread that runs the compaction.
    plan: OnceLock<Plan>,
    progress: Mutex<Progress>,
}

/// The inputs, tombstones and part boundaries of a compaction.
#[derive(Debug)]
struct Plan {
    /// The range tombstones in the inputs.
    tombstones: Fragments,
    /// The range tombstones to write to the outputs.
    kept: Fragments,
    /// The boundaries between parts, in ascending order.
    boundaries: Vec<Bytes>,
    /// The tables to read. Tables that a range tombstone covers completely are excluded.
    inputs: Tables,
    /// Tables of the lower level that are left unchanged. Each starts a part, so that no output
    /// table spans it.
    skipped_tables: Vec<Arc<TableFile>>,
    /// The abandoned gaps of the inputs.
    gaps: SkippedGaps,
}

#[derive(Debug)]
struct Progress {
    /// The claim, released once the result is installed.
    claim: Option<RangeClaim>,
    /// The next part to take.
    next: usize,
    /// The number of parts in progress.
    running: usize,
    /// The output tables of each finished part.
    built: Vec<(usize, Tables)>,
    /// The combined report of all finished parts.
    report: JobReport,
    /// The first error, after which no more parts are started.
    failed: Option<LsmError>,
}

impl Plan {
    fn parts(&self) -> usize {
        self.boundaries.len() + 1
    }

    /// Returns the start and end of a part. `None` means unbounded.
    fn bounds(&self, part: usize) -> (Option<&Bytes>, Option<&Bytes>) {
        let start = part
            .checked_sub(1)
            .and_then(|before| self.boundaries.get(before));
        (start, self.boundaries.get(part))
    }
}

impl Compaction {
    pub(crate) fn new(
        choice: CompactionTask,
        version: Arc<Version>,
        claim: RangeClaim,
        output: Arc<Output>,
    ) -> Compaction {
        Compaction {
            task: choice,
            output,
            version,
            plan: OnceLock::new(),
            progress: Mutex::new(Progress {
                claim: Some(claim),
                next: 0,
                running: 0,
                built: Vec::new(),
                report: JobReport::default(),
                failed: None,
            }),
        }
    }

    /// Returns the number of unclaimed parts, or 0 if the compaction has not started.
    pub(crate) fn parts_left(&self) -> usize {
        let progress = self.progress.lock();
        match self.plan.get() {
            Some(plan) if progress.failed.is_none() => plan.parts().saturating_sub(progress.next),
            _ => 0,
        }
    }

    /// Runs parts until none is left, and returns a report of the work done by this call. Calls
    /// `pause` periodically with the time to pause, which may be zero. The callback is free not to
    /// pause.
    pub(crate) fn run(
        &self,
        inner: &Arc<Inner>,
        pause: &mut dyn FnMut(Duration),
    ) -> Result<JobReport, LsmError> {
        if self.task.kind == TaskKind::Move {
            let moved = self.task.inputs.iter();
            let moved = moved.map(|(_, f)| (self.task.to, f.clone())).collect();
            inner.commit(self.version_edit(&moved), moved, &[], None)?;
            // Release the claim outside the lock, because planning locks the jobs before the
            // progress.
            let claim = self.progress.lock().claim.take();
            drop(claim);
            return Ok(JobReport::default());
        }
        let plan = match self.plan.get() {
            Some(plan) => plan,
            None => {
                let plan = self.plan(inner)?;
                let plan = self.plan.get_or_init(|| plan);
                if plan.parts() > 1 {
                    // Notify other threads that they can take parts.
                    inner.context.changes.note();
                }
                plan
            }
        };
        let mut report = JobReport::default();
        let mut result = Ok(());
        while let Some(part) = self.claim_part(plan) {
            let built = self.build(inner, plan, part, pause);
            let mut progress = self.progress.lock();
            progress.running -= 1;
            match built {
                Ok((done, tables)) => {
                    report.add(&done);
                    progress.report.add(&done);
                    progress.built.push((part, tables));
                }
                Err(error) => {
                    progress.failed.get_or_insert_with(|| error.clone());
                    result = Err(error);
                }
            }
        }
        self.finish(inner, plan)?;
        result.map(|()| report)
    }

    fn plan(&self, inner: &Arc<Inner>) -> Result<Plan, LsmError> {
        let choice = &self.task;

        // Collect the range tombstones and the abandoned gaps of all inputs first. They decide which
        // tables have to be read.
        let mut fragments = Vec::new();
        let mut gaps = SkippedGaps::default();
        for (_, file) in &choice.inputs {
            if let Some(abandoned) = file.damage.abandoned_gaps() {
                gaps.add(file, abandoned.iter());
            }
            if file.meta().range_tombstones > 0 && !gaps.has_table(file) {
                fragments.push(file.table()?.tombstones().clone());
            }
        }
        let tombstones = Fragments::merge(fragments.iter().map(Arc::as_ref), u64::MAX);

        // All tombstones are applied to the inputs. One must also be written out if a table outside the
        // compaction may hold older keys in its range, which would otherwise reappear (L2).
        let mut kept = tombstones.clone();
        kept.retain(|f| {
            let range = KeyRange::half_open(f.start.clone(), f.end.clone());
            let mut below = self.levels_below();
            !self.older_versions_are_below()
                || below.any(|level| self.version.overlaps(level, &range))
        });

        // Classify the inputs. A table that is wholly deleted or abandoned is removed unread. A lower
        // table without newer keys in its range stays in place, unless there are gaps: a damaged table
        // must be rewritten, and the test for newer keys could read a gap.
        let is_read = |file: &TableFile| {
            let meta = file.meta();
            !tombstones.covers_all(&meta.range, meta.largest_sequence) && !gaps.has_table(file)
        };
        let mut inputs = Tables::new();
        let mut spared = Vec::new();
        for (level, file) in choice.inputs.iter().filter(|(_, file)| is_read(file)) {
            if *level > choice.from && gaps.is_empty() && self.may_skip_table(inner, file)? {
                spared.push(file.clone())
            } else {
                inputs.push((*level, file.clone()))
            }
        }

        // Divide the work into parts of about equal size, counting only the tables that are read.
        let bytes: u64 = inputs.iter().map(|(_, file)| file.meta().size).sum();
        let options = &inner.options;
        let parts = bytes / options.table_bytes_max.saturating_mul(PART_TABLES_MIN);
        let parts = match choice.to {
            // A merge within level 0 must produce a single table.
            0 => 1,
            _ => parts.min(options.compaction_parts_max as u64) as usize,
        };
        let mut stretches = Vec::new();
        if parts > 1 {
            for (_, file) in &inputs {
                stretches.extend(file.table()?.partition_spans());
            }
        }
        let mut cuts = extent::split_keys(stretches, parts);

        // Each spared table starts a part. An output table could otherwise span it, and the tables of a
        // level must not overlap (L6).
        cuts.extend(spared.iter().map(|file| file.meta().range.start.clone()));

        // The keys that stay in the upper level are the last part, so that level 0 gets a single table.
        if let Some(stays_from) = choice.stays_from() {
            cuts.retain(|it| it < stays_from);
            cuts.push(stays_from.clone());
        }
        cuts.sort();
        cuts.dedup();
        Ok(Plan {
            boundaries: cuts,
            tombstones,
            kept,
            inputs,
            skipped_tables: spared,
            gaps,
        })
    }

    /// Returns whether a table of the lower level can be left unchanged, because merging would only
    /// copy it.
    fn may_skip_table(&self, inner: &Inner, file: &TableFile) -> Result<bool, LsmError> {
        let meta = file.meta();
        if meta.is_small(&inner.options) || meta.range_tombstones > 0 {
            return Ok(false);
        }
        let upper = self
            .task
            .inputs
            .iter()
            .take_while(|(level, _)| *level == self.task.from);
        Ok(!any_has_data_in(upper.map(|(_, file)| file), &meta.range)?)
    }

    fn alignment<'a>(&'a self, inner: &'a Inner) -> Alignment<'a> {
        match (self.levels_below().next(), inner.boundaries.get()) {
            (Some(next), _) => Alignment::Tables(self.version.level(next)),
            (None, Some(ranges)) => Alignment::Ranges(ranges.as_ref()),
            (None, None) => Alignment::None,
        }
    }

    /// Returns the levels below the output level.
    fn levels_below(&self) -> Range<usize> {
        self.task.to + 1..self.version.level_count()
    }

    /// Returns whether older versions can exist only in lower levels. This is false for level 0,
    /// whose other tables may hold some.
    fn older_versions_are_below(&self) -> bool {
        self.task.to > 0
    }

    fn claim_part(&self, plan: &Plan) -> Option<usize> {
        let mut progress = self.progress.lock();
        if progress.failed.is_some() || progress.next == plan.parts() {
            return None;
        }
        progress.running += 1;
        progress.next += 1;
        Some(progress.next - 1)
    }

    /// Returns the inputs that overlap one part's key range.
    fn sources(&self, plan: &Plan, part: usize) -> Vec<Source> {
        let (start, end) = plan.bounds(part);
        let mut sources = Vec::new();
        let mut sorted_run = Vec::new();
        for (level, file) in &plan.inputs {
            let range = &file.meta().range;
            let outside = start.is_some_and(|start| range.ends_before(start))
                || end.is_some_and(|end| range.start >= end);
            if outside {
                continue;
            }
            if *level == self.task.to && *level > 0 {
                sorted_run.push(file.clone());
            } else {
                let run = LevelIter::new(vec![file.clone()], ReadPolicy::ReadOnce);
                sources.push(Source::Level(run));
            }
        }
        sources.push(Source::Level(LevelIter::new(
            sorted_run,
            ReadPolicy::ReadOnce,
        )));
        plan.gaps.apply_to(&mut sources);
        sources
    }

    /// Merges the inputs within one part's key range.
    fn build(
        &self,
        inner: &Arc<Inner>,
        plan: &Plan,
        part: usize,
        pause: &mut dyn FnMut(Duration),
    ) -> Result<(JobReport, Tables), LsmError> {
        let (start, end) = plan.bounds(part);
        let stays = start.is_some() && start == self.task.stays_from();
        let level = if stays { self.task.from } else { self.task.to };

        let rewritten = self.task.rewritten();
        let mut output = OutputOptions {
            largest_sequence_min: rewritten.map_or(0, |it| it.meta().largest_sequence),
            level,
            settings: TableSettings::new(&inner.options, level + 1 == self.version.level_count()),
            bytes_max: match level {
                0 => u64::MAX,
                _ => inner.options.table_bytes_max,
            },
            moved_bytes_max: (plan.inputs.len() as u64)
                .saturating_mul(inner.options.table_weight_max()),
            alignment: self.alignment(inner),
            covering: &plan.tombstones,
            kept: &plan.kept,
            filter: inner.options.compaction_filter.as_deref(),
            start: start.map(Bytes::as_ref),
            end: end.map(Bytes::as_ref),
        };

        // Keys that stay are still above the rest of the lower level, so all their deletes are needed.
        if stays {
            let (_, upper) = &self.task.inputs[0];
            output.largest_sequence_min = upper.meta().largest_sequence;
            output.alignment = Alignment::None;
            output.kept = &plan.tombstones;
        }
        let nothing_below = |user: &[u8]| {
            let mut below = self.levels_below();
            !stays
                && self.older_versions_are_below()
                && below.all(|level| self.version.find(level, user).is_none())
        };
        let mut wrote = |bytes| {
            self.output.add(bytes);
            let rate = pace::rate(&inner.state().version, &inner.options);
            pause(
                inner
                    .rate_limiter
                    .on_write(bytes, rate, inner.context.env.now()),
            );
        };
        let overlaps = rewritten.and_then(|it| Overlaps::new(&self.version, it));
        let others = &mut overlaps.map_or(
            OtherTables::NothingBelow(&nothing_below),
            OtherTables::Lookups,
        );
        let merge = &mut Merge::new(self.sources(plan, part));
        let tables = build_tables(inner, merge, &output, others, &mut wrote)?;
        // Estimate the bytes read by assuming that all parts are equal in size.
        let bytes: u64 = plan.inputs.iter().map(|(_, file)| file.meta().size).sum();
        let report = JobReport {
            bytes_read: bytes / plan.parts() as u64,
            bytes_written: tables
                .iter()
                .flat_map(|(_, it)| it.own_files())
                .map(|it| it.size)
                .sum(),
        };
        Ok((report, tables))
    }

    /// Installs the result once all parts are done, unless another thread already has. If a part
    /// failed, removes the output once no part is running.
    fn finish(&self, inner: &Arc<Inner>, plan: &Plan) -> Result<(), LsmError> {
        let (claim, mut built, report, failed) = {
            let mut progress = self.progress.lock();
            let over = progress.failed.is_some() || progress.next == plan.parts();
            if progress.running > 0 || !over || progress.claim.is_none() {
                return Ok(());
            }
            (
                progress.claim.take(),
                std::mem::take(&mut progress.built),
                progress.report,
                progress.failed.clone(),
            )
        };
        built.sort_by_key(|(part, _)| *part);
        let added: Tables = built.into_iter().flat_map(|(_, tables)| tables).collect();
        if let Some(error) = failed {
            let numbers: Vec<u64> = added
                .iter()
                .flat_map(|(_, it)| it.own_files())
                .map(|it| it.number)
                .collect();
            inner.remove_tables(&numbers, &error);
            return Ok(());
        }
        inner.commit_or_remove(self.version_edit(&added), added, &[], None)?;
        inner.counters.record_compaction(&report, plan.parts());
        let KeyRange { start, end, .. } = self.task.range.clone();
        inner.survey.on_resized([start, end]);
        drop(claim);
        Ok(())
    }

    /// Returns the edit that replaces the inputs with `added`.
    fn version_edit(&self, added: &Tables) -> VersionEdit {
        let spared = self.plan.get().map_or(&[][..], |plan| &plan.skipped_tables);
        let spared: BTreeSet<u64> = spared.iter().map(|it| it.meta().number).collect();
        let inputs = self
            .task
            .inputs
            .iter()
            .filter(|(_, it)| !spared.contains(&it.meta().number));
        VersionEdit {
            removed: inputs.map(|(_, f)| f.meta().number).collect(),
            added: added
                .iter()
                .map(|(to, f)| (*to, f.meta().clone()))
                .collect(),
            ..VersionEdit::default()
        }
    }
}
