//! Disk space accounting for compactions. A compaction starts only if its estimated output fits.
//!
//! A compaction frees its inputs only after writing all of its output. On a full disk it would fail
//! repeatedly, and take the remaining space from flushes and the log. The free space that the file
//! system reports is only an upper bound, because a quota may be reached first. After a compaction
//! runs out of space, only smaller ones start until files are removed or a backoff expires.
//!
//! Every kind of work has a *step* that writes at most two tables (L12). Larger compactions leave the
//! last space alone, so that the caller's reserve is not mistaken for used up while they run.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tinykv_sync::Mutex;

use crate::snapshot::SuperVersion;
use crate::tree::Inner;
use crate::version::Version;
use crate::{Lsm, LsmOptions, reclaim};

/// Space equal to `1 / SLACK_DIVISOR` of a table is kept for the log, the MANIFEST and errors of estimates.
const SLACK_DIVISOR: u64 = 4;
/// A disk counts as nearly full when this many full-size tables do not fit.
const LOW_SPACE_TABLES: u64 = 4;
/// The number of full-size tables that the largest step writes.
const STEP_TABLES: u64 = 2;
/// Initial backoff for compactions at least as large as one that ran out of space.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
/// Maximum backoff after repeatedly running out of space.
const BACKOFF_MAX: Duration = Duration::from_mins(5);

/// Interval between checks of free space while compactions are waiting for it.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The state of compactions that lack disk space.
#[derive(Debug, Default)]
pub(crate) struct SpaceTracker {
    backoff: Mutex<Option<NoSpaceBackoff>>,
    activity: Mutex<Activity>,
    /// The sum of all [`Output`]s.
    output_bytes: Arc<AtomicU64>,
}

/// The bytes that a compaction has written. They count as borrowed until this is dropped.
#[derive(Debug)]
pub(crate) struct Output {
    total: Arc<AtomicU64>,
    bytes: AtomicU64,
    /// The estimate of the whole output. The caller counts bytes before their compression.
    bytes_max: u64,
}

impl Output {
    pub(crate) fn add(&self, bytes: u64) {
        if self.bytes.load(Ordering::Relaxed) < self.bytes_max {
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
            self.total.fetch_add(bytes, Ordering::Relaxed);
        }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.total
            .fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
    }
}

/// The result of the latest search for a compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Activity {
    /// A compaction was chosen, or others were running.
    Compacting,
    /// None is due.
    #[default]
    Idle,
    /// One is due, but not even a step of it fits.
    WaitsForSpace,
}

/// The space for new compactions, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    /// See [`compaction_budget`].
    pub(crate) budget: u64,
    /// The estimated output of the compactions in progress.
    pub(crate) promised: u64,
}

impl Room {
    /// Returns the most that a new compaction can write.
    pub(crate) fn all(self) -> u64 {
        self.budget.saturating_sub(self.promised)
    }

    /// Returns the most that a new compaction should write: one step, or what keeps the disk from
    /// being nearly full.
    pub(crate) fn usual(self, options: &LsmOptions) -> u64 {
        let step = options.table_weight_max().saturating_mul(STEP_TABLES);
        let ample = self.budget.saturating_sub(low_bytes(options));
        let usual = ample.max(step.min(self.budget));
        usual.saturating_sub(self.promised)
    }
}

/// A compaction that ran out of space.
#[derive(Clone, Copy, Debug)]
struct NoSpaceBackoff {
    /// Its estimated output size, in bytes.
    bytes: u64,
    /// The free space that the file system reported, in bytes.
    available: u64,
    /// The backoff for compactions of at least this size.
    wait: Duration,
    until: Duration,
}

impl SpaceTracker {
    /// Records that a compaction of `bytes` ran out of space although the file system reported
    /// `available` bytes free.
    pub(crate) fn on_no_space(&self, bytes: u64, available: u64, now: Duration) {
        let mut refused = self.backoff.lock();
        let wait = refused.map_or(BACKOFF_MIN, |before| (before.wait * 2).min(BACKOFF_MAX));
        *refused = Some(NoSpaceBackoff {
            bytes,
            available,
            wait,
            until: now + wait,
        });
    }

    /// Ends the backoff, because files were removed.
    pub(crate) fn on_freed(&self) {
        *self.backoff.lock() = None;
    }

    /// Begins to count the output of a compaction, which is estimated at `bytes_max`.
    pub(crate) fn begin_output(&self, bytes_max: u64) -> Arc<Output> {
        Arc::new(Output {
            total: Arc::clone(&self.output_bytes),
            bytes: AtomicU64::new(0),
            bytes_max,
        })
    }

    pub(crate) fn set_activity(&self, activity: Activity) {
        *self.activity.lock() = activity;
    }

    pub(crate) fn activity(&self) -> Activity {
        *self.activity.lock()
    }

    fn bytes_max(&self, available: u64, now: Duration) -> u64 {
        let still_holds = |refused: &NoSpaceBackoff| {
            now < refused.until && available <= refused.available.saturating_add(refused.bytes)
        };
        let refused = self.backoff.lock().filter(still_holds);
        refused.map_or(u64::MAX, |refused| refused.bytes.saturating_sub(1))
    }
}

impl Lsm {
    /// Returns the free disk space that remains after all memtables are flushed.
    pub fn spare_bytes(&self) -> u64 {
        spare_bytes(&self.inner, available_bytes(&self.inner))
    }

    /// Returns the space that running compactions have taken, and will return when they remove their inputs.
    pub fn borrowed_bytes(&self) -> u64 {
        self.inner.space.output_bytes.load(Ordering::Relaxed)
    }

    /// Returns the [spare space](Lsm::spare_bytes) with which the tree can always compact, and free the
    /// space of deleted data. A caller that must be able to delete stops adding data above it.
    pub fn step_bytes(&self) -> u64 {
        step_bytes(&self.inner.state().version, &self.inner.options)
    }

    /// Returns the size of the largest table, with the large values to which it refers. Visits every table.
    pub fn largest_table_bytes(&self) -> u64 {
        let state = self.inner.state();
        let weights = state.version.files().map(|(_, file)| file.weight());
        weights.max().unwrap_or(0)
    }

    /// Returns whether the [spare space](Lsm::spare_bytes) suffices to rewrite any one table.
    pub fn has_room_for_rewrite(&self) -> bool {
        // The first bound needs no visit of the tables, but may be several times the largest of them.
        let spare = self.spare_bytes();
        spare >= self.step_bytes() / STEP_TABLES || spare >= self.largest_table_bytes()
    }

    /// Returns the number of portions of writes that wait in memory because the disk has no room for a
    /// step. Unless it is 0, further deletes would take the space that is needed to remove the data of
    /// earlier ones. Background jobs return it to 0, as long as they have room for a flush.
    pub fn waiting_portions(&self) -> u64 {
        reclaim::waiting_portions(&self.inner)
    }

    /// Returns whether due compactions are waiting for disk space.
    pub fn waits_for_space(&self) -> bool {
        self.inner.space.activity() == Activity::WaitsForSpace
    }
}

/// Returns the free space that the file system reports, or `u64::MAX` if the query fails.
pub(crate) fn available_bytes(inner: &Inner) -> u64 {
    let context = &inner.context;
    let available = context.env.available_space(&context.dir);
    available.unwrap_or(u64::MAX)
}

/// Returns the room below which a disk counts as nearly full.
pub(crate) fn low_bytes(options: &LsmOptions) -> u64 {
    options.table_weight_max().saturating_mul(LOW_SPACE_TABLES)
}

/// Returns the room that the largest step needs. No step writes more than the tree holds.
pub(crate) fn step_bytes(version: &Version, options: &LsmOptions) -> u64 {
    let step = options.table_weight_max().saturating_mul(STEP_TABLES);
    step.min(version.bytes())
}

/// Returns whether the disk will not be nearly full even when the compactions in progress have written
/// all their output.
pub(crate) fn is_ample(inner: &Inner) -> bool {
    let promised = inner.jobs.lock().output_bytes();
    compaction_budget(inner).saturating_sub(promised) >= low_bytes(&inner.options)
}

/// Returns the bytes that a compaction may write, without subtracting the compactions in progress.
pub(crate) fn compaction_budget(inner: &Inner) -> u64 {
    let available = available_bytes(inner);
    spare_bytes(inner, available).min(inner.space.bytes_max(available, inner.context.env.now()))
}

/// Returns the part of the `available` space that flushes, the log and the MANIFEST do not need.
pub(crate) fn spare_bytes(inner: &Inner, available: u64) -> u64 {
    let (state, options) = (inner.state(), &inner.options);
    let largest = step_bytes(&state.version, options) / STEP_TABLES;
    let slack = largest.max(options.memtable_bytes_max) / SLACK_DIVISOR;
    available.saturating_sub(unflushed_bytes(&state) + slack)
}

/// Returns the space to reserve for flushes, which take priority over compactions.
fn unflushed_bytes(state: &SuperVersion) -> u64 {
    state.memtables().map(|memtable| memtable.bytes()).sum()
}
