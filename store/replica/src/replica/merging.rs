//! A merge as its source sees it: frozen, waiting for the outcome, stopped or rolled back. What both sides
//! mean to each other is the shard's part (`shard/merging.rs`), where the reasoning stands.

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

/// Ticks between two questions about the outcome of a merge.
const ASK_TICKS: u32 = 4;

/// What is under way of merges, on either side. Nothing here is durable: it follows from the state and
/// the log.
#[derive(Debug, Default)]
pub(super) struct Merging {
    /// As the leader: the freeze in the log that is not applied.
    proposed_freeze: Option<EntryId>,
    /// As the leader: what ends a freeze (of this region, or of the one to be absorbed) and is not
    /// applied.
    pub(super) proposed_verdict: Option<EntryId>,
    /// Ticks since it is known here that the region is frozen.
    frozen_ticks: u32,
    /// The term in which its target was asked to commit, without waiting for a tick.
    asked_in: Option<Term>,
    /// It was told to go, or that this region has absorbed it elsewhere, which may still need it here.
    unwanted_for: Option<MergeTarget>,
    /// Another peer of the group was destroyed in a merge: one that the log here has yet to come to, or
    /// came to a while ago.
    was_merged_elsewhere: bool,
    /// The target wants it to stop.
    wanted: Option<Wanted>,
    /// As the target: the committed merge that apply has reached.
    pub(super) absorbing: Option<Absorbing>,
    /// As the target: sources to be destroyed once this index is flushed.
    pub(super) absorbed: Vec<(LogIndex, GroupId)>,
    /// For how many ticks these wait.
    pub(super) absorbed_ticks: u32,
    /// As the target: a snapshot that waits for sources to stop.
    pub(super) arriving: Option<Arriving>,
}

#[derive(Clone, Copy, Debug)]
struct Wanted {
    target: GroupId,
    peer: PeerId,
    prepared: EntryId,
}

impl Merging {
    /// Whether nothing waits for anything.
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
            // A leader that sleeps hears of nobody: whoever asks again finds all awake.
            self.raft.wake(run.now);
            return Err(busy(run.config, BusyReason::PeerBehind));
        }
        let target = target.clone();
        let entry = self.propose_command(epoch, &AdminCommand::PrepareMerge { target }, run)?;
        self.merging.proposed_freeze = Some(entry);
        if !planted(Mutant::FreezeForgotten) {
            // Before anybody can know of the freeze, nobody reads here.
            self.void_lease(run);
            self.refuse_reads(run);
        }
        Ok(entry)
    }

    /// Whether every peer was heard of lately and keeps up: else a freeze would be in vain.
    fn are_all_here(&self, run: &Run<'_, S::Reply>) -> bool {
        let silence = run.config.tick * run.config.election_ticks_max;
        let peers = self.raft.status().peers;
        peers.iter().all(|(id, peer)| {
            let heard = self.heard.get(id);
            let is_near = heard.is_some_and(|heard| *heard + silence > run.now);
            is_near && self.keeps_up(peer, run.config.promote_lag_max)
        })
    }

    /// What every step of a merge asks of the leader that proposes it.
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

    /// Whether something this leader proposed may still end a freeze.
    pub(super) fn is_verdict_pending(&self) -> bool {
        self.merging
            .proposed_verdict
            .is_some_and(|entry| self.is_ahead(entry))
    }

    fn is_ahead(&self, entry: EntryId) -> bool {
        self.applied.index < entry.index && self.raft.term() == entry.term
    }

    /// From proposing a freeze until its end is applied, nothing is served and nothing accepted.
    pub(super) fn is_frozen(&self) -> bool {
        let is_proposed = self
            .merging
            .proposed_freeze
            .is_some_and(|entry| self.is_ahead(entry));
        (is_proposed || self.freeze().is_some()) && !planted(Mutant::FreezeForgotten)
    }

    /// The freeze as applied.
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

    /// Forgets what is decided by now.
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
        // A merge that a tombstone told of is a later one: its target may need this peer yet.
        if !self.merging.was_merged_elsewhere && self.merging.unwanted_for.take().is_some() {
            self.become_removed();
        }
        Ok(self.changed_answer())
    }

    /// At the end of a run: a leader whose peers have just got the last of the log does not wait for a
    /// tick.
    pub(super) fn drive_merge(&mut self, run: &mut Run<'_, S::Reply>) {
        self.settle_proposals();
        let term = self.raft.term();
        let is_due = self.freeze().is_some() && self.merging.asked_in != Some(term);
        if is_due && self.is_leader() && self.are_all_caught_up() {
            self.merging.asked_in = Some(term);
            self.ask_target(run);
        }
    }

    /// Whether all peers have durably all that a frozen region ever wrote.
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

    /// What the target, or the region that has absorbed it, knows.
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
        // A merge of which it was told, but not this one, has all of its log only if that ends later.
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

    /// Another peer of the group was destroyed in a merge. The target here, if there is one, may have
    /// yet to come to that.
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

    /// Whether the target, which does not live here, may yet come to life with what it had before it
    /// absorbed this region: in a split of an older region that still holds its keys. Then it will
    /// look for this peer.
    pub(crate) fn may_be_looked_for(&self, range_owners: &RangeOwners) -> bool {
        let merge_target = self.merging.unwanted_for.as_ref();
        merge_target.is_some_and(|merge_target| match &merge_target.start {
            Some(start) => {
                range_owners.is_held_by_older_region(start, merge_target.group, self.group)
            }
            None => true,
        })
    }

    /// The target can never commit: the freeze may end.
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
            // Refused it is tried again: the target is asked every few ticks.
            self.merging.proposed_verdict = self.propose_command(epoch, &rollback, run).ok();
        }
    }

    /// Told to go. A frozen one asks first whether its target here has yet to absorb it; one that the
    /// target waits for does not go.
    pub(super) fn leaves_only_unneeded(&mut self) -> bool {
        let merge_target = self.freeze().map(Freeze::merge_target);
        let is_frozen = merge_target.is_some();
        self.merging.unwanted_for = merge_target.or(self.merging.unwanted_for.take());
        is_frozen || self.is_awaited_by_target()
    }

    /// Whether the target stands before its merge until this peer has stopped.
    pub(super) fn is_awaited_by_target(&self) -> bool {
        self.merging.wanted.is_some()
    }

    /// The target has committed the merge, which proves the freeze to be committed.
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

    /// Stops, if the target wants it and all of the log is applied.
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
                return Some(SourceStopped::Never("it is damaged or on its way out"));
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
            return Some(SourceStopped::Never("another peer of it lives here"));
        }
        if !may_stop || self.applied.index < wanted.prepared.index {
            return None;
        }
        let named = (wanted.target, wanted.prepared);
        match self.freeze().map(|it| (it.target, it.prepared)) {
            Some(frozen) if frozen == named => Some(SourceStopped::Applied),
            _ => Some(SourceStopped::Never("it is not frozen for this")),
        }
    }

    /// The target gets a snapshot of what came of the merge.
    pub(crate) fn on_stop_for_snapshot(&mut self, target: GroupId, run: &mut Run<'_, S::Reply>) {
        let is_busy =
            !self.life.may_stop() || self.offered.is_some() || self.merging.arriving.is_some();
        let answer = if is_busy {
            SourceStopped::Busy
        } else if !self.is_split_flushed() {
            run.effects.flush = true;
            SourceStopped::Busy
        } else {
            // It will be asked again, should the snapshot not be taken.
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

    /// The installation it was to die with does not come about.
    pub(crate) fn resume(&mut self) {
        if self.life.stopped() == Some(Stop::ForSnapshot) {
            self.become_resumed();
        }
    }

    /// The target here was removed, or is damaged, before it absorbed this peer. The group is merged
    /// elsewhere, so this peer is stale, and placement will have it removed.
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

    /// What is recorded of it when it dies.
    pub(super) fn tombstone(&self, merged_into: Option<MergeTarget>) -> TombstoneRecord {
        TombstoneRecord {
            peer: self.peer,
            leftover: self.state.as_ref().map(|state| state.region.clone()),
            parent: self.parent,
            merged_into,
        }
    }

    /// The region that has absorbed this one, of which the target, or a restart, tells.
    pub(super) fn merge_target(&self) -> Option<MergeTarget> {
        match &self.state.as_ref()?.merges.phase {
            MergePhase::Merged { into } => Some(into.clone()),
            MergePhase::Frozen(freeze) if self.life.stopped() == Some(Stop::Applied) => {
                Some(freeze.merge_target())
            }
            MergePhase::Frozen(_) | MergePhase::Apart => None,
        }
    }

    /// It dies beside the record of its target's installation, or because its target has it.
    pub(crate) fn may_be_taken_over(&self) -> bool {
        self.life.stopped().is_some()
    }

    /// What is known of a merge that names `target`: this region, or one that it has absorbed.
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

/// After so many times its patience a leader asks its target to decline, though all peers are ready.
const PATIENCES_MAX: u32 = 4;
