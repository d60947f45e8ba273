//! Background work on the engine: flushes, compactions, and reporting their progress.
//!
//! Workers wait for the tree to signal possible work ([`tinykv_lsm::Changes`]) instead of polling,
//! so that an idle process uses almost no CPU.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tinykv_engine::{Engine, EngineError, Job, WalOptions};
use tinykv_env::Env;
use tinykv_lsm::{Changes, JobKind};
use tinykv_process::failure::Failure;
use tinykv_process::spawn::Threads;
use tinykv_raft::{GroupId, LogIndex};
use tinykv_replica::{Event, StateMachine};

use super::shards::Shards;
use super::throttle::Throttle;
use crate::pool::Pool;
use crate::storage::fatal_errors::{FatalErrors, is_disk_full};
use crate::storage::flushed::FlushedIndexes;
use crate::storage::leader_priority::ShortageDetector;
use crate::storage::reserve::Reserve;

/// Maximum time that an idle worker waits for a change of the tree before it checks for work
/// anyway. Work that no change signals is scheduled by [`tinykv_lsm::Lsm::work_due_in`].
const POLL_INTERVAL: Duration = Duration::from_mins(1);
/// Minimum timeout of that wait, even if work is due sooner.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Delay after a failed job.
const BACK_OFF: Duration = Duration::from_secs(1);
/// Interval at which flushed indexes and engine pressure are reported while they change.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checks of the free disk space while the tree does not change.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of reports between retries of pool jobs that wait for space.
const REPORTS_PER_JOB_RETRY: u32 = 2;

/// The `nice` increment of worker threads, relative to the process.
const NICENESS: i32 = 10;

/// A one-time signal that the process is shutting down.
#[derive(Default)]
struct ShutdownSignal {
    sent: Mutex<bool>,
    wake: Condvar,
}

impl ShutdownSignal {
    fn send(&self) {
        *self.sent.lock() = true;
        self.wake.notify_all();
    }

    /// Waits up to `patience` for the signal. Returns whether it has been sent.
    fn wait(&self, patience: Duration) -> bool {
        let mut sent = self.sent.lock();
        if !*sent {
            self.wake.wait_for(&mut sent, patience);
        }
        *sent
    }

    fn is_sent(&self) -> bool {
        *self.sent.lock()
    }
}

/// The kinds of jobs that a worker runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WorkerKind {
    /// Only flushes and merges of small tables, so that they never wait behind a long compaction.
    Brief,
    /// The most urgent job of any kind.
    Anything,
}

/// The engine's maintenance threads.
pub(crate) struct Maintenance {
    shutdown: Arc<ShutdownSignal>,
    changes: Changes,
}

/// The state shared by the maintenance threads.
#[derive(Clone)]
pub(crate) struct MaintenanceParts {
    pub(crate) env: Arc<dyn Env>,
    pub(crate) data_dir: PathBuf,
    pub(crate) engine: Engine,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) pool: Pool,
    pub(crate) disk_reserve_bytes: u64,
    pub(crate) log_options: WalOptions,
    pub(crate) fatal_errors: FatalErrors,
}

impl Maintenance {
    /// Starts `workers` job threads, one of which runs only brief jobs, and one reporting thread.
    pub(crate) fn start<S: StateMachine>(
        threads: &Threads,
        workers: usize,
        parts: &MaintenanceParts,
        shards: &Arc<Shards<S>>,
    ) -> Result<Maintenance, Failure> {
        let shutdown = Arc::new(ShutdownSignal::default());
        let changes = parts.engine.lsm().changes();
        for number in 0..workers.max(2) {
            let duty = match number {
                0 => WorkerKind::Brief,
                _ => WorkerKind::Anything,
            };
            let (shutdown, parts) = (Arc::clone(&shutdown), parts.clone());
            threads.spawn(format!("maintenance-{number}"), move || {
                run_worker(&shutdown, &parts, duty)
            })?;
        }
        let (report_shutdown, parts) = (Arc::clone(&shutdown), parts.clone());
        let shards = Arc::clone(shards);
        threads.spawn("maintenance-report", move || {
            let (env, throttle) = (Arc::clone(&parts.env), Arc::clone(&parts.throttle));
            let mut reporter = Reporter::new(parts);
            let mut shortage = ShortageDetector::default();
            while !report_shutdown.wait(REPORT_INTERVAL) {
                let moved = reporter.report();
                shards.post(Event::Flushed(moved));
                let now = env.now();
                if let Some(leader_priority) = shortage.update(throttle.has_space(), now) {
                    shards.post(Event::SetLeaderPriority(leader_priority));
                }
                throttle.set_shortage(shortage.is_short(), shortage.is_lasting(now));
                reporter.wait_for_change();
            }
        })?;
        Ok(Maintenance { shutdown, changes })
    }

    /// Signals the threads to exit after their current job.
    pub(crate) fn stop(&self) {
        self.shutdown.send();
        self.changes.note();
    }
}

fn run_worker(shutdown: &ShutdownSignal, parts: &MaintenanceParts, duty: WorkerKind) {
    // Requests get the CPU first. If that starves maintenance, back-pressure slows the writers.
    // SAFETY: takes only an integer. On Linux it affects this thread alone; on failure the priority
    // is unchanged.
    unsafe { libc::nice(NICENESS) };
    let lsm = parts.engine.lsm();
    let changes = lsm.changes();
    loop {
        let seen = changes.count();
        if shutdown.is_sent() {
            return;
        }
        let job = match duty {
            WorkerKind::Anything => parts.engine.plan(),
            WorkerKind::Brief => parts.engine.plan_brief(),
        };
        let outcome = job.map(|job| run(shutdown, parts, duty, job));
        // A full disk is reported separately.
        let error = outcome.as_ref().and_then(|it| it.as_ref().err());
        let failure = error
            .filter(|it| !is_disk_full(it))
            .map(ToString::to_string);
        parts
            .throttle
            .on_maintenance(matches!(duty, WorkerKind::Brief), failure);
        match outcome {
            None => {
                let due = lsm.work_due_in().unwrap_or(POLL_INTERVAL);
                changes.wait(seen, due.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL));
            }
            Some(Ok(())) => {}
            Some(Err(error)) if parts.fatal_errors.is_fatal(&error) => return,
            Some(Err(error)) if is_disk_full(&error) => {
                if !parts.throttle.disk_is_low() {
                    tracing::warn!("engine maintenance waits for space: {error}");
                }
                parts.throttle.on_no_space();
                shutdown.wait(BACK_OFF);
            }
            Some(Err(error)) => {
                tracing::error!("engine maintenance failed and is tried again: {error}");
                shutdown.wait(BACK_OFF);
            }
        }
    }
}

fn run(
    shutdown: &ShutdownSignal,
    parts: &MaintenanceParts,
    duty: WorkerKind,
    job: Job,
) -> Result<(), EngineError> {
    let kind = job.kind();
    let begun = parts.env.now();
    let report = job.run_paced(|pause| {
        // A merge of small tables is not paced: it is short, and a flush may be waiting for it.
        if !pause.is_zero() && (duty == WorkerKind::Anything || kind == JobKind::Flush) {
            shutdown.wait(pause);
        }
    })?;
    tracing::debug!(
        ?kind,
        bytes_read = report.bytes_read,
        bytes_written = report.bytes_written,
        seconds = parts.env.now().saturating_sub(begun).as_secs_f64(),
        "engine maintenance"
    );
    Ok(())
}

/// A monitor that checks the engine and the disk and reports changes.
struct Reporter {
    parts: MaintenanceParts,
    reserve: Reserve,
    changes: Changes,
    flushed: FlushedIndexes,
    /// The count of [`Throttle::no_space_errors`] at the last check of the disk.
    no_space_errors: u64,
    reports: u32,
    /// Whether there is nothing to report until the tree changes.
    is_quiet: bool,
}

impl Reporter {
    fn new(parts: MaintenanceParts) -> Reporter {
        Reporter {
            changes: parts.engine.lsm().changes(),
            reserve: Reserve::new(
                Arc::clone(&parts.env),
                &parts.data_dir,
                parts.disk_reserve_bytes,
                parts.log_options.clone(),
            ),
            parts,
            flushed: FlushedIndexes::default(),
            no_space_errors: 0,
            reports: 0,
            is_quiet: false,
        }
    }

    /// Updates the throttle and returns the applied indexes that became durable since the last
    /// report.
    fn report(&mut self) -> BTreeMap<GroupId, LogIndex> {
        let news = self.flushed.take_advanced(self.parts.engine.lsm());
        self.check_space();
        let parts = &self.parts;
        let pressure = parts.engine.lsm().pressure();
        let portions = parts.engine.lsm().waiting_portions();
        parts.throttle.set_pressure(pressure, portions);
        if self.reports.is_multiple_of(REPORTS_PER_JOB_RETRY) {
            parts.pool.resume_all();
        }
        self.reports = self.reports.wrapping_add(1);
        // Writes to the active memtable cause no pressure unless another memtable awaits its flush, or the
        // disk is full.
        self.is_quiet = pressure.fraction <= 0.0
            && !parts.throttle.disk_is_low()
            && parts.engine.lsm().statistics().immutable_memtables == 0
            && !parts.pool.has_suspended_jobs();
        news
    }

    fn check_space(&mut self) {
        let parts = &self.parts;
        let errors = parts.throttle.no_space_errors();
        let hit_no_space = std::mem::replace(&mut self.no_space_errors, errors) < errors;
        let disk = self.reserve.check(&parts.engine, hit_no_space);
        parts.throttle.set_disk(disk);
    }

    /// Waits until there may be something to report.
    fn wait_for_change(&self) {
        if let Some(seen) = self.flushed.last_change_count().filter(|_| self.is_quiet) {
            let patience = SPACE_CHECK_INTERVAL - REPORT_INTERVAL;
            self.changes.wait(seen, patience);
        }
    }
}
