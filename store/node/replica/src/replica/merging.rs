//! The source's side of a merge: freeze, wait for the outcome, then stop or roll back.
//! `shard/merging.rs` connects sources with targets and explains the protocol.

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, GroupId, LogIndex, PeerId, Term};

use super::Replica;
use super::absorbing::{PendingMerge, PendingSnapshot};
use super::life::{DamagedPhase, LifecycleState, StopReason};
use crate::command::AdminCommand;
use crate::effects::RegionChange;
use crate::event::{LocalBody, LocalMessage, MergeMessage, MergeRequest, PeerBody, SourceStopped};
use crate::machine::StateMachine;
use crate::merge::{self, Freeze, MergePhase, MergeStatus, MergeTarget};
use crate::outcome::{Answer, BusyReason, MergeRefusal, Refusal, UndeterminedReason};
use crate::range_owners::RangeOwners;
use crate::record::TombstoneRecord;
use crate::region::{Region, RegionEpoch};
use crate::run::{Run, busy};

/// Ticks between queries for the outcome of a merge.
const STATUS_POLL_TICKS: u32 = 4;

/// The in-memory state of merges in progress, as source or target. It is not persisted, because it
/// follows from the region's state and the log.
#[derive(Debug, Default)]
pub(super) struct MergeProgress {
    /// On a leader, the freeze that is proposed but not applied.
    proposed_freeze: Option<EntryId>,
    /// On a leader, the proposed but unapplied entry that ends a freeze, either of this region or
    /// of its merge source.
    pub(super) proposed_decision: Option<EntryId>,
    /// Ticks since this peer learned that the region is frozen.
    frozen_ticks: u32,
    /// The last term in which this leader asked the target to commit without waiting for a tick.
    commit_request_term: Option<Term>,
    /// The merge target that may still need this peer locally, although the peer was asked to leave
    /// or its region was absorbed on another store.
    retained_for: Option<MergeTarget>,
    /// Whether a merge destroyed another peer of the group. The local log may or may not have
    /// reached that merge.
    was_merged_elsewhere: bool,
    /// The target's pending request to stop.
    stop_request: Option<StopRequest>,
    /// On a target, the committed merge that apply has reached.
    pub(super) pending_merge: Option<PendingMerge>,
    /// On a target, the sources to destroy once the given index is flushed.
    pub(super) absorbed: Vec<(LogIndex, GroupId)>,
    /// Ticks for which `absorbed` has been waiting for a flush.
    pub(super) absorbed_ticks: u32,
    /// On a target, a snapshot that is waiting for sources to stop.
    pub(super) pending_snapshot: Option<PendingSnapshot>,
}

#[derive(Clone, Copy, Debug)]
struct StopRequest {
    target: GroupId,
    peer: PeerId,
    prepared: EntryId,
}

impl MergeProgress {
    /// Returns whether no merge step is pending.
    pub(super) fn is_idle(&self) -> bool {
        self.proposed_freeze.is_none()
            && self.proposed_decision.is_none()
            && self.stop_request.is_none()
            && self.pending_merge.is_none()
            && self.absorbed.is_empty()
            && self.pending_snapshot.is_none()
    }
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn propose_merge(
        &mut self,
        epoch: RegionEpoch,
        target: &Region,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<EntryId, Refusal> {
        self.admit_merge_step(epoch, run)?;
        merge::check::<S>(&self.region, target).map_err(Refusal::Merge)?;
        if !self.state.as_ref().is_some_and(|state| state.open) {
            return Err(Refusal::NotOpen);
        }
        // The target's state is unknown here, but some states suit no target.
        if self
            .state
            .iter()
            .any(|it| !S::may_merge(&it.machine, &it.machine))
        {
            return Err(Refusal::Merge(MergeRefusal::IncompatibleStates));
        }
        if !self.are_all_peers_ready(run) {
            // A hibernating leader gets no replies. Wake the group so that a retry finds all peers
            // active.
            self.raft.wake(run.now);
            return Err(busy(run.config, BusyReason::PeerBehind));
        }
        let target = target.clone();
        let entry = self.propose_command(epoch, &AdminCommand::PrepareMerge { target }, run)?;
        self.merging.proposed_freeze = Some(entry);
        if !planted(Mutant::FreezeForgotten) {
            // Stop serving reads before any other peer can learn of the freeze.
            self.revoke_lease(run);
            self.refuse_reads(run);
        }
        Ok(entry)
    }

    /// Returns whether every peer has replied recently and is caught up. Otherwise a freeze would
    /// be pointless.
    fn are_all_peers_ready(&self, run: &Run<'_, S::Reply>) -> bool {
        let silence = run.config.tick * run.config.election_ticks_max;
        let peers = self.raft.status().peers;
        peers.iter().all(|(id, peer)| {
            let heard = self.last_heard.get(id);
            let is_near = heard.is_some_and(|heard| *heard + silence > run.now);
            is_near && self.is_caught_up(peer, run.config.promote_lag_max)
        })
    }

    /// Checks the preconditions for proposing any step of a merge.
    pub(super) fn admit_merge_step(
        &self,
        epoch: RegionEpoch,
        run: &Run<'_, S::Reply>,
    ) -> Result<(), Refusal> {
        self.admit_split_or_merge(epoch, run)?;
        if self.is_frozen() || self.is_decision_pending() || self.merging.pending_merge.is_some() {
            return Err(busy(run.config, BusyReason::Merging));
        }
        Ok(())
    }

    /// Returns whether a pending proposal of this leader may still end a freeze.
    pub(super) fn is_decision_pending(&self) -> bool {
        self.merging
            .proposed_decision
            .is_some_and(|entry| self.is_entry_pending(entry))
    }

    fn is_entry_pending(&self, entry: EntryId) -> bool {
        self.applied.index < entry.index && self.raft.term() == entry.term
    }

    /// Returns whether the region is frozen. It serves and accepts no requests from proposing a
    /// freeze until the end of the freeze is applied.
    pub(super) fn is_frozen(&self) -> bool {
        let is_proposed = self
            .merging
            .proposed_freeze
            .is_some_and(|entry| self.is_entry_pending(entry));
        (is_proposed || self.freeze().is_some()) && !planted(Mutant::FreezeForgotten)
    }

    /// Returns the applied freeze, if any.
    pub(super) fn freeze(&self) -> Option<&Freeze> {
        self.state.as_ref().and_then(|state| state.merges.freeze())
    }

    pub(super) fn merging_refusal(&self, run: &Run<'_, S::Reply>) -> Refusal {
        busy(run.config, BusyReason::Merging)
    }

    fn refuse_reads(&mut self, run: &mut Run<'_, S::Reply>) {
        for read in self.requests.take_reads() {
            run.refuse(Some(read.waiter), self.merging_refusal(run));
        }
    }

    /// Clears merge proposals that were applied or belong to an earlier term.
    fn clear_stale_proposals(&mut self) {
        let (applied, term) = (self.applied.index, self.raft.term());
        let is_over = |entry: &mut EntryId| applied >= entry.index || term != entry.term;
        self.merging.proposed_freeze.take_if(is_over);
        self.merging.proposed_decision.take_if(is_over);
    }

    pub(super) fn apply_prepare(
        &mut self,
        entry: EntryId,
        epoch: RegionEpoch,
        target: &Region,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<Answer<S::Reply>, Refusal> {
        let state = self.state.clone().ok_or(Refusal::NotOpen)?;
        if epoch != self.region.epoch {
            return Err(self.epoch_not_match());
        }
        merge::check::<S>(&self.region, target).map_err(Refusal::Merge)?;
        if !state.open {
            return Err(Refusal::NotOpen);
        }
        if !planted(Mutant::FreezeForgotten) {
            self.revoke_lease(run);
            run.effects.leases.retain(|cell| cell.group != self.group);
            self.refuse_reads(run);
        }
        self.merging.frozen_ticks = 0;
        self.merging.commit_request_term = None;
        self.change_state(merge::frozen_state(&state, target, entry), run);
        Ok(self.changed_answer())
    }

    pub(super) fn apply_rollback(
        &mut self,
        prepared: EntryId,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<Answer<S::Reply>, Refusal> {
        let state = self.state.clone().ok_or(Refusal::NotOpen)?;
        if self
            .freeze()
            .is_none_or(|freeze| freeze.prepared != prepared)
        {
            return Err(Refusal::Merge(MergeRefusal::NotFrozen));
        }
        let mut thawed = state.as_ref().clone();
        thawed.merges.phase = MergePhase::Apart;
        thawed.region.epoch.version += 1;
        self.change_state(thawed, run);
        // A merge reported by a tombstone is a later one, whose target may still need this peer.
        if !self.merging.was_merged_elsewhere && self.merging.retained_for.take().is_some() {
            self.become_removed();
        }
        Ok(self.changed_answer())
    }

    /// Asks the target to commit as soon as all peers have the whole log, without waiting for a
    /// tick. Called at the end of a run.
    pub(super) fn drive_merge(&mut self, run: &mut Run<'_, S::Reply>) {
        self.clear_stale_proposals();
        let term = self.raft.term();
        let is_due = self.freeze().is_some() && self.merging.commit_request_term != Some(term);
        if is_due && self.is_leader() && self.are_all_caught_up() {
            self.merging.commit_request_term = Some(term);
            self.send_merge_request(run);
        }
    }

    /// Returns whether all peers have persisted the log up to the freeze.
    fn are_all_caught_up(&self) -> bool {
        let Some(freeze) = self.freeze() else {
            return false;
        };
        let peers = self.raft.status().peers;
        let mut others = self.region.peers.iter().filter(|it| it.id != self.peer.id);
        others.all(|peer| {
            let has = peers.get(&peer.id).map(|it| it.matched);
            has.is_some_and(|has| has >= freeze.prepared.index)
                || planted(Mutant::MergedBeforeAllHaveIt)
        })
    }

    pub(super) fn tick_merge(&mut self, run: &mut Run<'_, S::Reply>) {
        if self.freeze().is_some() {
            self.merging.frozen_ticks = self.merging.frozen_ticks.saturating_add(1);
            if self.merging.frozen_ticks.is_multiple_of(STATUS_POLL_TICKS) {
                self.send_merge_request(run);
            }
        }
        self.tick_absorbing(run);
    }

    fn send_merge_request(&self, run: &mut Run<'_, S::Reply>) {
        let (Some(freeze), Some(state)) = (self.freeze(), &self.state) else {
            return;
        };
        let patience = run.config.merge_timeout_ticks;
        let waited = self.merging.frozen_ticks;
        let is_over = waited > patience.saturating_mul(DECLINE_TIMEOUT_FACTOR);
        let request = if !self.is_leader() {
            MergeRequest::Tell
        } else if self.are_all_caught_up() && !is_over {
            MergeRequest::Commit(Box::new(state.as_ref().clone()))
        } else if waited > patience {
            MergeRequest::Decline
        } else {
            MergeRequest::Tell
        };
        let body = LocalBody::MergeRequest {
            target: freeze.target,
            epoch: freeze.epoch,
            request,
        };
        self.send_local(freeze.target, body, run);
    }

    pub(super) fn send_local(&self, to: GroupId, body: LocalBody, run: &mut Run<'_, S::Reply>) {
        run.effects.local.push(LocalMessage {
            from: self.group,
            to,
            body,
        });
    }

    /// Handles the merge status reported by the target, or by the region that has absorbed the
    /// target.
    pub(crate) fn on_merge_status(
        &mut self,
        target: GroupId,
        epoch: RegionEpoch,
        status: MergeStatus,
        run: &mut Run<'_, S::Reply>,
    ) {
        let freeze = self.freeze();
        let freeze = freeze.filter(|it| (it.target, it.epoch) == (target, epoch));
        let declined = freeze.filter(|_| status == MergeStatus::Declined);
        let declined = declined.map(|freeze| freeze.prepared);
        // A later merge can need this peer only if its log continues past the declined freeze.
        let ends_frozen = declined.is_some_and(|prepared| self.raft.last() == prepared);
        let is_wanted = self.is_awaited_by_target() || self.lifecycle.stop_reason().is_some();
        let is_unneeded = (status == MergeStatus::NotHere || ends_frozen) && !is_wanted;
        if is_unneeded && self.merging.retained_for.is_some() {
            if self.lifecycle.is_damaged() || !self.is_below_split_floor() {
                self.become_removed();
            }
        } else if let Some(prepared) = declined {
            self.on_declined(prepared, run);
        }
    }

    /// Handles the report that a merge destroyed another peer of the group. The local target, if
    /// any, may not have reached that merge yet.
    pub(super) fn on_merged_elsewhere(&mut self, into: MergeTarget, run: &mut Run<'_, S::Reply>) {
        let target = into.group;
        self.merging.was_merged_elsewhere = true;
        if into.start.is_some() || self.merging.retained_for.is_none() {
            self.merging.retained_for = Some(into);
        }
        let body = LocalBody::MergeRequest {
            target,
            epoch: RegionEpoch::default(),
            request: MergeRequest::Tell,
        };
        self.send_local(target, body, run);
    }

    /// Returns whether the absent target may still be created on this store in its state before the
    /// merge. That happens if an older region that still holds the target's keys splits. The target
    /// would then need this peer.
    pub(crate) fn may_target_still_appear(&self, range_owners: &RangeOwners) -> bool {
        let merge_target = self.merging.retained_for.as_ref();
        merge_target.is_some_and(|merge_target| match &merge_target.start {
            Some(start) => {
                range_owners.is_held_by_older_region(start, merge_target.group, self.group)
            }
            None => true,
        })
    }

    /// Rolls back a freeze that the target can never commit. A follower forwards the report to its
    /// leader.
    pub(super) fn on_declined(&mut self, prepared: EntryId, run: &mut Run<'_, S::Reply>) {
        let is_news = self.freeze().is_some_and(|it| it.prepared == prepared)
            && self.lifecycle.participates_in_raft();
        if !is_news {
            return;
        }
        if !self.is_leader() {
            let leader = self.other_leader();
            if let Some(leader) = leader {
                let word = MergeMessage::Declined { prepared };
                let message = self.envelope(leader, PeerBody::Merge(word));
                run.effects.messages.push(message);
            }
        } else if !self.is_decision_pending() && self.transfer.is_none() {
            let rollback = AdminCommand::RollbackMerge { prepared };
            let epoch = self.region.epoch;
            // A rejected proposal is retried, because the target is queried every few ticks.
            self.merging.proposed_decision = self.propose_command(epoch, &rollback, run).ok();
        }
    }

    /// Returns whether a request to leave must be deferred. A frozen peer first asks whether its
    /// local target still has to absorb it, and a peer that the target is waiting for stays.
    pub(super) fn defer_removal_for_merge(&mut self) -> bool {
        let merge_target = self.freeze().map(Freeze::merge_target);
        let is_frozen = merge_target.is_some();
        self.merging.retained_for = merge_target.or(self.merging.retained_for.take());
        is_frozen || self.is_awaited_by_target()
    }

    /// Returns whether the target's apply is blocked until this peer stops.
    pub(super) fn is_awaited_by_target(&self) -> bool {
        self.merging.stop_request.is_some()
    }

    /// Handles the target's request to stop. The target has committed the merge, which proves that
    /// the freeze is committed.
    pub(crate) fn on_stop_source(&mut self, target: GroupId, peer: PeerId, prepared: EntryId) {
        self.resume();
        self.merging.stop_request = Some(StopRequest {
            target,
            peer,
            prepared,
        });
        if self.lifecycle.participates_in_raft() {
            self.raft.learn_commit(prepared);
        }
    }

    /// Stops the peer if the target requested it and the log is applied up to the freeze.
    pub(crate) fn stop_if_requested(&mut self, run: &mut Run<'_, S::Reply>) {
        let Some(wanted) = self.merging.stop_request else {
            return;
        };
        let Some(answer) = self.stop_reply(wanted) else {
            return;
        };
        self.merging.stop_request = None;
        if answer == SourceStopped::Applied && self.lifecycle.stop_reason().is_none() {
            self.become_stopped(StopReason::Applied);
            self.stop_serving(run);
            run.announce(RegionChange::Gone {
                group: self.group,
                peer: self.peer.id,
            });
        }
        self.send_local(wanted.target, LocalBody::SourceStopped(answer), run);
    }

    fn stop_reply(&self, wanted: StopRequest) -> Option<SourceStopped> {
        let may_stop = match &self.lifecycle {
            LifecycleState::Stopped(StopReason::Applied)
            | LifecycleState::Damaged(DamagedPhase::Stopped(StopReason::Applied)) => {
                return Some(SourceStopped::Applied);
            }
            LifecycleState::Damaged(_)
            | LifecycleState::Removing(_)
            | LifecycleState::PendingRemoval => {
                return Some(SourceStopped::Never("it is damaged or being removed"));
            }
            LifecycleState::Active => self.offered.is_none(),
            LifecycleState::Creating(_)
            | LifecycleState::AwaitingSplit
            | LifecycleState::Initializing
            | LifecycleState::Uninitialized
            | LifecycleState::Installing(_)
            | LifecycleState::Stopped(StopReason::ForSnapshot) => false,
        };
        if self.peer.id != wanted.peer {
            return Some(SourceStopped::Never("its local peer has another id"));
        }
        if !may_stop || self.applied.index < wanted.prepared.index {
            return None;
        }
        let named = (wanted.target, wanted.prepared);
        match self.freeze().map(|it| (it.target, it.prepared)) {
            Some(frozen) if frozen == named => Some(SourceStopped::Applied),
            _ => Some(SourceStopped::Never("it is not frozen for this merge")),
        }
    }

    /// Handles a request to stop because the target is receiving a snapshot of the merged region.
    pub(crate) fn on_stop_for_snapshot(&mut self, target: GroupId, run: &mut Run<'_, S::Reply>) {
        let is_busy = !self.lifecycle.may_stop()
            || self.offered.is_some()
            || self.merging.pending_snapshot.is_some();
        let answer = if is_busy {
            SourceStopped::Busy
        } else if !self.is_split_flushed() {
            run.effects.flush = true;
            SourceStopped::Busy
        } else {
            // The target repeats its stop request if it does not install the snapshot.
            self.merging.stop_request = None;
            if self.lifecycle.stop_reason().is_none() {
                self.become_stopped(StopReason::ForSnapshot);
                self.stop_serving(run);
            }
            let freeze = self.freeze().filter(|it| it.target == target);
            let merge_target = MergeTarget {
                group: target,
                start: freeze.map(|it| it.start.clone()),
            };
            SourceStopped::Stopped(Box::new(self.tombstone(Some(merge_target))))
        };
        self.send_local(target, LocalBody::SourceStopped(answer), run);
    }

    fn stop_serving(&mut self, run: &mut Run<'_, S::Reply>) {
        self.fail_all(
            UndeterminedReason::RegionGone,
            &Refusal::RegionNotFound,
            run,
        );
    }

    /// Resumes a peer that stopped for a snapshot that will not be installed.
    pub(crate) fn resume(&mut self) {
        if self.lifecycle.stop_reason() == Some(StopReason::ForSnapshot) {
            self.become_resumed();
        }
    }

    /// Handles the removal of, or damage to, the local target before it absorbed this peer. The
    /// group is merged on other stores, so this peer is stale and placement will remove it.
    pub(crate) fn on_target_gone(&mut self, run: &mut Run<'_, S::Reply>) {
        self.merging.stop_request = None;
        let stopped = self.lifecycle.stop_reason();
        if stopped.is_some() {
            self.become_resumed();
        }
        if stopped == Some(StopReason::Applied)
            && let Some(state) = self.state.clone()
        {
            let peer = self.peer.id;
            run.announce(RegionChange::Region { peer, state });
        }
    }

    /// Returns the tombstone to log when this peer is destroyed.
    pub(super) fn tombstone(&self, merged_into: Option<MergeTarget>) -> TombstoneRecord {
        TombstoneRecord {
            peer: self.peer,
            leftover: self.state.as_ref().map(|state| state.region.clone()),
            parent: self.parent,
            merged_into,
        }
    }

    /// Returns the region that has absorbed this one, as reported by the target or found at
    /// restart.
    pub(super) fn merge_target(&self) -> Option<MergeTarget> {
        match &self.state.as_ref()?.merges.phase {
            MergePhase::Merged { into } => Some(into.clone()),
            MergePhase::Frozen(freeze)
                if self.lifecycle.stop_reason() == Some(StopReason::Applied) =>
            {
                Some(freeze.merge_target())
            }
            MergePhase::Frozen(_) | MergePhase::Apart => None,
        }
    }

    /// Returns whether this source has stopped, so that its target's merge or installation may
    /// destroy it.
    pub(crate) fn may_be_taken_over(&self) -> bool {
        self.lifecycle.stop_reason().is_some()
    }

    /// Returns the status of a merge into `target`, which is this region or one that it has
    /// absorbed.
    pub(crate) fn merge_status_of(
        &self,
        source: GroupId,
        target: GroupId,
        epoch: RegionEpoch,
    ) -> MergeStatus {
        match &self.state {
            Some(_) if self.lifecycle.is_damaged() => MergeStatus::Open,
            Some(state) if target == self.group => merge::status(state, source, epoch),
            Some(state) => merge::status_by_absorber(state, source, target),
            None => MergeStatus::Open,
        }
    }
}

/// The multiple of `merge_timeout_ticks` after which a leader asks its target to decline, even if
/// all peers are caught up.
const DECLINE_TIMEOUT_FACTOR: u32 = 4;
