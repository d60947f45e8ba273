//! The thread that owns the log's writer. It does one write and one sync for all shards.
//!
//! Messages that promise durability are sent right after their sync, and only then are the shards
//! notified. If the sync was for many shards, each sends its own. A failed sync terminates the process (D4). A full log, disk or quota,
//! or a lack of descriptors, blocks all writes until it is resolved. That loses no data, because
//! the blocked writes have not been acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tinykv_engine::{Engine, EngineError, ErrorKind, Maintenance};
use tinykv_env::Env;
use tinykv_raft::{EntryId, GroupId};
use tinykv_replica::{InstallRecord, PeerMessage, PersistToken, SnapshotHandle};
use tinykv_wal::{Batch, BatchEncoding, Record, Wal, WalError};

use super::throttle::Throttle;
use super::wal_queue::{MANY_SHARDS, WalQueue, WalWork};
use crate::metrics::NodeMetrics;
use crate::pool::Pool;
use crate::storage::fatal_errors::FatalErrors;
use crate::storage::spare_segment::SpareSegment;
use crate::transport::Transport;
use crate::transport::snapshot::SnapshotFiles;

/// Interval between rounds of log maintenance.
const MAINTAIN_INTERVAL: Duration = Duration::from_millis(100);
/// The maintenance interval of an idle log. Any new work begins with a pushed record, which wakes
/// the thread.
const MAINTAIN_INTERVAL_IDLE: Duration = Duration::from_secs(1);
/// Number of consecutive maintenance rounds without work after which the log counts as idle.
const IDLE_ROUNDS: u32 = 3;
/// Interval between retries of a write that failed for lack of space.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The state of the log thread.
pub(crate) struct WalThread {
    pub(crate) wal: Wal,
    pub(crate) queue: Arc<WalQueue>,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) transport: Transport,
    pub(crate) engine: Engine,
    pub(crate) env: Arc<dyn Env>,
    pub(crate) files: SnapshotFiles,
    pub(crate) pool: Pool,
    pub(crate) spare: SpareSegment,
    pub(crate) fatal_errors: FatalErrors,
    pub(crate) metrics: NodeMetrics,
    /// The reason the last maintenance round postponed some work, if it did.
    pub(crate) postponed: Option<String>,
    /// The callback that notifies the shards.
    pub(crate) notify: Box<dyn Fn(Notice) + Send>,
}

/// A notification from the log thread to the shards.
pub(crate) enum Notice {
    /// All writes that the shard with this number pushed up to the token are durable.
    Persisted(usize, PersistToken),
    /// The shard with this number must send these messages, whose records are durable.
    Send(usize, Vec<PeerMessage>),
    /// These groups' logs were truncated to limit the size of the shared log.
    Cut(Vec<(GroupId, EntryId)>),
}

/// A marker that the thread must exit. Either the failure has been reported, or the process is
/// stopping anyway.
struct Stopped;

/// Whether a maintenance round found work to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MaintenanceOutcome {
    Nothing,
    Work,
}

impl WalThread {
    /// Runs until the queue is closed and empty.
    pub(crate) fn run(mut self) {
        // Recovery has synced the log, and its entries may now be acknowledged.
        self.wal.record_watermark();
        let mut maintained = self.env.now();
        let (mut idle_rounds, mut merged) = (0, MergedWrite::default());
        loop {
            let due = maintained
                + if idle_rounds < IDLE_ROUNDS {
                    MAINTAIN_INTERVAL
                } else {
                    MAINTAIN_INTERVAL_IDLE
                };
            let taken = self.queue.take(due.saturating_sub(self.env.now()));
            let idle = taken.works.is_empty();
            if !idle {
                idle_rounds = 0;
                if self.write(taken.works, &mut merged).is_err() {
                    return;
                }
            }
            if self.env.now() >= due {
                maintained = self.env.now();
                match self.maintain() {
                    Ok(MaintenanceOutcome::Nothing) => idle_rounds = idle_rounds.saturating_add(1),
                    Ok(MaintenanceOutcome::Work) => idle_rounds = 0,
                    Err(Stopped) => return,
                }
            }
            if taken.closed && idle {
                return;
            }
        }
    }

    /// Writes and syncs `works`. `merged` is an empty buffer, and is left empty.
    fn write(&mut self, works: Vec<WalWork>, merged: &mut MergedWrite) -> Result<(), Stopped> {
        for work in works {
            merged.add(work);
        }
        if !merged.batch.is_empty() {
            let begun = self.env.now();
            self.metrics.latencies.on_sync_begun(begun);
            self.append(merged)?;
            self.sync()?;
            // The watermark precedes the acknowledgements, so that their loss is detected (D5).
            self.wal.record_watermark();
            let taken = self.env.now().saturating_sub(begun);
            self.metrics.latencies.on_sync_ended(taken);
            self.metrics.log_sync_seconds.observe(taken.as_secs_f64());
            self.metrics
                .log_batch_bytes
                .observe(merged.batch.size() as f64);
            self.discard(installed_snapshots(&merged.batch));
        }

        // Each shard has a lane to each store, and each lane needs a system call.
        if merged.tokens.len() >= MANY_SHARDS {
            for (shard, messages) in merged.messages.drain(..) {
                (self.notify)(Notice::Send(shard, messages));
            }
        } else {
            self.transport
                .send(merged.messages.drain(..).flat_map(|it| it.1));
        }
        while let Some((shard, token)) = merged.tokens.pop_first() {
            (self.notify)(Notice::Persisted(shard, token));
        }
        merged.encodings.clear();
        merged.batch.records.clear();
        Ok(())
    }

    /// Appends the batch, waiting as long as there is no space.
    fn append(&mut self, merged: &mut MergedWrite) -> Result<(), Stopped> {
        let mut stuck = false;
        let outcome = loop {
            let Err(error) = self.wal.append_encoded(&merged.batch, &merged.encodings) else {
                break Ok(());
            };
            let may_wait = self.on_failure(&error, &mut stuck);
            if let Err(stopped) = may_wait.and_then(|()| self.make_room(merged)) {
                break Err(stopped);
            }
        };
        if stuck {
            self.on_unblocked();
        }
        outcome
    }

    /// Syncs the log. While there is no space, the log keeps the appended records and the sync is
    /// retried.
    fn sync(&mut self) -> Result<(), Stopped> {
        let mut stuck = false;
        while let Err(error) = self.wal.sync() {
            self.on_failure(&error, &mut stuck)?;
            if self.queue.wait_closed(RETRY_INTERVAL) {
                tracing::warn!("the process ends while its log waits for space");
                return Err(Stopped);
            }
        }
        if stuck {
            self.on_unblocked();
        }
        Ok(())
    }

    /// Returns `Ok` if the error is transient, so that the caller should retry. `stuck` tracks
    /// whether the log is already waiting.
    fn on_failure(&self, error: &WalError, stuck: &mut bool) -> Result<(), Stopped> {
        if !error.is_passing() {
            return Err(self.stop(error));
        }
        if !*stuck {
            *stuck = true;
            self.on_blocked(error);
        }
        if matches!(error, WalError::DiskFull(_)) {
            self.throttle.on_no_space();
        }
        Ok(())
    }

    fn on_blocked(&self, error: &WalError) {
        tracing::warn!("log writes are blocked: {error}");
        self.throttle.set_log_is_stuck(true);
    }

    fn on_unblocked(&self) {
        self.throttle.set_log_is_stuck(false);
        tracing::info!("log writes have resumed");
    }

    /// Frees log space by writing queued truncation records out of order. Flushes let the shards
    /// truncate their logs, but those records are queued behind the write that needs the space.
    fn make_room(&mut self, merged: &mut MergedWrite) -> Result<(), Stopped> {
        self.maintain()?;
        let taken = self.queue.take(RETRY_INTERVAL);
        if taken.closed && taken.works.is_empty() {
            tracing::warn!("the process ends while its log waits for space");
            return Err(Stopped);
        }
        let mut cuts = Batch::default();
        for mut work in taken.works {
            cuts.extend(work.write.batch.take_cuts());
            merged.add(work);
        }
        // The records no longer match their encodings.
        merged.encodings.clear();
        if !cuts.is_empty() {
            match self.wal.append(&cuts) {
                Ok(_) => {}
                Err(error) if error.is_passing() => merged.put_first(cuts),
                Err(error) => return Err(self.stop(&error)),
            }
        }
        Ok(())
    }

    /// Recycles unneeded segments, and triggers an engine flush if the log is too long.
    fn maintain(&mut self) -> Result<MaintenanceOutcome, Stopped> {
        // If space is low, the log fills its segment itself. Otherwise two files could each get
        // half of the remaining space.
        if self.spare.maybe_finish_fill(&mut self.wal).is_ok() && self.throttle.has_space() {
            self.spare.maybe_start_fill(&mut self.wal, &self.pool);
        }
        self.wal.set_short_of_space(self.throttle.disk().is_short);
        let maintained = self.engine.maintain(&mut self.wal);
        self.maybe_spill();
        match maintained {
            Ok(maintenance) => {
                let found = if maintenance == Maintenance::default() {
                    MaintenanceOutcome::Nothing
                } else {
                    MaintenanceOutcome::Work
                };
                if maintenance.low_on_space {
                    self.throttle.on_no_space();
                }
                if !maintenance.truncated.is_empty() {
                    (self.notify)(Notice::Cut(maintenance.truncated));
                }
                if maintenance.postponed != self.postponed {
                    if let Some(reason) = &maintenance.postponed {
                        tracing::warn!("log maintenance is postponed: {reason}");
                    }
                    self.postponed = maintenance.postponed;
                }
                for group in maintenance.unreadable {
                    tracing::error!(%group, "the log of a replica cannot be read");
                }
                Ok(found)
            }
            Err(error) if error.kind() == ErrorKind::Retry => Ok(MaintenanceOutcome::Work),
            Err(error) => {
                self.fatal_errors.stop(&error);
                Err(Stopped)
            }
        }
    }

    /// Has the pool copy the entries that peers lack. A full disk has no room for such copies.
    fn maybe_spill(&self) {
        if self.throttle.disk_is_low() {
            self.engine.spill().clear();
        }
        if self.engine.spill().claim() {
            let engine = self.engine.clone();
            self.pool.push(Box::new(move || {
                engine.spill().run(|group| engine.flushed(group))
            }));
        }
    }

    fn discard(&self, installed: Vec<SnapshotHandle>) {
        for handle in installed {
            let files = self.files.clone();
            self.pool.push(Box::new(move || {
                if let Err(error) = files.discard(handle) {
                    tracing::warn!("cannot remove an installed snapshot: {error}");
                }
            }));
        }
    }

    fn stop(&self, error: &WalError) -> Stopped {
        self.fatal_errors.stop(&EngineError::from(error.clone()));
        Stopped
    }
}

/// The combined work of all shards.
#[derive(Default)]
struct MergedWrite {
    batch: Batch,
    /// The encodings of all parts of `batch`, or none.
    encodings: Vec<BatchEncoding>,
    /// The messages that wait for the batch, with the shards that made them.
    messages: Vec<(usize, Vec<PeerMessage>)>,
    /// The newest token of each shard, which also covers all earlier ones.
    tokens: BTreeMap<usize, PersistToken>,
}

impl MergedWrite {
    fn add(&mut self, work: WalWork) {
        let (shard, write) = (work.shard, work.write);
        self.batch.extend(write.batch);
        self.encodings.extend(work.encoding);
        if !write.messages.is_empty() {
            self.messages.push((shard, write.messages));
        }
        let before = self.tokens.insert(shard, write.token);
        assert!(
            before.is_none_or(|before| before < write.token),
            "shard {shard} pushed {:?} behind {before:?}",
            write.token
        );
    }

    fn put_first(&mut self, mut first: Batch) {
        first.extend(std::mem::take(&mut self.batch));
        self.batch = first;
    }
}

/// Returns the snapshots whose files can be removed once the batch is durable.
fn installed_snapshots(batch: &Batch) -> Vec<SnapshotHandle> {
    let payloads = batch.records.iter().filter_map(|record| match record {
        Record::Installed { payload, .. } => Some(payload),
        _ => None,
    });
    payloads
        .filter_map(|payload| InstallRecord::decode(payload).ok())
        .map(|record| record.handle)
        .collect()
}
