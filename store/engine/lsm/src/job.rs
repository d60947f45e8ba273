//! Background jobs as values, planned here and run by any thread.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_sync::atomic::Ordering;

use crate::LsmError;
use crate::batch::{AppliedChange, OriginId};
use crate::compaction::{self, Compaction, CompactionTask, Picker, Reservation};
use crate::flush;
use crate::garbage::Tolerance;
use crate::memtable::Memtable;
use crate::space::{self, Activity, Room};
use crate::tree::Inner;
use crate::values::Round;
use crate::version::{TableFile, Version};

/// The kind of a background job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// Writes immutable memtables to a table.
    Flush,
    /// Merges tables of one level into another.
    Compaction {
        /// The source level.
        from: usize,
        /// The output level.
        to: usize,
    },
    /// Removes files that no version references.
    Purge,
}

/// The I/O performed by a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobReport {
    /// Bytes read from tables.
    pub bytes_read: u64,
    /// Bytes written to tables.
    pub bytes_written: u64,
}

impl JobReport {
    pub(crate) fn add(&mut self, other: &JobReport) {
        self.bytes_read += other.bytes_read;
        self.bytes_written += other.bytes_written;
    }
}

/// An exclusively claimed background job. Dropping it without running it releases the claim.
#[derive(Debug)]
pub struct Job {
    inner: Arc<Inner>,
    work: Work,
}

#[derive(Debug)]
enum Work {
    Flush {
        /// The memtables to flush, oldest first.
        memtables: Vec<Arc<Memtable>>,
        _claim: FlushClaim,
    },
    Compaction {
        compaction: Arc<Compaction>,
        /// Set when joining a compaction that another thread started.
        _seat: Option<HelperSlot>,
    },
    Purge,
}

/// The jobs in progress.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    /// A lower bound on the sequence numbers of each ingest in progress.
    pub(crate) ingests: Vec<u64>,
    /// Whether a flush is claimed. Only one runs at a time, because memtables are flushed in order.
    pub(crate) flushing: bool,
    /// The claims of compactions and ingests, by claim number.
    pub(crate) busy: BTreeMap<u64, Reservation>,
    /// Compactions that other threads may join. Some may have finished.
    shared: Vec<Weak<Compaction>>,
    /// The number of threads that have joined a compaction or are about to.
    helpers: usize,
    next_claim: u64,
}

impl Jobs {
    pub(crate) fn reservations(&self) -> Vec<&Reservation> {
        self.busy.values().collect()
    }

    /// Returns the number of compactions and joined parts in progress.
    pub(crate) fn compactions(&self) -> usize {
        self.busy.len() + self.helpers
    }

    /// Returns the estimated output of the compactions in progress, in bytes.
    pub(crate) fn output_bytes(&self) -> u64 {
        self.busy.values().map(|busy| busy.output_bytes).sum()
    }

    pub(crate) fn claim(&mut self, inner: &Arc<Inner>, busy: Reservation) -> RangeClaim {
        self.next_claim += 1;
        self.busy.insert(self.next_claim, busy);
        RangeClaim {
            inner: inner.clone(),
            claim: self.next_claim,
        }
    }
}

/// The exclusive right to flush, released on drop.
#[derive(Debug)]
struct FlushClaim {
    inner: Arc<Inner>,
}

impl Drop for FlushClaim {
    fn drop(&mut self) {
        self.inner.jobs.lock().flushing = false;
        self.inner.changed.notify_all();
        self.inner.context.changes.note();
    }
}

/// The exclusive right to change a key range in some levels, released on drop.
#[derive(Debug)]
pub(crate) struct RangeClaim {
    inner: Arc<Inner>,
    claim: u64,
}

impl Drop for RangeClaim {
    fn drop(&mut self) {
        self.inner.jobs.lock().busy.remove(&self.claim);
        self.inner.changed.notify_all();
        self.inner.context.changes.note();
    }
}

/// The right to join a compaction that another thread claimed, released on drop.
#[derive(Debug)]
struct HelperSlot {
    inner: Arc<Inner>,
}

impl Drop for HelperSlot {
    fn drop(&mut self) {
        self.inner.jobs.lock().helpers -= 1;
        self.inner.context.changes.note();
    }
}

/// Plans a flush of the oldest immutable memtables, unless a flush is in progress. It takes as many as
/// fill one table, because a nearly full disk may have no room to write or rewrite a larger one.
pub(crate) fn plan_flush(inner: &Arc<Inner>) -> Option<Job> {
    let mut jobs = inner.jobs.lock();
    let state = inner.state();
    if jobs.flushing || state.immutables.is_empty() {
        return None;
    }
    jobs.flushing = true;
    drop(jobs);
    let mut memtables: Vec<Arc<Memtable>> = Vec::new();
    let mut bytes = 0;
    for memtable in state.immutables.iter().rev() {
        bytes += memtable.bytes();
        let is_full = !memtables.is_empty() && bytes > inner.options.table_weight_max();
        if is_full && !planted(Mutant::FlushTakesAll) {
            break;
        }
        memtables.push(Arc::clone(memtable));
    }
    let claim = FlushClaim {
        inner: inner.clone(),
    };
    let work = Work::Flush {
        memtables,
        _claim: claim,
    };
    Some(Job {
        inner: inner.clone(),
        work,
    })
}

/// Plans a part of a running compaction, or else the most urgent new one. Returns `None` at the
/// concurrency limit.
pub(crate) fn plan_compaction(inner: &Arc<Inner>) -> Option<Job> {
    inner.survey.maybe_run(inner);
    let budget = space::compaction_budget(inner);
    // The second call covers a version that was installed during the first.
    for _ in 0..2 {
        compaction::prepare(&inner.state().version, &inner.options);
    }
    let mut jobs = inner.jobs.lock();
    if jobs.compactions() >= inner.options.compactions_max {
        return None;
    }
    // Drop these after the lock, because dropping the last reference to a compaction releases its
    // claim.
    let shared: Vec<Arc<Compaction>> = jobs.shared.iter().filter_map(Weak::upgrade).collect();
    let (compaction, seat) = match join(inner, &mut jobs, &shared) {
        Some((compaction, seat)) => (Some(compaction), Some(seat)),
        None => (claim_compaction(inner, &mut jobs, budget, pick_any), None),
    };
    drop(jobs);
    drop(shared);
    let compaction = compaction?;
    let work = Work::Compaction {
        compaction,
        _seat: seat,
    };
    Some(Job {
        inner: inner.clone(),
        work,
    })
}

/// Joins a compaction that has more unclaimed parts than there are joining threads.
fn join(
    inner: &Arc<Inner>,
    jobs: &mut Jobs,
    shared: &[Arc<Compaction>],
) -> Option<(Arc<Compaction>, HelperSlot)> {
    let mut shared = shared.iter();
    let compaction = shared.find(|shared| shared.parts_left() > jobs.helpers)?;
    jobs.helpers += 1;
    let seat = HelperSlot {
        inner: inner.clone(),
    };
    Some((compaction.clone(), seat))
}

/// Plans a merge of small tables, ignoring the concurrency limit.
pub(crate) fn plan_small_merge(inner: &Arc<Inner>) -> Option<Job> {
    let budget = space::compaction_budget(inner);
    let mut jobs = inner.jobs.lock();
    let compaction = claim_compaction(
        inner,
        &mut jobs,
        budget,
        |inner, version, busy, room, pending_from| {
            Picker::new(version, &inner.options, busy, room.all(), pending_from).small_tables()
        },
    )?;
    drop(jobs);
    let work = Work::Compaction {
        compaction,
        _seat: None,
    };
    Some(Job {
        inner: inner.clone(),
        work,
    })
}

/// Picks the rewrite of an abandoned table, a due compaction, or else one requested by a sweep, by
/// garbage, by a compaction filter pass or by small tables.
fn pick_any(
    inner: &Inner,
    version: &Version,
    busy: &[&Reservation],
    room: Room,
    pending_from: u64,
) -> Option<CompactionTask> {
    let (options, sweep) = (&inner.options, inner.state().sweeps.latest());
    let before = inner.revisit_before.load(Ordering::Relaxed);
    let is_old = |file: &TableFile| file.meta().number < before;
    let tolerance = Tolerance::new(version, options, room.budget);
    let candidates = inner.survey.ledger.with_garbage(tolerance.share_min());
    let sweep = sweep.filter(|it| it.is_pending(version));
    let has_old = version
        .summaries()
        .iter()
        .filter_map(|it| it.oldest)
        .any(|it| it < before);
    let now = inner.context.env.now();
    let round = inner.values.plan_round(options, tolerance, room, now);
    let was_damaged = inner.context.cache.was_damaged();
    let is_abandoned = |file: &TableFile| file.damage.abandoned_gaps().is_some();
    let pick = |room| {
        let picker = Picker::new(version, options, busy, room, pending_from);
        let garbage = || {
            let table = picker.most_garbage(&candidates, tolerance);
            table.or_else(|| (round == Round::Running).then(|| picker.referring_table())?)
        };
        let swept = || {
            let sweep = sweep.as_ref()?;
            picker.matching(&|file| sweep.must_move(file), &|file| {
                sweep.must_rewrite(file)
            })
        };
        was_damaged
            .then(|| picker.matching(&is_abandoned, &is_abandoned))
            .flatten()
            .or_else(|| tolerance.is_urgent().then(garbage)?)
            .or_else(|| picker.due())
            .or_else(swept)
            .or_else(garbage)
            .or_else(|| has_old.then(|| picker.matching(&is_old, &is_old))?)
            .or_else(|| picker.small_neighbours())
    };
    let mut choice = pick(room.usual(options));
    let mut activity = Activity::Compacting;
    if choice.is_none() && busy.is_empty() {
        // Only a table of an earlier release can need more than a step.
        let is_due = pick(u64::MAX).is_some();
        choice = is_due.then(|| pick(room.all())).flatten();
        if !is_due && round == Round::Running {
            inner.values.on_stalled();
        }
        if choice.is_none() {
            activity = if is_due || round == Round::WaitsForSpace {
                Activity::WaitsForSpace
            } else {
                Activity::Idle
            };
        }
    }
    inner.space.set_activity(activity);
    choice
}

/// Picks a compaction with `pick` and claims it.
fn claim_compaction(
    inner: &Arc<Inner>,
    jobs: &mut Jobs,
    budget: u64,
    pick: impl Fn(&Inner, &Version, &[&Reservation], Room, u64) -> Option<CompactionTask>,
) -> Option<Arc<Compaction>> {
    let state = inner.state();
    let version = state.version.clone();
    let pending_from = jobs
        .ingests
        .iter()
        .copied()
        .fold(state.oldest_unflushed_sequence(), u64::min);
    let room = Room {
        budget,
        promised: jobs.output_bytes(),
    };
    let choice = pick(inner, &version, &jobs.reservations(), room, pending_from)?;
    let claim = jobs.claim(inner, choice.reservation());
    let output = inner.space.begin_output(choice.output_bytes());
    let compaction = Arc::new(Compaction::new(choice, version, claim, output));
    jobs.shared.retain(|shared| shared.strong_count() > 0);
    jobs.shared.push(Arc::downgrade(&compaction));
    Some(compaction)
}

/// Plans the removal of unreferenced files.
pub(crate) fn plan_purge(inner: &Arc<Inner>) -> Option<Job> {
    (!inner.context.obsolete_files.is_empty()).then(|| Job {
        inner: inner.clone(),
        work: Work::Purge,
    })
}

impl Job {
    /// Returns the kind of the job.
    pub fn kind(&self) -> JobKind {
        match &self.work {
            Work::Flush { .. } => JobKind::Flush,
            Work::Compaction { compaction, .. } => JobKind::Compaction {
                from: compaction.task.from,
                to: compaction.task.to,
            },
            Work::Purge => JobKind::Purge,
        }
    }

    /// Returns the applied indexes that a flush will make durable, or an empty map for other jobs.
    /// The caller's log must be durable up to them before the job runs.
    pub fn flushes(&self) -> BTreeMap<OriginId, u64> {
        let Work::Flush { memtables, .. } = &self.work else {
            return BTreeMap::new();
        };
        let changes = flush::applied_changes(memtables).into_iter();
        let advances = changes.filter_map(|(origin, change)| match change {
            AppliedChange::Advance(index) => Some((origin, index)),
            AppliedChange::Forget => None,
        });
        advances.collect()
    }

    /// Like [`Job::run`], but calls `pause` periodically with the time to pause, so that the job
    /// writes no faster than necessary (see `compaction_bytes_per_second_min` in the options).
    ///
    /// A pause is at most one second, and zero if there is no limit. No lock is held during a
    /// pause, so a single-threaded caller can use it to run a flush that has become due.
    ///
    /// # Errors
    /// Same as [`Job::run`].
    pub fn run_paced(self, mut pause: impl FnMut(Duration)) -> Result<JobReport, LsmError> {
        self.run_with(&mut pause)
    }

    /// Runs the job, then removes files that no version references.
    ///
    /// # Errors
    /// After a non-fatal error, nothing has changed and the work is due again.
    pub fn run(self) -> Result<JobReport, LsmError> {
        self.run_with(&mut |_| ())
    }

    fn run_with(self, pause: &mut dyn FnMut(Duration)) -> Result<JobReport, LsmError> {
        let inner = self.inner;
        inner.check_not_failed()?;
        if !matches!(self.work, Work::Purge) {
            inner.repair_manifest()?;
        }
        // A compaction's output counts as borrowed until its inputs are removed.
        let mut _output = None;
        let done = match self.work {
            Work::Flush { memtables, _claim } => flush::run(&inner, &memtables, pause),
            Work::Compaction { compaction, _seat } => {
                _output = Some(Arc::clone(&compaction.output));
                let done = compaction.run(&inner, pause);
                if done.as_ref().is_err_and(LsmError::is_disk_full) {
                    let bytes = compaction.task.output_bytes();
                    let available = space::available_bytes(&inner);
                    let now = inner.context.env.now();
                    inner.space.on_no_space(bytes, available, now);
                }
                if done.as_ref().is_err_and(LsmError::is_damage) {
                    for (_, file) in &compaction.task.inputs {
                        file.damage.on_failed_compaction();
                    }
                }
                // Unless other threads are still working on the compaction, this releases its
                // inputs for the purge below.
                drop(compaction);
                done
            }
            Work::Purge => return inner.purge().map(|()| JobReport::default()),
        };
        let report = inner.record_if_fatal(done)?;
        // Files that cannot be removed stay queued, and a purge job will report the error.
        let _ = inner.purge();
        Ok(report)
    }
}
