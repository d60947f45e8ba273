//! The tree's shared state, and the transitions from one super version to the next.
//!
//! There are three locks. Only `manifest` is held across I/O, because its holder is the single
//! writer of the MANIFEST file. Data reads and writes never take it.
//!
//! * `writer` is held to begin and to end a write, and to replace the active memtable (`write`).
//! * `super_version_lock` is held to replace the super version (a few pointers).
//! * `manifest` is held to make an edit durable and then install it.
//!
//! Lock order: `manifest`, `jobs` or `writer` before `super_version_lock`.

mod commit;
mod write;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tinykv_sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tinykv_env::{DirLock, Env};
use tinykv_mutants::{Mutant, planted};
use tinykv_sync::{ArcSwap, Condvar, Mutex};

use crate::batch::{OriginId, WriteBatch};
use crate::changes::Changes;
use crate::flushed::{FlushCursor, Flushed};
use crate::garbage::Survey;
use crate::job::{self, Job, Jobs};
use crate::key::Sequence;
use crate::memtable::Memtable;
use crate::pace::RateLimiter;
use crate::pressure::{self, Pressure, StallTimer};
use crate::snapshot::{Snapshot, SuperVersion};
use crate::space::{self, SpaceTracker};
use crate::statistics::{self, Counters, Statistics};
use crate::values::ValueFiles;
use crate::version::{FileContext, Manifest};
use crate::{
    Boundaries, Ingest, LsmError, LsmOptions, checkpoint, extent, ingest, open, reclaim, sweep,
};

pub(crate) use write::Writer;

/// A handle to an open tree. Clones are cheap and refer to the same tree. The directory stays
/// locked until the last clone and the last job are dropped.
#[derive(Clone, Debug)]
pub struct Lsm {
    pub(crate) inner: Arc<Inner>,
}

/// State shared by all clones.
pub(crate) struct Inner {
    pub(crate) options: LsmOptions,
    pub(crate) context: Arc<FileContext>,
    pub(crate) state: ArcSwap<SuperVersion>,
    /// Serialises replacements of the super version.
    pub(crate) super_version_lock: Mutex<()>,
    /// The newest sequence number visible to snapshots.
    pub(crate) visible: AtomicU64,
    /// The sequence number before the oldest ingest that is numbered but not installed, or `u64::MAX`.
    /// Later writes may be visible already.
    pub(crate) before_ingests: AtomicU64,
    pub(crate) writer: Mutex<Writer>,
    /// Notified whenever a write ends, or new writes may begin again.
    pub(crate) written: Condvar,
    pub(crate) manifest: Mutex<Manifest>,
    /// The durable applied indexes. A leaf lock.
    pub(crate) flushed: Mutex<Flushed>,
    pub(crate) next_file: AtomicU64,
    /// Tables with lower file numbers are due for another pass through the compaction filter.
    pub(crate) revisit_before: AtomicU64,
    pub(crate) jobs: Mutex<Jobs>,
    /// Notified whenever a claim on background work ends.
    pub(crate) changed: Condvar,
    /// The first fatal error.
    pub(crate) failure: OnceLock<LsmError>,
    pub(crate) counters: Counters,
    pub(crate) stalls: StallTimer,
    pub(crate) rate_limiter: RateLimiter,
    pub(crate) space: SpaceTracker,
    pub(crate) survey: Survey,
    pub(crate) values: ValueFiles,
    pub(crate) boundaries: OnceLock<Box<dyn Boundaries>>,
    /// The directory lock, held for the lifetime of the tree.
    pub(crate) _lock: Box<dyn DirLock>,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lsm")
            .field("dir", &self.context.dir)
            .finish_non_exhaustive()
    }
}

impl Lsm {
    /// Opens or creates the tree in `dir`, and removes any files left by a crash.
    ///
    /// # Errors
    /// Returns `InvalidOptions`, `InUse` or `NewerFormat`. Returns `Corruption` if CURRENT or the
    /// MANIFEST is damaged, or if a table is missing. Damage within a table is detected when the
    /// table is read.
    pub fn open(env: Arc<dyn Env>, dir: &Path, options: LsmOptions) -> Result<Lsm, LsmError> {
        let inner = open::open(env, dir, options)?;
        Ok(Lsm { inner })
    }

    /// Returns the durable applied indexes of the tree in `dir`, or `None` if there is no tree,
    /// without opening or modifying it. The caller must ensure that the directory is not in use.
    ///
    /// # Errors
    /// Returns the errors of [`Lsm::open`] that indicate an unusable directory.
    pub fn look(
        env: &Arc<dyn Env>,
        dir: &Path,
    ) -> Result<Option<BTreeMap<OriginId, u64>>, LsmError> {
        open::inspect(env, dir)
    }

    /// Applies a batch in memory and makes it visible. It is durable once [`Lsm::flushed`] reaches
    /// its applied indexes. This never waits for I/O and never fails for lack of room, so check
    /// [`Lsm::pressure`] before admitting work.
    ///
    /// Several threads may write at the same time, and insert in parallel. Their batches become
    /// visible in the order of their sequence numbers, so a call may wait for an earlier one.
    ///
    /// # Errors
    /// Returns `InvalidInput`, without writing anything, if a key or value is too long or an
    /// applied index decreases. Returns `Final` or `Closed` if the tree has failed or is closed.
    pub fn write(&self, batch: &WriteBatch) -> Result<Sequence, LsmError> {
        self.inner.check_not_failed()?;
        batch.validate()?;
        self.inner.write(batch).map(Sequence)
    }

    /// Returns a snapshot that includes all writes completed before the call.
    pub fn snapshot(&self) -> Snapshot {
        // Load the stamp before the state, which then has all writes up to it. An ingest that is
        // no longer pending is installed, or has numbers above the visible one.
        let visible = self.inner.visible.load(Ordering::Acquire);
        let stamp = visible.min(self.inner.before_ingests.load(Ordering::Acquire));

        // Load the sequence after the state: a newer visible sequence hides none of its entries.
        let state = self.inner.state();
        Snapshot::new(state, stamp, self.inner.visible.load(Ordering::Acquire))
    }

    /// Returns a snapshot of the state that would survive a crash, which excludes the memtables.
    pub fn flushed_snapshot(&self) -> Snapshot {
        let state = self.inner.state();
        let visible = self.inner.visible.load(Ordering::Acquire);
        Snapshot::new(Arc::new(state.without_memtables()), 0, visible)
    }

    /// Returns [`Lsm::flushed_snapshot`] and the origins that have data in it. It waits for a
    /// version edit in progress.
    pub fn flushed_snapshot_and_origins(&self) -> (Snapshot, Vec<OriginId>) {
        let manifest = self.inner.manifest.lock();
        let origins = manifest.state().applied.keys().copied().collect();
        (self.flushed_snapshot(), origins)
    }

    /// Returns the in-memory applied index of an origin, or 0 if the origin is unknown.
    pub fn applied(&self, origin: OriginId) -> u64 {
        self.inner.applied(origin)
    }

    /// Returns the durable applied indexes, which would survive a crash.
    pub fn flushed(&self) -> BTreeMap<OriginId, u64> {
        self.flushed_since(&mut FlushCursor::default())
    }

    /// Returns the durable applied indexes that were set after `cursor`, and advances it.
    pub fn flushed_since(&self, cursor: &mut FlushCursor) -> BTreeMap<OriginId, u64> {
        self.inner.flushed.lock().since(cursor)
    }

    /// Returns the durable applied index of an origin, or 0 if the origin is unknown.
    pub fn flushed_of(&self, origin: OriginId) -> u64 {
        self.inner.flushed.lock().get(origin)
    }

    /// Seals the active memtable for the next planned flush. Returns `false` if it is empty.
    ///
    /// # Errors
    /// Returns `Final` or `Closed` if the tree has failed or is closed.
    pub fn rotate(&self) -> Result<bool, LsmError> {
        self.inner.check_not_failed()?;
        Ok(self.inner.rotate())
    }

    /// Makes all earlier writes durable by sealing the active memtable and flushing on the calling
    /// thread. It waits for any flush that is already claimed, so the caller must not hold a
    /// [`Job`] that it has not run.
    ///
    /// # Errors
    /// Same as [`Job::run`].
    pub fn flush(&self) -> Result<(), LsmError> {
        self.inner.flush()
    }

    /// Claims and returns the most urgent unclaimed background job. Flushes come first because they
    /// free memory, then compactions, then file removal.
    pub fn plan(&self) -> Option<Job> {
        self.plan_brief().or_else(|| {
            self.inner.check_not_failed().ok()?;
            job::plan_compaction(&self.inner).or_else(|| job::plan_purge(&self.inner))
        })
    }

    /// Claims a short job that must not wait behind a long compaction: a due flush if none is
    /// running, or else a merge of small level 0 tables. Neither takes longer than a flush.
    /// Intended for a dedicated thread.
    pub fn plan_brief(&self) -> Option<Job> {
        self.inner.check_not_failed().ok()?;
        reclaim::rotate_if_due(&self.inner);
        sweep::begin_if_due(&self.inner);
        job::plan_flush(&self.inner).or_else(|| job::plan_small_merge(&self.inner))
    }

    /// Runs jobs on the calling thread until none is due.
    ///
    /// # Errors
    /// Returns the error of the first job that fails.
    pub fn settle(&self) -> Result<(), LsmError> {
        while let Some(job) = self.plan() {
            job.run()?;
        }
        Ok(())
    }

    /// Schedules every existing table for another pass through the compaction filter, at the lowest
    /// priority. Only a filter without [deadlines](crate::CompactionFilter::deadline) needs this.
    ///
    /// Call this periodically, as the standalone store does, but note that it rewrites all tables.
    /// The request is not persisted. Does nothing without a filter.
    pub fn revisit(&self) {
        if self.inner.options.compaction_filter.is_some() {
            let next = self.inner.next_file.load(Ordering::Relaxed);
            self.inner.revisit_before.store(next, Ordering::Relaxed);
            self.inner.context.changes.note();
        }
    }

    /// Returns the handle with which workers wait for new work.
    pub fn changes(&self) -> Changes {
        self.inner.context.changes.clone()
    }

    /// Returns the time after which work may become due without a change notification, or `None` if
    /// none will. Such work is a flush that frees deleted space after writes have stopped, a
    /// compaction that is waiting for disk space, or a search for garbage.
    pub fn work_due_in(&self) -> Option<Duration> {
        let due = reclaim::time_until_delete_flush(&self.inner);
        let checked = self.waits_for_space().then_some(space::CHECK_INTERVAL);
        let portion = (self.waiting_portions() > 0).then_some(reclaim::PORTION_CHECK_INTERVAL);
        [due, checked, portion, self.inner.survey.due_in(&self.inner)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns the current back-pressure on writes.
    pub fn pressure(&self) -> Pressure {
        pressure::measure(&self.inner.state.load(), &self.inner.options)
    }

    /// Drops ranges and ingests finished tables in one durable step. Earlier writes to those ranges
    /// also become durable. The caller must not write to the ranges or for the origin during the
    /// call. It is safe to repeat the call after a crash.
    ///
    /// Like [`Lsm::flush`], this may wait for a flush on another thread.
    ///
    /// # Errors
    /// Returns `InvalidInput` if tables overlap or are not from [`SstWriter`](crate::SstWriter),
    /// and `Corruption` if one fails verification. In both cases nothing is changed.
    pub fn ingest(&self, ingest: &Ingest) -> Result<(), LsmError> {
        self.ingest_over(&[], ingest)
    }

    /// Like [`Lsm::ingest`], but also takes disjoint copies of [exported](Snapshot::export) tables.
    /// They are older than `ingest.files`, which may overlap them.
    pub fn ingest_over(&self, copies: &[PathBuf], ingest: &Ingest) -> Result<(), LsmError> {
        self.inner
            .record_if_fatal(ingest::run(&self.inner, copies, ingest))
    }

    /// Copies the tree, including all earlier writes, into a new or empty directory on the same
    /// file system, using hard links. The copy can be opened like any other tree.
    ///
    /// # Errors
    /// Returns `InvalidInput` if the directory is not empty.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), LsmError> {
        self.inner
            .record_if_fatal(checkpoint::run(&self.inner, dir))
    }

    /// Copies one of this tree's snapshots into `dir`. The copy has no applied indexes.
    ///
    /// # Errors
    /// Same as [`Lsm::checkpoint`].
    pub fn checkpoint_at(&self, snapshot: &Snapshot, dir: &Path) -> Result<(), LsmError> {
        checkpoint::write_snapshot(&self.inner, snapshot, dir)
    }

    /// Returns the approximate size of `start..end` in tables, in bytes, excluding memtables. An
    /// empty `end` means no upper bound. May read index blocks. An unreadable table counts in full.
    pub fn approximate_size(&self, start: &[u8], end: &[u8]) -> u64 {
        extent::approximate_size(&self.inner.state().version, start, end)
    }

    /// Returns the approximate number of memtable entries in `start..end` that are live.
    /// An empty `end` means no upper bound. Performs no I/O.
    pub fn approximate_entries_in_memory(&self, start: &[u8], end: &[u8]) -> u64 {
        self.live_in_memory(start, end).entries
    }

    /// Returns a key that splits `start..end` roughly in half by size, including memtables. An
    /// empty `end` means no upper bound. The key is strictly inside the range and has data on both
    /// sides. Returns `None` if no such key is found, as in a range that is empty or holds little
    /// more than a block.
    ///
    /// Reads at most 63 index blocks and a few thousand memtable keys. It reads no data blocks, so
    /// overwritten data still counts.
    pub fn approximate_middle(&self, start: &[u8], end: &[u8]) -> Option<Bytes> {
        extent::approximate_middle(&self.inner.state(), start, end)
    }

    /// Returns a key that splits the tables' data in `start..end` at 30 to 70 %, and divides no table
    /// of the last level.
    pub fn table_start_near_middle(&self, start: &[u8], end: &[u8]) -> Option<Bytes> {
        extent::table_start_near_middle(&self.inner.state().version, start, end)
    }

    /// Verifies every block of every table on disk, and returns one error per damaged table.
    pub fn verify(&self) -> Vec<LsmError> {
        let state = self.inner.state();
        let results = state.version.all_files().map(|file| {
            // Reopen the table, so that its cached metadata cannot hide damage.
            file.open().and_then(|table| table.verify())
        });
        results.filter_map(Result::err).collect()
    }

    /// Makes later flushes and compactions store values of at least `bytes_min` beside the tree, where
    /// other compactions do not copy them.
    pub fn separate_values(&self, bytes_min: usize) {
        self.inner
            .values
            .bytes_min
            .store(bytes_min.max(1), Ordering::Relaxed);
    }

    /// Makes tables of the last level end at these boundaries, so that dropping a range removes
    /// whole files. Only the first call has an effect.
    pub fn align_tables(&self, boundaries: Box<dyn Boundaries>) {
        self.inner.boundaries.get_or_init(|| boundaries);
    }

    /// Sets the size of the block cache in bytes, and evicts the blocks that no longer fit.
    pub fn resize_cache(&self, bytes_max: u64) {
        self.inner.context.cache.resize(bytes_max);
    }

    /// Returns the tree's statistics.
    pub fn statistics(&self) -> Statistics {
        statistics::gather(&self.inner)
    }

    /// Closes the tree, so that every later write and job fails with [`LsmError::Closed`].
    /// Snapshots stay readable.
    pub fn close(&self) {
        // An earlier fatal error takes precedence.
        self.inner.failure.get_or_init(|| LsmError::Closed);
    }

    /// Returns the options that the tree was opened with.
    pub fn options(&self) -> &LsmOptions {
        &self.inner.options
    }
}

impl Inner {
    pub(crate) fn state(&self) -> Arc<SuperVersion> {
        self.state.load_full()
    }

    /// Returns the first fatal error, if there was one.
    pub(crate) fn check_not_failed(&self) -> Result<(), LsmError> {
        self.failure
            .get()
            .map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Records a fatal error for all later callers, and passes `result` through.
    pub(crate) fn record_if_fatal<T>(&self, result: Result<T, LsmError>) -> Result<T, LsmError> {
        if let Err(error) = &result
            && error.is_final()
        {
            self.failure.get_or_init(|| error.clone());
        }
        result
    }

    pub(crate) fn new_file_number(&self) -> u64 {
        self.next_file.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn sync_dir(&self) -> Result<(), LsmError> {
        if planted(Mutant::TreeDirectoryUnsynced) {
            return Ok(());
        }
        let synced = self.context.env.sync_dir(&self.context.dir);
        self.record_if_fatal(synced.map_err(LsmError::from_sync))
    }

    /// Replaces the active memtable with an empty one. The caller must hold the write lock, and no
    /// write may be in progress.
    fn replace_active(&self) {
        let _structure = self.super_version_lock.lock();
        let old = self.state();
        let immutables = std::iter::once(&old.active).chain(&old.immutables);
        self.state.store(Arc::new(SuperVersion {
            active: Arc::new(Memtable::new(self.options.memtable_bytes_max)),
            immutables: immutables.cloned().collect(),
            version: old.version.clone(),
            floor: old.floor,
            sweeps: Arc::clone(&old.sweeps),
            dropped: Arc::clone(&old.dropped),
        }));
        self.update_stall_timer();
        self.context.changes.note();
    }

    /// Updates the stall timer. Called whenever pressure may have reached or left its maximum.
    fn update_stall_timer(&self) {
        let pressure = pressure::measure(&self.state(), &self.options);
        self.stalls.record(&pressure, self.context.env.now());
    }

    pub(crate) fn flush(self: &Arc<Inner>) -> Result<(), LsmError> {
        self.check_not_failed()?;
        self.rotate();
        let Some(newest) = self.state().immutables.first().cloned() else {
            return Ok(());
        };
        loop {
            self.check_not_failed()?;
            let waits = |inner: &Inner| {
                let state = inner.state();
                state.immutables.iter().any(|m| Arc::ptr_eq(m, &newest))
            };
            if !waits(self) {
                return Ok(());
            }
            if let Some(job) = job::plan_flush(self) {
                job.run()?;
                continue;
            }
            let mut jobs = self.jobs.lock();
            while jobs.flushing {
                self.changed.wait(&mut jobs);
            }
        }
    }
}
