//! The context that a shard passes to its replicas during a run.

use std::collections::BTreeSet;
use std::time::Duration;

use tinykv_lsm::WriteBatch;
use tinykv_raft::{EntryId, GroupId, PeerId, Ready, ReadyNumber};
use tinykv_wal::{Batch, Record};

use crate::config::ShardConfig;
use crate::effects::{DropReason, DroppedMessage, Effects, RegionChange};
use crate::machine::{Reader, Write};
use crate::outcome::{Outcome, Refusal, WaiterId};
use crate::region::StoreId;
use crate::stall::StallDetector;
use crate::supports::SupportEpochs;

/// One run of the shard: the time, the LSM reader and the effects collected so far.
pub(crate) struct Run<'a, R> {
    pub(crate) now: Duration,
    pub(crate) config: &'a ShardConfig,
    pub(crate) reader: &'a dyn Reader,
    pub(crate) effects: Effects<R>,
    /// The stores known to be alive. The shard moves this set into the run and takes it back
    /// afterwards.
    pub(crate) fresh: BTreeSet<StoreId>,
    /// The stall detector, which the shard also moves into the run and takes back.
    pub(crate) stall: StallDetector,
    /// The support between this store and others, which is moved in the same way.
    pub(crate) supports: SupportEpochs,
    /// The peers to notify when this run's records are durable.
    pub(crate) awaiting: Vec<PersistWaiter>,
    /// A buffer for the work of one Raft core at a time.
    pub(crate) ready: Option<Box<Ready>>,
    /// A buffer for the writes of one command at a time. It is empty between commands.
    pub(crate) writes: Vec<Write>,
}

/// A peer that is waiting for a run's records to become durable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PersistWaiter {
    pub(crate) group: GroupId,
    /// The peer's id, so that a later peer of the group is not notified by mistake.
    pub(crate) peer: PeerId,
    pub(crate) record: AwaitedRecord,
}

/// The record that a peer is waiting for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AwaitedRecord {
    Birth,
    Ready(ReadyNumber),
    Installing(EntryId),
    Tombstone,
}

impl<'a, R> Run<'a, R> {
    pub(crate) fn new(
        now: Duration,
        config: &'a ShardConfig,
        reader: &'a dyn Reader,
    ) -> Run<'a, R> {
        Run {
            now,
            config,
            reader,
            effects: Effects::default(),
            fresh: BTreeSet::new(),
            stall: StallDetector::default(),
            supports: SupportEpochs::default(),
            awaiting: Vec::new(),
            ready: None,
            writes: Vec::new(),
        }
    }

    pub(crate) fn reply(&mut self, waiter: Option<WaiterId>, outcome: Outcome<R>) {
        if let Some(waiter) = waiter {
            self.effects.replies.push((waiter, outcome));
        }
    }

    pub(crate) fn refuse(&mut self, waiter: Option<WaiterId>, refusal: Refusal) {
        self.reply(waiter, Outcome::DefinitelyNot(refusal));
    }

    pub(crate) fn record(&mut self, record: Record) {
        self.effects.wal.push(record);
    }

    pub(crate) fn drop_message(&mut self, group: GroupId, from: PeerId, reason: DropReason) {
        self.effects.dropped.push(DroppedMessage {
            group,
            from,
            reason,
        });
    }

    pub(crate) fn announce(&mut self, change: RegionChange) {
        self.effects.region_changes.push(change);
    }
}

impl<R> Default for Effects<R> {
    fn default() -> Effects<R> {
        Effects {
            lease_revocations: Vec::new(),
            progress: Vec::new(),
            dropped: Vec::new(),
            messages: Vec::new(),
            apply: WriteBatch::new(),
            damaged: Vec::new(),
            region_changes: Vec::new(),
            replies: Vec::new(),
            leases: Vec::new(),
            observed: Vec::new(),
            wal: Batch::default(),
            messages_after_persist: Vec::new(),
            persist: None,
            retained_logs: Vec::new(),
            entry_fetches: Vec::new(),
            value_fetches: Vec::new(),
            prefetches: Vec::new(),
            checks: Vec::new(),
            snapshot_sends: Vec::new(),
            snapshot_installs: Vec::new(),
            snapshot_discards: Vec::new(),
            destroys: Vec::new(),
            flush: false,
            local: Vec::new(),
            watched_stores: None,
            wanted_support: None,
            withdrawals: Vec::new(),
            commits: Vec::new(),
        }
    }
}

/// Returns a `Busy` refusal with the configured retry delay.
pub(crate) fn busy(config: &ShardConfig, reason: crate::outcome::BusyReason) -> Refusal {
    Refusal::Busy {
        reason,
        wait: config.busy_retry_delay,
    }
}
