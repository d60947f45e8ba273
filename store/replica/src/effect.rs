//! The order in which the effects of a run are carried out. It is the same for the threads of a
//! process, the simulator and tests, because all of them go through [`Effects::carry_out`].

use bytes::Bytes;
use tinykv_lsm::WriteBatch;
use tinykv_raft::{GroupId, PeerId};

use crate::effects::{
    Check, Destroy, Dropped, Effects, EntryFetch, LeaseCell, LogWrite, Observed, RegionChange,
    SnapshotHandle, SnapshotInstall, SnapshotSend, ValueFetch,
};
use crate::event::{LocalMessage, PeerMessage};
use crate::machine::ReadError;
use crate::outcome::{Outcome, WaiterId};
use crate::region::StoreId;

/// One thing to do. The fields of [`Effects`] say more of each.
#[derive(Debug)]
pub enum Effect<R> {
    /// Empty the group's lease cell.
    VoidLease(GroupId),
    /// From now on events of this group are for this shard.
    Route(GroupId),
    /// Count a message that was not processed.
    CountDropped(Dropped),
    /// Send now.
    Send(Vec<PeerMessage>),
    /// Write to the LSM, visible when this returns.
    Write(WriteBatch),
    /// Report a damaged replica.
    ReportDamage(GroupId, PeerId, ReadError),
    /// Publish a region, its leader or its end.
    Publish(RegionChange),
    /// Answer a waiter.
    Reply(WaiterId, Outcome<R>),
    /// Fill or extend the group's lease cell.
    GrantLease(LeaseCell),
    /// Tell observers what a command did.
    Observe(Observed),
    /// Give records and promises to the log, behind those of earlier runs.
    Persist(LogWrite),
    /// Read entries from the log.
    FetchEntries(EntryFetch),
    /// Read values from the LSM as it is now.
    FetchValues(ValueFetch),
    /// Read engine keys into the cache.
    Prefetch(Vec<Bytes>),
    /// Compute a checksum over the LSM as it is now.
    Check(Check),
    /// Stream the LSM as it is now to another store.
    SendSnapshot(Box<SnapshotSend>),
    /// Ingest a received snapshot.
    Install(SnapshotInstall),
    /// Remove the files of a received snapshot.
    Discard(SnapshotHandle),
    /// Drop the data of a removed peer.
    Destroy(Destroy),
    /// Begin a flush.
    Flush,
    /// Post to the shard of the group it is for.
    Post(LocalMessage),
    /// Watch these stores, and no others.
    Watch(Vec<StoreId>),
}

impl<R> Effects<R> {
    /// Hands over everything that is to be done, in the order that safety demands. The next run begins
    /// when all is done. An error means that the process must not go on: nothing that comes later may
    /// happen.
    pub fn carry_out<E>(
        mut self,
        mut shell: impl FnMut(Effect<R>) -> Result<(), E>,
    ) -> Result<(), E> {
        let shell = &mut shell;
        let mut persist = self.log_write();
        let is_plain = |change: &RegionChange| matches!(change, RegionChange::Machine(_));
        let is_ordinary = self.damaged.is_empty() && self.region_changes.iter().all(is_plain);
        let appends = persist.take_if(|write| is_ordinary && only_appends(write));
        let regions = self.region_changes.iter().filter_map(RegionChange::region);

        // No read is served in a lease once anything leaves that may end it (C2).
        each(self.lease_voids, Effect::VoidLease, shell)?;
        // A store that hears of a child may write to it at once.
        each(regions, |region| Effect::Route(region.id), shell)?;
        each(self.dropped, Effect::CountDropped, shell)?;
        if !self.messages.is_empty() {
            shell(Effect::Send(self.messages))?;
        }
        // New entries say nothing about what is applied, so they are synced while earlier ones are.
        each(appends, Effect::Persist, shell)?;
        if !self.apply.is_empty() {
            shell(Effect::Write(self.apply))?;
        }
        // A client that is answered finds its write, and the region as the write left it. A damaged replica
        // may be destroyed in the same run.
        for (group, peer, error) in self.damaged {
            shell(Effect::ReportDamage(group, peer, error))?;
        }
        each(self.region_changes, Effect::Publish, shell)?;
        for (waiter, outcome) in self.replies {
            shell(Effect::Reply(waiter, outcome))?;
        }
        // A lease is one of the region as published.
        each(self.leases, Effect::GrantLease, shell)?;
        each(self.observed, Effect::Observe, shell)?;
        each(persist, Effect::Persist, shell)?;
        // Whatever reads the LSM reads it as this run left it.
        each(self.entry_fetches, Effect::FetchEntries, shell)?;
        each(self.value_fetches, Effect::FetchValues, shell)?;
        if !self.prefetches.is_empty() {
            shell(Effect::Prefetch(self.prefetches))?;
        }
        each(self.checks, Effect::Check, shell)?;
        let sends = self.snapshot_sends.into_iter().map(Box::new);
        each(sends, Effect::SendSnapshot, shell)?;
        each(self.snapshot_installs, Effect::Install, shell)?;
        each(self.snapshot_discards, Effect::Discard, shell)?;
        each(self.destroys, Effect::Destroy, shell)?;
        if self.flush {
            shell(Effect::Flush)?;
        }
        each(self.local, Effect::Post, shell)?;
        each(self.watched_stores, Effect::Watch, shell)
    }

    fn log_write(&mut self) -> Option<LogWrite> {
        let batch = std::mem::take(&mut self.wal);
        let messages = std::mem::take(&mut self.messages_after_persist);
        let is_empty = batch.is_empty() && messages.is_empty();
        assert!(
            is_empty || self.persist.is_some(),
            "records or promises without a token"
        );
        let write = |token| LogWrite {
            token,
            batch,
            messages,
        };
        self.persist.map(write)
    }
}

fn only_appends(write: &LogWrite) -> bool {
    use tinykv_wal::Record::{Entries, HardState};
    let mut records = write.batch.records.iter();
    records.all(|record| matches!(record, Entries { .. } | HardState { .. }))
}

fn each<T, R, E>(
    effects: impl IntoIterator<Item = T>,
    effect: impl Fn(T) -> Effect<R>,
    shell: &mut impl FnMut(Effect<R>) -> Result<(), E>,
) -> Result<(), E> {
    effects.into_iter().map(effect).try_for_each(shell)
}
