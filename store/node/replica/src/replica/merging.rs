//! The source's side of a merge: freeze, wait for the outcome, then stop or roll back.
//! `shard/merging.rs` connects sources with targets and explains the protocol.

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, GroupId, LogIndex, PeerId, Term};

use super::Replica;
use super::absorbing::{Absorbing, Arriving};
use super::life::{Damage, Life, Stop};
use crate::command::AdminCommand;
use crate::effects::RegionChange;
use crate::event::{LocalBody, LocalMessage, MergeRequest, MergeWord, PeerBody, SourceStopped};
use crate::machine::StateMachine;
use crate::merge::{self, Freeze, MergePhase, MergeStatus, MergeTarget};
use crate::outcome::{Answer, BusyReason, Doubt, MergeRefusal, Refusal};
use crate::range_owners::RangeOwners;
use crate::record::TombstoneRecord;
use crate::region::{Region, RegionEpoch};
use crate::run::{Run, busy};

/// Ticks between queries for the outcome of a merge.
const ASK_TICKS: u32 = 4;

/// The in-memory state of merges in progress, as source or target. It is not persisted, because it
/// follows from the region's state and the log.
#[derive(Debug, Default)]
pub(super) struct Merging {
    /// On a leader, the freeze that is proposed but not applied.
    proposed_freeze: Option<EntryId>,
    /// On a leader, the proposed but unapplied entry that ends a freeze, either of this region or
    /// of its merge source.
    pub(super) proposed_verdict: Option<EntryId>,
    /// Ticks since this peer learned that the region is frozen.
    frozen_ticks: u32,
    /// The last term in which this leader asked the target to commit without waiting for a tick.
    asked_in: Option<Term>,
    /// The merge target that may still need this peer locally, although the peer was asked to leave
    /// or its region was absorbed on another store.
    unwanted_for: Option<MergeTarget>,
    /// Whether a merge destroyed another peer of the group. The local log may or may not have
    /// reached that merge.
    was_merged_elsewhere: bool,
    /// The target's pending request to stop.
    wanted: Option<Wanted>,
    /// On a target, the committed merge that apply has reached.
    pub(super) absorbing: Option<Absorbing>,
    /// On a target, the sources to destroy once the given index is flushed.
    pub(super) absorbed: Vec<(LogIndex, GroupId)>,
    /// Ticks for which `absorbed` has been waiting for a flush.
    pub(super) absorbed_ticks: u32,
    /// On a target, a snapshot that is waiting for sources to stop.
    pub(super) arriving: Option<Arriving>,
}

#[derive(Clone, Copy, Debug)]
struct Wanted {
    target: GroupId,
    peer: PeerId,
    prepared: EntryId,
}

impl Merging {
    /// Returns whether no merge step is pending.
    pub(super) fn is_idle(&self) -> bool {
        self.proposed_freeze.is_none()
            && self.proposed_verdict.is_none()
            && self.wanted.is_none()
            && self.absorbing.is_none()
            && self.absorbed.is_empty()
            && self.arriving.is_none()
    }
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn propose_merge(
        &mut self,
        epoch: RegionEpoch,
        target: &Region,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<EntryId, Refusal> {
        self.admit_verdict(epoch, run)?;
        merge::check::<S>(&self.region, target).map_err(Refusal::Merge)?;
        if !self.state.as_ref().is_some_and(|state| state.open) {
            return Err(Refusal::NotOpen);
        }
        if !self.are_all_here(run) {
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
            self.void_lease(run);
            self.refuse_reads(run);
        }
        Ok(entry)
    }

    /// Returns whether every peer has replied recently and is caught up. Otherwise a freeze would
    /// be pointless.
    fn are_all_here(&self, run: &Run<'_, S::Reply>) -> bool {
        let silence = run.config.tick * run.config.election_ticks_max;
        let peers = self.raft.status().peers;
        peers.iter().all(|(id, peer)| {
            let heard = self.heard.get(id);
            let is_near = heard.is_some_and(|heard| *heard + silence > run.now);
            is_near && self.keeps_up(peer, run.config.promote_lag_max)
        })
    }

    /// Checks the preconditions for proposing any step of a merge.
    pub(super) fn admit_verdict(
        &self,
        epoch: RegionEpoch,
        run: &Run<'_, S::Reply>,
    ) -> Result<(), Refusal> {
        self.admit_reshaping(epoch, run)?;
        if self.is_frozen() || self.is_verdict_pending() || self.merging.absorbing.is_some() {
            return Err(busy(run.config, BusyReason::Merging));
        }
        Ok(())
    }

    /// Returns whether a pending proposal of this leader may still end a freeze.
    pub(super) fn is_verdict_pending(&self) -> bool {
        self.merging
            .proposed_verdict
            .is_some_and(|entry| self.is_ahead(entry))
    }

    fn is_ahead(&self, entry: EntryId) -> bool {
        self.applied.index < entry.index && self.raft.term() == entry.term
    }

    /// Returns whether the region is frozen. It serves and accepts no requests from proposing a
    /// freeze until the end of the freeze is applied.
    pub(super) fn is_frozen(&self) -> bool {
        let is_proposed = self
            .merging
            .proposed_freeze
            .is_some_and(|entry| self.is_ahead(entry));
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
    fn settle_proposals(&mut self) {
        let (applied, term) = (self.applied.index, self.raft.term());
        let is_over = |entry: &mut EntryId| applied >= entry.index || term != entry.term;
        self.merging.proposed_freeze.take_if(is_over);
        self.merging.proposed_verdict.take_if(is_over);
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
            self.void_lease(run);
            run.effects.leases.retain(|cell| cell.group != self.group);
            self.refuse_reads(run);
        }
        self.merging.frozen_ticks = 0;
        self.merging.asked_in = None;
        self.change_state(merge::frozen(&state, target, entry), run);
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
        if !self.merging.was_merged_elsewhere && self.merging.unwanted_for.take().is_some() {
            self.become_removed();
        }
        Ok(self.changed_answer())
    }

    /// Asks the target to commit as soon as all peers have the whole log, without waiting for a
    /// tick. Called at the end of a run.
    pub(super) fn drive_merge(&mut self, run: &mut Run<'_, S::Reply>) {
        self.settle_proposals();
        let term = self.raft.term();
        let is_due = self.freeze().is_some() && self.merging.asked_in != Some(term);
        if is_due && self.is_leader() && self.are_all_caught_up() {
            self.merging.asked_in = Some(term);
            self.ask_target(run);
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
            if self.merging.frozen_ticks.is_multiple_of(ASK_TICKS) {
                self.ask_target(run);
            }
        }
        self.tick_absorbing(run);
    }

    fn ask_target(&self, run: &mut Run<'_, S::Reply>) {
        let (Some(freeze), Some(state)) = (self.freeze(), &self.state) else {
            return;
        };
        let patience = run.config.merge_patience_ticks;
        let waited = self.merging.frozen_ticks;
        let is_over = waited > patience.saturating_mul(PATIENCES_MAX);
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
        self.say(freeze.target, body, run);
    }

    pub(super) fn say(&self, to: GroupId, body: LocalBody, run: &mut Run<'_, S::Reply>) {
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
        let is_wanted = self.is_awaited_by_target() || self.life.stopped().is_some();
        let is_unneeded = (status == MergeStatus::NotHere || ends_frozen) && !is_wanted;
        if is_unneeded && self.merging.unwanted_for.is_some() {
            if self.life.is_damaged() || !self.owes_children() {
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
        if into.start.is_some() || self.merging.unwanted_for.is_none() {
            self.merging.unwanted_for = Some(into);
        }
        let body = LocalBody::MergeRequest {
            target,
            epoch: RegionEpoch::default(),
            request: MergeRequest::Tell,
        };
        self.say(target, body, run);
    }

    /// Returns whether the absent target may still be created on this store in its state before the
    /// merge. That happens if an older region that still holds the target's keys splits. The target
    /// would then need this peer.
    pub(crate) fn may_be_looked_for(&self, range_owners: &RangeOwners) -> bool {
        let merge_target = self.merging.unwanted_for.as_ref();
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
        let is_news =
            self.freeze().is_some_and(|it| it.prepared == prepared) && self.life.takes_part();
        if !is_news {
            return;
        }
        if !self.is_leader() {
            let leader = self.leader().filter(|leader| leader.id != self.peer.id);
            if let Some(leader) = leader {
                let word = MergeWord::Declined { prepared };
                let message = self.envelope(leader, PeerBody::Merge(word));
                run.effects.messages.push(message);
            }
        } else if !self.is_verdict_pending() && self.transfer.is_none() {
            let rollback = AdminCommand::RollbackMerge { prepared };
            let epoch = self.region.epoch;
            // A rejected proposal is retried, because the target is queried every few ticks.
            self.merging.proposed_verdict = self.propose_command(epoch, &rollback, run).ok();
        }
    }

    /// Returns whether a request to leave must be deferred. A frozen peer first asks whether its
    /// local target still has to absorb it, and a peer that the target is waiting for stays.
    pub(super) fn leaves_only_unneeded(&mut self) -> bool {
        let merge_target = self.freeze().map(Freeze::merge_target);
        let is_frozen = merge_target.is_some();
        self.merging.unwanted_for = merge_target.or(self.merging.unwanted_for.take());
        is_frozen || self.is_awaited_by_target()
    }

    /// Returns whether the target's apply is blocked until this peer stops.
    pub(super) fn is_awaited_by_target(&self) -> bool {
        self.merging.wanted.is_some()
    }

    /// Handles the target's request to stop. The target has committed the merge, which proves that
    /// the freeze is committed.
    pub(crate) fn on_stop_source(&mut self, target: GroupId, peer: PeerId, prepared: EntryId) {
        self.resume();
        self.merging.wanted = Some(Wanted {
            target,
            peer,
            prepared,
        });
        if self.life.takes_part() {
            self.raft.learn_commit(prepared);
        }
    }

    /// Stops the peer if the target requested it and the log is applied up to the freeze.
    pub(crate) fn stop_if_wanted(&mut self, run: &mut Run<'_, S::Reply>) {
        let Some(wanted) = self.merging.wanted else {
            return;
        };
        let Some(answer) = self.answer_to(wanted) else {
            return;
        };
        self.merging.wanted = None;
        if answer == SourceStopped::Applied && self.life.stopped().is_none() {
            self.become_stopped(Stop::Applied);
            self.fall_silent(run);
            run.announce(RegionChange::Gone {
                group: self.group,
                peer: self.peer.id,
            });
        }
        self.say(wanted.target, LocalBody::SourceStopped(answer), run);
    }

    fn answer_to(&self, wanted: Wanted) -> Option<SourceStopped> {
        let may_stop = match &self.life {
            Life::Stopped(Stop::Applied) | Life::Damaged(Damage::Stopped(Stop::Applied)) => {
                return Some(SourceStopped::Applied);
            }
            Life::Damaged(_) | Life::Removing(_) | Life::PendingRemoval => {
                return Some(SourceStopped::Never("it is damaged or being removed"));
            }
            Life::Active => self.offered.is_none(),
            Life::Creating(_)
            | Life::AwaitingSplit
            | Life::Initializing
            | Life::Uninitialized
            | Life::Installing(_)
            | Life::Stopped(Stop::ForSnapshot) => false,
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
        let is_busy =
            !self.life.may_stop() || self.offered.is_some() || self.merging.arriving.is_some();
        let answer = if is_busy {
            SourceStopped::Busy
        } else if !self.is_split_flushed() {
            run.effects.flush = true;
            SourceStopped::Busy
        } else {
            // The target repeats its stop request if it does not install the snapshot.
            self.merging.wanted = None;
            if self.life.stopped().is_none() {
                self.become_stopped(Stop::ForSnapshot);
                self.fall_silent(run);
            }
            let freeze = self.freeze().filter(|it| it.target == target);
            let merge_target = MergeTarget {
                group: target,
                start: freeze.map(|it| it.start.clone()),
            };
            SourceStopped::Stopped(Box::new(self.tombstone(Some(merge_target))))
        };
        self.say(target, LocalBody::SourceStopped(answer), run);
    }

    fn fall_silent(&mut self, run: &mut Run<'_, S::Reply>) {
        self.fail_all(Doubt::RegionGone, &Refusal::RegionNotFound, run);
    }

    /// Resumes a peer that stopped for a snapshot that will not be installed.
    pub(crate) fn resume(&mut self) {
        if self.life.stopped() == Some(Stop::ForSnapshot) {
            self.become_resumed();
        }
    }

    /// Handles the removal of, or damage to, the local target before it absorbed this peer. The
    /// group is merged on other stores, so this peer is stale and placement will remove it.
    pub(crate) fn on_target_gone(&mut self, run: &mut Run<'_, S::Reply>) {
        self.merging.wanted = None;
        let stopped = self.life.stopped();
        if stopped.is_some() {
            self.become_resumed();
        }
        if stopped == Some(Stop::Applied)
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
            MergePhase::Frozen(freeze) if self.life.stopped() == Some(Stop::Applied) => {
                Some(freeze.merge_target())
            }
            MergePhase::Frozen(_) | MergePhase::Apart => None,
        }
    }

    /// Returns whether this source has stopped, so that its target's merge or installation may
    /// destroy it.
    pub(crate) fn may_be_taken_over(&self) -> bool {
        self.life.stopped().is_some()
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
            Some(_) if self.life.is_damaged() => MergeStatus::Open,
            Some(state) if target == self.group => merge::status(state, source, epoch),
            Some(state) => merge::status_by_absorber(state, source, target),
            None => MergeStatus::Open,
        }
    }
}

/// The multiple of `merge_patience_ticks` after which a leader asks its target to decline, even if
/// all peers are caught up.
const PATIENCES_MAX: u32 = 4;
