//! Proposes and applies membership changes. The entry's context carries the peers' stores.
//!
//! A single step takes effect directly. Several steps that change the voters enter a joint
//! membership, which is recorded in the roles of the region's peers. The current leader's core then
//! proposes an entry without steps to leave it. A leader may therefore fail at any point of the
//! change (M11).

use std::collections::BTreeSet;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{Configuration, MembershipChange, MessageBody, PeerId, PeerState, PeerStatus};
use tinykv_wal::Record;

use super::voter_check::ChangeRequest;
use super::{NON_MEMBERS_MAX, Replica};
use crate::command::{MembershipContext, PeerChange};
use crate::event::{HibernationMessage, PeerBody, PeerMessage};
use crate::machine::{ReadError, StateMachine};
use crate::outcome::{BusyReason, MembershipRefusal, Refusal};
use crate::region::{Peer, PeerRole, Region, RegionEpoch, RegionState, RoutingRange};
use crate::run::{Run, busy};

/// Ticks before the first repetition of a dismissal.
const DISMISSAL_REPEAT_TICKS: u32 = 160;

impl<S: StateMachine> Replica<S> {
    /// Checks a change, and returns the configuration that it would enter.
    pub(super) fn configuration_after(
        &self,
        epoch: RegionEpoch,
        changes: &[PeerChange],
        run: &Run<'_, S::Reply>,
    ) -> Result<Configuration, Refusal> {
        if self.transfer.is_some() {
            return Err(busy(run.config, BusyReason::Transferring));
        }
        if epoch != self.region.epoch {
            return Err(self.epoch_not_match());
        }
        if self.region.is_joint() || self.raft.is_membership_pending() || self.voter_check.is_some()
        {
            return Err(busy(run.config, BusyReason::MembershipPending));
        }
        let peers = peers_after(&self.region, changes).map_err(Refusal::Membership)?;
        if let [PeerChange::Remove(id) | PeerChange::Demote(id)] = changes[..]
            && id == self.peer.id
        {
            return Err(Refusal::Membership(MembershipRefusal::RemovesLeader(id)));
        }
        let is_behind = |change: &PeerChange| match change {
            PeerChange::Promote(id) => !self.may_promote(*id, run),
            _ => false,
        };
        if changes.iter().any(is_behind) {
            return Err(busy(run.config, BusyReason::LearnerBehind));
        }
        Ok(Region {
            peers,
            ..Region::clone(&self.region)
        }
        .configuration())
    }

    /// Proposes a change, unless the region has changed too much since its request.
    pub(super) fn propose_change(&mut self, request: ChangeRequest, run: &mut Run<'_, S::Reply>) {
        let ChangeRequest {
            epoch,
            changes,
            deadline,
            waiter,
        } = request;
        let proposed = self
            .admit(None, None, deadline, run)
            .and_then(|()| self.admit_unfrozen(run))
            .and_then(|()| self.configuration_after(epoch, &changes, run))
            .and_then(|_| {
                let steps = changes.iter().map(PeerChange::step).collect();
                let context = MembershipContext {
                    epoch,
                    changes,
                    raised_epoch: None,
                }
                .encode();
                let proposed = self
                    .raft
                    .propose_membership(MembershipChange { steps, context });
                proposed.map_err(|error| self.refusal_of(&error, run))
            });
        self.await_admin(proposed, deadline, waiter, run);
    }

    fn may_promote(&self, learner: PeerId, run: &Run<'_, S::Reply>) -> bool {
        let peers = self.raft.status().peers;
        let learner = peers.get(&learner);
        learner.is_some_and(|peer| self.is_caught_up(peer, run.config.promote_lag_max))
    }

    /// Applies a committed change. A rejected change has no effect, identically on every replica.
    pub(super) fn apply_change(
        &mut self,
        change: &MembershipChange,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<Result<(), Refusal>, ReadError> {
        let Some(state) = &self.state else {
            return Err(ReadError(
                "a membership change before the first state".to_owned(),
            ));
        };
        let mut state = state.as_ref().clone();
        if change.steps.is_empty() {
            // Proposed by the leader's core to leave a joint membership.
            state.region.epoch.conf_ver += resolve_joint_roles(&mut state.region.peers);
        } else {
            let context = MembershipContext::decode(&change.context)
                .map_err(|error| ReadError(error.to_string()))?;
            if !context.matches_change(change) {
                return Err(ReadError(
                    "a membership change whose context does not match its steps".to_owned(),
                ));
            }
            match self.check_change(&context) {
                Ok(peers) => state.region.peers = peers,
                Err(refusal) => return Ok(Err(refusal)),
            }
            if !planted(Mutant::EpochUnraised) {
                state.region.epoch.conf_ver += context.changes.len() as u64;
            }
            state.region.epoch = context.raised_epoch.unwrap_or(state.region.epoch);
        }
        self.adopt_membership(change, state, run);
        Ok(Ok(()))
    }

    fn check_change(&self, context: &MembershipContext) -> Result<Vec<Peer>, Refusal> {
        if context.epoch.conf_ver != self.region.epoch.conf_ver || self.region.is_joint() {
            return Err(self.epoch_not_match());
        }
        peers_after(&self.region, &context.changes).map_err(Refusal::Membership)
    }

    fn adopt_membership(
        &mut self,
        change: &MembershipChange,
        state: RegionState,
        run: &mut Run<'_, S::Reply>,
    ) {
        let configuration = self.raft.apply_membership(change);
        assert_eq!(
            configuration,
            state.region.configuration(),
            "group {}: Raft and the region disagree about the membership",
            self.group
        );
        // Persist the commit index. Otherwise a restart may find neither it nor the applied state,
        // and would use the old configuration, whose other voters may be gone by then.
        run.record(Record::HardState {
            group: self.group,
            hard_state: self.raft.hard_state(),
        });
        let before = self.region.clone();
        self.change_state(state, run);
        if self.is_leader() {
            let others = self.region.peers.iter();
            for peer in others.filter(|peer| peer.id != self.peer.id) {
                self.last_heard.entry(peer.id).or_insert(run.now);
            }
        }
        self.queue_dismissals(&before);
    }

    /// Queues removed peers for dismissal. A leader dismisses them once their votes cannot be
    /// needed ([`tinykv_raft::Raft::may_dismiss`]). Until then a removed peer votes, even if it
    /// knows of its removal.
    fn queue_dismissals(&mut self, before: &Region) {
        for removed in before
            .peers
            .iter()
            .filter(|peer| self.region.peer(peer.id).is_none())
        {
            self.sending.remove(&removed.id);
            self.last_heard.remove(&removed.id);
            if removed.id != self.peer.id && self.is_leader() {
                self.dismissing.push(*removed);
            }
        }
    }

    /// Sends dismissals to removed peers. A peer that misses its dismissal sends a
    /// [`PeerBody::Probe`], unless it is hibernating or bound. The dismissal is therefore repeated
    /// before the group hibernates. A former leader sends `Disown`, also to the peers that it could
    /// not dismiss yet, so that they stop waiting for it.
    pub(super) fn notify_removed_peers(&mut self, run: &mut Run<'_, S::Reply>) {
        if !self.is_leader() {
            self.dismissed.append(&mut self.dismissing);
            for removed in std::mem::take(&mut self.dismissed) {
                self.send_hibernation(removed, HibernationMessage::Disown, run);
            }
        } else if self.raft.may_dismiss() {
            for removed in std::mem::take(&mut self.dismissing) {
                self.send_removed(removed, run);
                self.dismissed.push(removed);
                self.dismissed_ticks = 0;
            }
            let extra = self.dismissed.len().saturating_sub(NON_MEMBERS_MAX);
            self.dismissed.drain(..extra);
        }
    }

    /// Repeats the dismissals sent since the group last hibernated.
    pub(super) fn renotify_removed_peers(&mut self, run: &mut Run<'_, S::Reply>) {
        for removed in std::mem::take(&mut self.dismissed) {
            self.send_removed(removed, run);
        }
    }

    /// Repeats the dismissals at doubling intervals, until the group hibernates. A peer that was
    /// down may have lost the log that names the others, and then cannot ask them.
    pub(super) fn maybe_repeat_dismissals(&mut self, ticks: u32, run: &mut Run<'_, S::Reply>) {
        if self.dismissed.is_empty() {
            return;
        }
        let round = |ticks: u32| (ticks / DISMISSAL_REPEAT_TICKS).checked_ilog2();
        let before = round(self.dismissed_ticks);
        self.dismissed_ticks = self.dismissed_ticks.saturating_add(ticks);
        if round(self.dismissed_ticks) > before && self.is_leader() {
            for removed in &self.dismissed {
                self.send_removed(*removed, run);
            }
        }
    }

    fn send_removed(&self, removed: Peer, run: &mut Run<'_, S::Reply>) {
        let gone = self.envelope(removed, PeerBody::Gone);
        run.effects.messages_after_persist.push(gone);
    }

    pub(super) fn envelope(&self, to: Peer, body: PeerBody) -> PeerMessage {
        PeerMessage {
            group: self.group,
            from: self.peer,
            to,
            epoch: self.epoch(),
            keep_after: if self.is_leader() {
                self.keep_after()
            } else {
                Default::default()
            },
            range: self.range_for(to.id, &body),
            body,
        }
    }

    /// Returns the range to attach to a message for a peer that may not exist yet or may have no
    /// region.
    fn range_for(&self, to: PeerId, body: &PeerBody) -> Option<RoutingRange> {
        let PeerBody::Raft(message) = body else {
            return None;
        };
        let is_told = match &message.body {
            MessageBody::VoteRequest(_) => self.state.is_some(),
            // A known peer that has gone silent may have been lost with its store's log (D6).
            MessageBody::Append(_) | MessageBody::Snapshot(_) => {
                let status = self.raft.peer_status(to);
                let exists = |it: PeerStatus| it.state == PeerState::Replicate && it.active;
                !status.is_some_and(exists)
            }
            _ => false,
        };
        is_told.then(|| self.region.range())
    }

    /// Returns whether a peer has the region and is replicating within `lag_max` entries. A learner
    /// that has never replied might not exist, and as a voter it would only raise the quorum.
    pub(super) fn is_caught_up(&self, peer: &PeerStatus, lag_max: u64) -> bool {
        peer.state == PeerState::Replicate
            && peer.matched >= self.log.truncated.index
            && self.raft.commit().0.saturating_sub(peer.matched.0) <= lag_max
    }
}

/// Maximum number of steps in one change.
const STEPS_MAX: usize = 16;

/// Returns the region's peers after `changes`, or the reason the changes are invalid.
pub(super) fn peers_after(
    region: &Region,
    changes: &[PeerChange],
) -> Result<Vec<Peer>, MembershipRefusal> {
    if changes.is_empty() || changes.len() > STEPS_MAX {
        return Err(MembershipRefusal::StepCount {
            steps: changes.len(),
            steps_max: STEPS_MAX,
        });
    }
    let mut peers = region.peers.clone();
    let mut named = BTreeSet::new();
    for change in changes {
        if !named.insert(change.peer()) {
            return Err(MembershipRefusal::NamedTwice(change.peer()));
        }
        apply_step(&mut peers, *change)?;
    }
    let voters = |peers: &[Peer], role| -> BTreeSet<PeerId> {
        let of_role = peers.iter().filter(|peer| peer.role == role);
        of_role.map(|peer| peer.id).collect()
    };
    let mut after = voters(&peers, PeerRole::Voter);
    after.append(&mut voters(&peers, PeerRole::IncomingVoter));
    if after.is_empty() {
        return Err(MembershipRefusal::LastVoter);
    }
    let is_simple = changes.len() == 1 || after == voters(&region.peers, PeerRole::Voter);
    if is_simple {
        resolve_joint_roles(&mut peers);
    }
    peers.sort_by_key(|peer| peer.id);
    Ok(peers)
}

/// Applies one step to `peers`, using joint roles.
fn apply_step(peers: &mut Vec<Peer>, change: PeerChange) -> Result<(), MembershipRefusal> {
    let id = change.peer();
    let at = peers.iter().position(|peer| peer.id == id);
    if let PeerChange::AddLearner(peer) = change {
        if at.is_some() {
            return Err(MembershipRefusal::PeerExists(id));
        }
        if peers.iter().any(|other| other.store == peer.store) {
            return Err(MembershipRefusal::StoreHasPeer(peer.store));
        }
        peers.push(Peer::learner(id, peer.store));
        return Ok(());
    }
    let at = at.ok_or(MembershipRefusal::PeerUnknown(id))?;
    match (change, peers[at].role) {
        (PeerChange::Promote(_), PeerRole::Learner) => peers[at].role = PeerRole::IncomingVoter,
        (PeerChange::Promote(_), _) => return Err(MembershipRefusal::NotALearner(id)),
        (PeerChange::Demote(_), PeerRole::Voter) => peers[at].role = PeerRole::DemotingVoter,
        (PeerChange::Demote(_), _) => return Err(MembershipRefusal::NotAVoter(id)),
        (_, PeerRole::Voter) => peers[at].role = PeerRole::LeavingVoter,
        _ => {
            peers.remove(at);
        }
    }
    Ok(())
}

/// Resolves joint roles to their final roles, and returns the number of affected peers.
pub(super) fn resolve_joint_roles(peers: &mut Vec<Peer>) -> u64 {
    let concerned = peers.iter().filter(|peer| peer.role.is_joint()).count() as u64;
    peers.retain(|peer| peer.role != PeerRole::LeavingVoter);
    for peer in peers {
        match peer.role {
            PeerRole::IncomingVoter => peer.role = PeerRole::Voter,
            PeerRole::DemotingVoter => peer.role = PeerRole::Learner,
            PeerRole::Voter | PeerRole::Learner | PeerRole::LeavingVoter => {}
        }
    }
    concerned
}
