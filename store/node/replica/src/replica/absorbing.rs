//! The target's side of a merge: commit, wait for the local source to stop, then absorb it. A
//! lagging target reaches the same result through a snapshot of the merged region.
//! `shard/merging.rs` explains the protocol.

use std::collections::BTreeSet;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, GroupId, PeerId};

use super::Replica;
use super::applying::Progress;
use crate::command::AdminCommand;
use crate::effects::DropReason;
use crate::event::{
    LocalBody, MergeMessage, MergeRequest, PeerBody, ReceivedSnapshot, SourceStopped,
};
use crate::machine::{ReadError, Reshape, StateMachine};
use crate::merge::{self, MergeStatus};
use crate::outcome::{Answer, MergeRefusal, Refusal};
use crate::record::TombstoneRecord;
use crate::region::{RegionEpoch, RegionState};
use crate::run::Run;

/// Ticks between repeated requests for a source to stop.
const STOP_RETRY_TICKS: u32 = 10;

/// Ticks between repeated flush requests.
const FLUSH_TICKS: u32 = 40;

/// A committed, valid merge that is waiting for the source's local peer.
#[derive(Debug)]
pub(super) struct PendingMerge {
    entry: EntryId,
    source: Box<RegionState>,
    /// The source's local peer. `None` on a store whose peer was removed and will never serve.
    peer: Option<PeerId>,
    /// Whether the local source has applied its whole log and stopped.
    is_ready: bool,
    ticks: u32,
}

/// A received snapshot whose region has absorbed regions that still have local peers.
#[derive(Debug)]
pub(super) struct PendingSnapshot {
    received: ReceivedSnapshot,
    waiting: BTreeSet<GroupId>,
    stopped: StoppedSources,
}

/// The sources that an installation destroys, with their tombstones.
pub(crate) type StoppedSources = Vec<(GroupId, TombstoneRecord)>;

impl<S: StateMachine> Replica<S> {
    /// Handles a request from a frozen region on this store.
    pub(crate) fn on_merge_request(
        &mut self,
        source: GroupId,
        target: GroupId,
        epoch: RegionEpoch,
        request: MergeRequest,
        run: &mut Run<'_, S::Reply>,
    ) {
        let mut status = self.merge_status_of(source, target, epoch);
        let is_open =
            status == MergeStatus::Open && target == self.group && self.region.epoch == epoch;
        if is_open && request == MergeRequest::Tell && planted(Mutant::RolledBackUndecided) {
            status = MergeStatus::Declined;
        }
        if status != MergeStatus::Open {
            let body = LocalBody::MergeStatus {
                target,
                epoch,
                status,
            };
            return self.send_local(source, body, run);
        }
        if !is_open || request == MergeRequest::Tell || !self.lifecycle.participates_in_raft() {
            return;
        }
        self.on_client_request(run);
        if self.is_leader() {
            return self.propose_merge_decision(source, epoch, request, run);
        }
        let leader = self.other_leader();
        if let Some(leader) = leader {
            let word = MergeMessage::MergeRequest {
                epoch,
                source,
                request,
            };
            let message = self.envelope(leader, PeerBody::Merge(word));
            run.effects.messages.push(message);
        }
    }

    /// Handles a merge message from a follower. Only the leader acts on it.
    pub(super) fn on_merge_message(&mut self, word: MergeMessage, run: &mut Run<'_, S::Reply>) {
        if !self.is_leader() {
            return;
        }
        match word {
            MergeMessage::MergeRequest {
                epoch,
                source,
                request,
            } => self.propose_merge_decision(source, epoch, request, run),
            MergeMessage::Declined { prepared } => self.on_declined(prepared, run),
            MergeMessage::Merged { .. } => {}
        }
    }

    /// Proposes the requested commit or decline, as the target's leader. The source repeats a
    /// request that is not proposed.
    fn propose_merge_decision(
        &mut self,
        source: GroupId,
        epoch: RegionEpoch,
        request: MergeRequest,
        run: &mut Run<'_, S::Reply>,
    ) {
        if self.admit_merge_step(epoch, run).is_err() || self.lifecycle.install().is_some() {
            return;
        }
        let command = match request {
            MergeRequest::Tell => return,
            MergeRequest::Decline => AdminCommand::DeclineMerge { source },
            MergeRequest::Commit(state) if state.region.id != source => return,
            MergeRequest::Commit(state) => match self.check_commit(epoch, &state) {
                Ok(()) => AdminCommand::CommitMerge { source: state },
                // Waiting cannot help, because a frozen source does not change.
                Err(Refusal::Merge(MergeRefusal::IncompatibleStates)) => {
                    AdminCommand::DeclineMerge { source }
                }
                Err(_) => return,
            },
        };
        self.merging.proposed_decision = self.propose_command(epoch, &command, run).ok();
    }

    fn check_commit(&self, epoch: RegionEpoch, source: &RegionState) -> Result<(), Refusal> {
        let is_open = self.state.as_ref().is_some_and(|state| state.open);
        if !is_open || !source.open {
            return Err(Refusal::NotOpen);
        }
        if epoch != self.region.epoch {
            return Err(self.epoch_not_match());
        }
        let freeze = source.merges.freeze();
        if freeze.is_none_or(|it| (it.target, it.epoch) != (self.group, epoch)) {
            return Err(Refusal::Merge(MergeRefusal::NotFrozen));
        }
        if self
            .state
            .iter()
            .any(|it| !S::may_merge(&it.machine, &source.machine))
        {
            return Err(Refusal::Merge(MergeRefusal::IncompatibleStates));
        }
        merge::check::<S>(&source.region, &self.region).map_err(Refusal::Merge)
    }

    /// Applies a committed merge: rejects it, parks it until the local source has stopped, or
    /// executes it.
    pub(super) fn apply_commit_merge(
        &mut self,
        entry: EntryId,
        epoch: RegionEpoch,
        source: Box<RegionState>,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<Progress<S::Reply>, ReadError> {
        // A valid commit is applied in two calls. This is the second: the local source has stopped. The
        // first call's checks still hold, because no entry was applied in between.
        let ready = |it: &mut PendingMerge| it.entry == entry && it.is_ready;
        if let Some(absorbing) = self.merging.pending_merge.take_if(ready) {
            let answer = self.absorb(absorbing, run)?;
            return Ok(Progress::Done(Ok(Some(answer))));
        }

        // First call: decide the merge from the entry and the target's state alone. The local source
        // may lag, so consulting it would let replicas decide differently (R4).
        if let Err(refusal) = self.check_commit(epoch, &source) {
            return Ok(Progress::Done(Err(refusal)));
        }

        let absorbing = PendingMerge {
            entry,
            peer: source
                .region
                .peer_on(self.peer.store)
                .filter(|_| self.region.peer(self.peer.id).is_some())
                .map(|peer| peer.id),
            source,
            is_ready: false,
            ticks: 0,
        };
        if planted(Mutant::MergedWithoutSource) {
            let answer = self.absorb(absorbing, run)?;
            return Ok(Progress::Done(Ok(Some(answer))));
        }

        // Park until the local source has applied its log up to the freeze. Absorbing it earlier would
        // lose its remaining writes on this store (M5). A held snapshot is discarded first, because it
        // stops the source at its current position.
        self.discard_pending_snapshot(run);
        self.request_source_stop(&absorbing, run);
        self.merging.pending_merge = Some(absorbing);
        Ok(Progress::Parked)
    }

    fn request_source_stop(&self, absorbing: &PendingMerge, run: &mut Run<'_, S::Reply>) {
        let freeze = absorbing.source.merges.freeze();
        if let (Some(peer), Some(freeze)) = (absorbing.peer, freeze) {
            let body = LocalBody::StopSource {
                peer,
                prepared: freeze.prepared,
            };
            self.send_local(absorbing.source.region.id, body, run);
        }
    }

    /// Returns whether apply is blocked on a merge whose source has not stopped yet.
    pub(super) fn awaits_source(&self) -> bool {
        let absorbing = self.merging.pending_merge.as_ref();
        absorbing.is_some_and(|it| !it.is_ready)
    }

    fn absorb(
        &mut self,
        absorbing: PendingMerge,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<Answer<S::Reply>, ReadError> {
        let PendingMerge { entry, source, .. } = absorbing;
        let state = self.state.clone();
        let state = state.ok_or_else(|| ReadError("a merge before the first state".to_owned()))?;

        // No data moves: both regions are in one engine, so the target only extends its range. The
        // source's state comes from the entry, and is therefore the same on every replica.
        let merged = merge::merged_state::<S>(&state, &source);
        let from = source.region.id;

        // Write this in the batch of the target's new state, so that a restart finds both or
        // neither.
        let remains = merge::final_source_state(&source).encode();
        run.effects.apply.put(S::state_key(from), remains);

        // The state machine's own records of the merge join that batch too.
        let reshape = Reshape {
            entry,
            before: &[&state, &source],
            after: &[&merged.region],
        };
        for (key, value) in S::on_reshape(&reshape, &merged.region) {
            run.effects.apply.put(key, value);
        }

        // Reload the state machine after the state has changed, because it reads the merged one.
        self.change_state(merged, run);
        self.restore(run);

        // Until the merge is flushed, replaying it needs the logs of both regions. The floor keeps the
        // target's log from a snapshot or a removal. The source is destroyed only after the flush, which
        // is requested now to shorten that wait.
        self.raise_split_floor(entry.index);
        self.merging.absorbed.push((entry.index, from));
        run.effects.flush = true;
        Ok(self.changed_answer())
    }

    pub(super) fn apply_decline(
        &mut self,
        epoch: RegionEpoch,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<Answer<S::Reply>, Refusal> {
        let state = self.state.clone().ok_or(Refusal::NotOpen)?;
        if epoch != self.region.epoch {
            return Err(self.epoch_not_match());
        }
        let mut moved_on = state.as_ref().clone();
        moved_on.region.epoch.version += 1;
        self.change_state(moved_on, run);
        Ok(self.changed_answer())
    }

    pub(super) fn tick_absorbing(&mut self, run: &mut Run<'_, S::Reply>) {
        if let Some(mut absorbing) = self.merging.pending_merge.take() {
            absorbing.ticks += 1;
            let is_due = absorbing.ticks.is_multiple_of(STOP_RETRY_TICKS);
            // A stop request would resume a source that has stopped for a snapshot.
            let awaits_snapshot = self.merging.pending_snapshot.is_some() || self.offered.is_some();
            if is_due && !absorbing.is_ready && !awaits_snapshot {
                self.request_source_stop(&absorbing, run);
            }
            self.merging.pending_merge = Some(absorbing);
        }
        if self.merging.absorbed.is_empty() {
            self.merging.absorbed_ticks = 0;
        } else {
            self.merging.absorbed_ticks += 1;
            if self.merging.absorbed_ticks.is_multiple_of(FLUSH_TICKS) {
                run.effects.flush = true;
            }
        }
    }

    /// Abandons the pending merge and notifies its source.
    pub(super) fn abandon_pending_merge(&mut self, run: &mut Run<'_, S::Reply>) {
        if let Some(absorbing) = self.merging.pending_merge.take() {
            self.send_local(absorbing.source.region.id, LocalBody::TargetGone, run);
        }
    }

    /// Destroys the sources of flushed merges, which will never be replayed.
    pub(super) fn destroy_absorbed(&mut self, run: &mut Run<'_, S::Reply>) {
        let flushed = self.log.flushed;
        let over = self.merging.absorbed.extract_if(.., |it| it.0 <= flushed);
        let over: Vec<GroupId> = over.map(|(_, source)| source).collect();
        for source in over {
            self.send_local(source, LocalBody::DestroySource { recorded: None }, run);
        }
    }

    /// Handles a source's reply to a request to stop.
    pub(crate) fn on_source_stopped(
        &mut self,
        source: GroupId,
        answer: SourceStopped,
        run: &mut Run<'_, S::Reply>,
    ) {
        let arriving = self.merging.pending_snapshot.as_mut();
        let awaiting = arriving.filter(|it| it.waiting.contains(&source));
        match (answer, awaiting) {
            (SourceStopped::Applied, _) => {
                let absorbing = self.merging.pending_merge.as_mut();
                if let Some(absorbing) = absorbing.filter(|it| it.source.region.id == source) {
                    absorbing.is_ready = true;
                    // The log caught up before the snapshot, which is therefore not needed.
                    self.discard_pending_snapshot(run);
                }
            }
            (SourceStopped::Stopped(record), Some(arriving)) => {
                arriving.waiting.remove(&source);
                arriving.stopped.push((source, *record));
            }
            (SourceStopped::Never(_), Some(arriving)) => {
                arriving.waiting.remove(&source);
            }
            (SourceStopped::Busy, Some(_)) => self.refuse_pending_snapshot(run),
            (SourceStopped::Never(why), None) => {
                let is_awaited = |it: &PendingMerge| it.source.region.id == source && !it.is_ready;
                if self.merging.pending_merge.as_ref().is_some_and(is_awaited) {
                    let error = format!("cannot absorb merge source group {source}: {why}");
                    self.on_damage(ReadError(error), run);
                }
            }
            (SourceStopped::Stopped(_) | SourceStopped::Busy, None) => {}
        }
    }

    /// Holds a snapshot until the local peers of the regions it has absorbed have stopped.
    pub(crate) fn await_sources(
        &mut self,
        received: ReceivedSnapshot,
        sources: BTreeSet<GroupId>,
        run: &mut Run<'_, S::Reply>,
    ) {
        for source in &sources {
            self.send_local(*source, LocalBody::StopForSnapshot, run);
        }
        self.merging.pending_snapshot = Some(PendingSnapshot {
            received,
            waiting: sources,
            stopped: Vec::new(),
        });
    }

    /// Takes the held snapshot once all its sources have stopped.
    pub(crate) fn take_pending_snapshot(&mut self) -> Option<(ReceivedSnapshot, StoppedSources)> {
        let is_complete = |it: &mut PendingSnapshot| it.waiting.is_empty();
        let arriving = self.merging.pending_snapshot.take_if(is_complete)?;
        Some((arriving.received, arriving.stopped))
    }

    fn refuse_pending_snapshot(&mut self, run: &mut Run<'_, S::Reply>) {
        if let Some(from) = self.discard_pending_snapshot(run) {
            run.drop_message(self.group, from, DropReason::SnapshotNotWanted);
        }
    }

    /// Discards the held snapshot and resumes its stopped or stopping sources. Returns the
    /// snapshot's sender.
    pub(super) fn discard_pending_snapshot(
        &mut self,
        run: &mut Run<'_, S::Reply>,
    ) -> Option<PeerId> {
        let arriving = self.merging.pending_snapshot.take()?;
        run.effects.snapshot_discards.push(arriving.received.handle);
        for source in arriving.waiting {
            self.send_local(source, LocalBody::Resume, run);
        }
        self.resume_sources(arriving.stopped, run);
        Some(arriving.received.message.from.id)
    }

    pub(crate) fn resume_sources(&self, stopped: StoppedSources, run: &mut Run<'_, S::Reply>) {
        for (source, _) in stopped {
            self.send_local(source, LocalBody::Resume, run);
        }
    }
}
