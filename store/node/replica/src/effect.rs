//! The order in which a run's effects are executed. Production threads, the simulator and tests all
//! use the same order, because they all call [`Effects::execute`].

use std::mem::take;
use std::vec::Drain;

use bytes::Bytes;
use tinykv_lsm::WriteBatch;
use tinykv_raft::{EntryId, GroupId, LogIndex, PeerId, SupportEpoch};
use tinykv_wal::Batch;

use crate::confirmed_reads::ReplicaProgress;
use crate::effects::{
    ChecksumRequest, DestroyRequest, DroppedMessage, Effects, EntryFetch, LeaseCell, LogWrite,
    ObservedEntry, RegionChange, SnapshotHandle, SnapshotInstall, SnapshotSend, ValueFetch,
};
use crate::event::{LocalMessage, PeerMessage};
use crate::machine::ReadError;
use crate::outcome::{Outcome, WaiterId};
use crate::region::StoreId;

/// One action for the shell to execute. The fields of [`Effects`] describe each kind in detail.
#[derive(Debug)]
pub enum Effect<'a, R> {
    /// Clear the group's lease cell.
    RevokeLease(GroupId),
    /// Pass the progress to [`crate::ReadState::on_commit`].
    PublishCommit(ReplicaProgress),
    /// Pass the progress to [`crate::ReadState::on_applied`].
    PublishApplied(ReplicaProgress),
    /// Route this group's events to this shard.
    Route(GroupId),
    /// Count a message that was not processed.
    CountDropped(DroppedMessage),
    /// Send these messages immediately.
    Send(Drain<'a, PeerMessage>),
    /// Write the batch to the LSM. It must be visible when the shell returns.
    Write(&'a WriteBatch),
    /// Report a damaged replica.
    ReportDamage(GroupId, PeerId, ReadError),
    /// Publish a change of a region, a change of its leader, or its removal.
    Publish(RegionChange),
    /// Answer a waiter.
    Reply(WaiterId, Outcome<R>),
    /// Fill or extend the group's lease cell.
    GrantLease(LeaseCell),
    /// Report a command's changes to observers.
    Observe(ObservedEntry),
    /// Pass records, and the messages that depend on them, to the log after those of earlier runs.
    Persist(LogWrite),
    /// Pass the group and the index to [`tinykv_wal::Spill::retain`].
    RetainLog(GroupId, Option<LogIndex>),
    /// Read entries from the log.
    FetchEntries(EntryFetch),
    /// Read values from the current state of the LSM.
    FetchValues(ValueFetch),
    /// Read engine keys into the cache.
    Prefetch(Vec<Bytes>),
    /// Compute a checksum over the current state of the LSM.
    Check(ChecksumRequest),
    /// Stream a snapshot of the current state of the LSM to another store.
    SendSnapshot(Box<SnapshotSend>),
    /// Ingest a received snapshot.
    Install(SnapshotInstall),
    /// Remove the files of a received snapshot.
    Discard(SnapshotHandle),
    /// Drop the data of a removed peer.
    Destroy(DestroyRequest),
    /// Begin a flush.
    Flush,
    /// Post the message to the shard of its destination group.
    Post(LocalMessage),
    /// Replace the set of watched stores.
    Watch(Vec<StoreId>),
    /// Replace the set of stores whose support this shard wants.
    WantSupport(Vec<StoreId>),
    /// End an epoch of this store's support.
    Withdraw(SupportEpoch),
    /// List these committed entries in the next heartbeat to each store.
    ListCommits(Drain<'a, (StoreId, GroupId, EntryId)>),
}

impl<R> Effects<R> {
    /// Passes every effect to `shell`, in the order required for safety. The next run may begin
    /// once all are done. An error is fatal for the process, and no later effect may be executed.
    ///
    /// The effects are left empty, and [`crate::Shard::recycle`] can reuse their buffers.
    pub fn execute<E>(
        &mut self,
        mut shell: impl FnMut(Effect<'_, R>) -> Result<(), E>,
    ) -> Result<(), E> {
        let shell = &mut shell;
        let mut persist = self.log_write();
        let is_plain = |change: &RegionChange| matches!(change, RegionChange::Machine(_));
        let is_ordinary = self.damaged.is_empty() && self.region_changes.iter().all(is_plain);
        let appends = persist.take_if(|write| is_ordinary && only_appends(write));
        let regions = self.region_changes.iter().filter_map(RegionChange::region);

        // Revoke leases before sending any message that may end them (C2).
        execute_each(self.lease_revocations.drain(..), Effect::RevokeLease, shell)?;
        // Publish terms before their votes leave, and commits before any replica can show their entries
        // (C1, C8).
        execute_each(self.progress.iter().copied(), Effect::PublishCommit, shell)?;
        // A store that learns of a child may write to it immediately.
        execute_each(regions, |region| Effect::Route(region.id), shell)?;
        execute_each(self.dropped.drain(..), Effect::CountDropped, shell)?;
        if !self.messages.is_empty() {
            shell(Effect::Send(self.messages.drain(..)))?;
        }
        // Appends do not depend on applied state, so their sync can overlap with the apply write.
        execute_each(appends, Effect::Persist, shell)?;
        if !self.apply.is_empty() {
            shell(Effect::Write(&self.apply))?;
            self.apply.clear();
        }
        // Reply only after the write and the resulting region are visible to the client. Report
        // damage first, because a damaged replica may be destroyed in the same run.
        for (group, peer, error) in self.damaged.drain(..) {
            shell(Effect::ReportDamage(group, peer, error))?;
        }
        for change in self.region_changes.drain(..) {
            if let RegionChange::Gone { group, .. } = change {
                self.retained_logs.push((group, None));
            }
            shell(Effect::Publish(change))?;
        }
        execute_each(self.progress.drain(..), Effect::PublishApplied, shell)?;
        for (waiter, outcome) in self.replies.drain(..) {
            shell(Effect::Reply(waiter, outcome))?;
        }
        // A lease refers to the published region, so grant it after publishing.
        execute_each(self.leases.drain(..), Effect::GrantLease, shell)?;
        execute_each(self.observed.drain(..), Effect::Observe, shell)?;
        execute_each(persist, Effect::Persist, shell)?;
        for (group, after) in self.retained_logs.drain(..) {
            shell(Effect::RetainLog(group, after))?;
        }
        // All LSM reads below see this run's writes.
        execute_each(self.entry_fetches.drain(..), Effect::FetchEntries, shell)?;
        execute_each(self.value_fetches.drain(..), Effect::FetchValues, shell)?;
        if !self.prefetches.is_empty() {
            shell(Effect::Prefetch(take(&mut self.prefetches)))?;
        }
        execute_each(self.checks.drain(..), Effect::Check, shell)?;
        let sends = self.snapshot_sends.drain(..).map(Box::new);
        execute_each(sends, Effect::SendSnapshot, shell)?;
        execute_each(self.snapshot_installs.drain(..), Effect::Install, shell)?;
        execute_each(self.snapshot_discards.drain(..), Effect::Discard, shell)?;
        execute_each(self.destroys.drain(..), Effect::Destroy, shell)?;
        if take(&mut self.flush) {
            shell(Effect::Flush)?;
        }
        execute_each(self.local.drain(..), Effect::Post, shell)?;
        if !self.commits.is_empty() {
            shell(Effect::ListCommits(self.commits.drain(..)))?;
        }
        execute_each(self.withdrawals.drain(..), Effect::Withdraw, shell)?;
        execute_each(self.wanted_support.take(), Effect::WantSupport, shell)?;
        execute_each(self.watched_stores.take(), Effect::Watch, shell)
    }

    fn log_write(&mut self) -> Option<LogWrite> {
        let batch = Batch::from(take_exact(&mut self.wal.records));
        let messages = take_exact(&mut self.messages_after_persist);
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
        self.persist.take().map(write)
    }
}

/// Moves the items to a list of their exact size, and leaves the capacity behind.
fn take_exact<T>(items: &mut Vec<T>) -> Vec<T> {
    let mut taken = Vec::with_capacity(items.len());
    taken.append(items);
    taken
}

fn only_appends(write: &LogWrite) -> bool {
    use tinykv_wal::Record::{Entries, HardState};
    let mut records = write.batch.records.iter();
    records.all(|record| matches!(record, Entries { .. } | HardState { .. }))
}

fn execute_each<'a, T, R, E>(
    effects: impl IntoIterator<Item = T>,
    effect: impl Fn(T) -> Effect<'a, R>,
    shell: &mut impl FnMut(Effect<'_, R>) -> Result<(), E>,
) -> Result<(), E> {
    effects.into_iter().map(effect).try_for_each(shell)
}
