//! The conditions under which a group hibernates and wakes. The crate documentation explains why
//! this is safe.

use std::collections::BTreeSet;
use std::time::Duration;

use tinykv_raft::{LogIndex, MessageBody, PeerId, Role, Term};

use super::{Replica, TickRate};
use crate::event::{HibernationMessage, PeerBody, PeerMessage};
use crate::machine::StateMachine;
use crate::region::{Peer, StoreId};
use crate::run::Run;

/// Ticks between a leader's hibernation proposals. Coprime to the check-quorum interval, because
/// each check resets the peers' activity flags.
const PROPOSAL_INTERVAL_TICKS: u32 = 7;

/// Minimum ticks for which a follower watches its leader's store after a hibernation proposal.
const WATCH_TICKS: u32 = 10 * PROPOSAL_INTERVAL_TICKS;

/// A peer's progress towards hibernation.
#[derive(Debug, Default)]
pub(super) struct IdleState {
    /// Consecutive ticks without a request or a change.
    idle_ticks: u32,
    /// Whether a request arrived since the last tick.
    is_used: bool,
    /// The last log index at the previous tick.
    last: LogIndex,
    /// On a leader, the peers that agreed to the last hibernation proposal.
    agreed: BTreeSet<PeerId>,
    /// On a follower, the remaining ticks for which it watches the leader's store.
    watch_ticks: u32,
    /// Whether the peer was hibernating at the end of the last run.
    was_hibernating: bool,
}

impl<S: StateMachine> Replica<S> {
    /// Returns whether the peer is hibernating and needs no ticks.
    pub(crate) fn is_hibernating(&self) -> bool {
        self.raft.is_hibernating() && self.is_quiescent()
    }

    /// Returns whether the driver has no work in progress outside the Raft core.
    pub(super) fn is_quiescent(&self) -> bool {
        let is_in_service = self.lifecycle.may_hibernate()
            && !self.is_below_split_floor()
            && !self.campaigns_first
            && self.freeze().is_none()
            && self.merging.is_idle()
            && self.campaign_at.is_none();
        let is_nothing_moved = self.offered.is_none()
            && self.snapshots_wanted.is_empty()
            && self.sending.is_empty()
            && self.transfer.is_none()
            && self.voter_check.is_none()
            && self.dismissing.is_empty();
        let is_nothing_applied = self.committed.is_empty()
            && self.parked.is_none()
            && self.splitting.is_none()
            && self.proposed_split.is_none()
            && !self.raft.is_membership_pending();
        is_in_service && is_nothing_moved && is_nothing_applied && self.requests.len() == 0
    }

    /// Returns the stores that must be fresh for this peer to hibernate, if it is hibernating or
    /// about to.
    pub(crate) fn stores_watched(&self, limit: Option<u32>) -> BTreeSet<StoreId> {
        let is_ending = self.lifecycle.is_damaged() || self.lifecycle.is_removing();
        let Some(limit) = limit.filter(|_| !is_ending) else {
            return BTreeSet::new();
        };
        let is_hibernating = self.raft.is_hibernating();
        if self.is_leader() {
            let is_watching = is_hibernating || self.idle.idle_ticks >= limit;
            let others = self.other_peers().filter(|_| is_watching);
            others.map(|peer| peer.store).collect()
        } else {
            let is_watching = is_hibernating || self.idle.watch_ticks > 0;
            let leader = self.other_leader().filter(|_| is_watching);
            leader.map(|peer| peer.store).into_iter().collect()
        }
    }

    pub(super) fn other_peers(&self) -> impl Iterator<Item = Peer> {
        let own = self.peer.id;
        let peers = self.region.peers.iter().copied();
        peers.filter(move |peer| peer.id != own)
    }

    /// Returns whether this leader is about to propose hibernation. It then sends heartbeats at the
    /// full rate, which announce its commit index and reveal reads under its lease.
    pub(super) fn nears_hibernation(&self, limit: Option<u32>) -> bool {
        self.is_leader()
            && self.absent.is_empty()
            && limit.is_some_and(|limit| self.idle.idle_ticks >= slow_ticks_max(limit))
    }

    /// Counts idle ticks. A leader that has been idle long enough proposes hibernation to the other
    /// peers.
    pub(super) fn maybe_hibernate(&mut self, ticks: u32, run: &mut Run<'_, S::Reply>) {
        let Some(limit) = run.config.hibernate_after_ticks else {
            return;
        };
        let last = self.raft.last().index;
        let is_idle = !self.idle.is_used && last == self.idle.last && self.is_quiescent();
        self.idle.is_used = false;
        self.idle.last = last;
        if !is_idle {
            self.idle.agreed.clear();
            self.idle.idle_ticks = 0;
            self.idle.watch_ticks = 0;
            return;
        }
        let idle_ticks = self.idle.idle_ticks;
        let slowly = idle_ticks.saturating_add(ticks).min(slow_ticks_max(limit));
        self.idle.idle_ticks = slowly.max(idle_ticks.saturating_add(1));
        self.idle.watch_ticks = self.idle.watch_ticks.saturating_sub(ticks);
        let since = self.idle.idle_ticks.checked_sub(limit);
        let is_due = since.is_some_and(|ticks| ticks.is_multiple_of(PROPOSAL_INTERVAL_TICKS));
        if is_due && self.is_leader() && self.raft.may_hibernate() && self.are_others_fresh(run) {
            let term = self.raft.term();
            self.idle.agreed.clear();
            self.broadcast_hibernation(HibernationMessage::Ask { term, last }, run);
            self.hibernate_if_agreed(term, last, run);
        }
    }

    fn are_others_fresh(&self, run: &Run<'_, S::Reply>) -> bool {
        self.other_peers()
            .all(|peer| run.fresh.contains(&peer.store))
    }

    pub(super) fn broadcast_hibernation(
        &self,
        rest: HibernationMessage,
        run: &mut Run<'_, S::Reply>,
    ) {
        for peer in self.other_peers() {
            self.send_hibernation(peer, rest, run);
        }
    }

    pub(super) fn send_hibernation(
        &self,
        peer: Peer,
        rest: HibernationMessage,
        run: &mut Run<'_, S::Reply>,
    ) {
        let message = self.envelope(peer, PeerBody::Hibernation(rest));
        run.effects.messages.push(message);
    }

    pub(super) fn on_hibernation_message(
        &mut self,
        from: Peer,
        rest: HibernationMessage,
        run: &mut Run<'_, S::Reply>,
    ) {
        match rest {
            HibernationMessage::Ask { term, last } => {
                if self.agrees_to_hibernate(from, term, last, run) {
                    self.idle.watch_ticks = WATCH_TICKS;
                    if run.fresh.contains(&from.store) {
                        self.send_hibernation(from, HibernationMessage::Agree { term, last }, run);
                    }
                }
            }
            HibernationMessage::Agree { term, last } => {
                self.idle.agreed.insert(from.id);
                self.hibernate_if_agreed(term, last, run);
            }
            HibernationMessage::Sleep { term, last } => {
                if self.agrees_to_hibernate(from, term, last, run)
                    && run.fresh.contains(&from.store)
                {
                    self.raft.hibernate();
                }
            }
            HibernationMessage::Wake => {
                if self.is_leader() {
                    self.raft.wake(run.now);
                    self.raft.send_heartbeats();
                }
            }
            HibernationMessage::Disown => {
                if !self.is_leader() && self.raft.leader() == Some(from.id) {
                    self.on_leader_dead(Duration::ZERO, from.store, run);
                }
            }
        }
    }

    /// Returns whether this follower is idle and has the leader's term and last index.
    fn agrees_to_hibernate(
        &self,
        leader: Peer,
        term: Term,
        last: LogIndex,
        run: &Run<'_, S::Reply>,
    ) -> bool {
        run.config.hibernate_after_ticks.is_some()
            && self.raft.role() == Role::Follower
            && (self.raft.term(), self.raft.leader()) == (term, Some(leader.id))
            && self.raft.last().index == last
            // The leader's store must be known, because its loss has to wake this peer.
            && self.leader().is_some_and(|it| it.store == leader.store)
            && self.is_quiescent()
            && self.raft.may_hibernate()
    }

    fn hibernate_if_agreed(&mut self, term: Term, last: LogIndex, run: &mut Run<'_, S::Reply>) {
        let limit = run.config.hibernate_after_ticks;
        let is_as_asked = self.is_leader()
            && (self.raft.term(), self.raft.last().index) == (term, last)
            && limit.is_some_and(|limit| self.idle.idle_ticks >= limit)
            && !self.idle.is_used
            && self.is_quiescent();
        let is_agreed = self
            .other_peers()
            .all(|peer| self.idle.agreed.contains(&peer.id));
        if is_as_asked && is_agreed && self.are_others_fresh(run) && self.raft.hibernate() {
            self.broadcast_hibernation(HibernationMessage::Sleep { term, last }, run);
            self.renotify_removed_peers(run);
        }
    }

    /// Records a client request. A leader wakes by handling the request. A hibernating follower
    /// wakes explicitly, because it does not know whether its leader still leads.
    pub(super) fn on_client_request(&mut self, run: &mut Run<'_, S::Reply>) {
        self.idle.is_used = true;
        self.wake_with_leader(run);
    }

    /// Records lease reads that bypassed the shard. A hibernating peer has no lease, so there is no
    /// need to wake.
    pub(crate) fn on_read_in_lease(&mut self) {
        self.idle.is_used = true;
    }

    /// Wakes a leader whose followers are read.
    pub(crate) fn on_lease_wanted(&mut self, now: Duration) {
        if self.is_leader() {
            self.idle.is_used = true;
            self.raft.wake(now);
        }
    }

    /// Wakes a hibernating follower and its leader. If the leader sends no heartbeat, the follower
    /// is free to elect another.
    pub(super) fn wake_with_leader(&mut self, run: &mut Run<'_, S::Reply>) {
        if !self.raft.is_hibernating() || self.is_leader() {
            return;
        }
        self.raft.wake(run.now);
        if let Some(leader) = self.leader() {
            self.send_hibernation(leader, HibernationMessage::Wake, run);
        }
    }

    /// Returns whether `message` is a vote request to a hibernating peer, and forgets the leader if
    /// it is the sender. Called before the message is stepped.
    pub(super) fn check_vote_while_hibernating(&mut self, message: &PeerMessage) -> bool {
        let PeerBody::Raft(raft) = &message.body else {
            return false;
        };
        let is_request = matches!(raft.body, MessageBody::VoteRequest(_));
        if !is_request || !self.raft.is_hibernating() {
            return false;
        }
        if self.raft.leader() == Some(raft.from) {
            self.raft.forget_leader();
        }
        true
    }

    /// Wakes a hibernating leader that has a peer on the lost store.
    pub(crate) fn on_store_lost(&mut self, store: StoreId, run: &Run<'_, S::Reply>) {
        if self.is_leader() && self.region.peer_on(store).is_some() {
            self.raft.wake(run.now);
        }
    }

    /// Notifies the followers, which may be hibernating, that this leader cannot continue.
    pub(super) fn release_followers(&self, run: &mut Run<'_, S::Reply>) {
        if self.is_leader() {
            self.broadcast_hibernation(HibernationMessage::Disown, run);
        }
    }

    /// Returns whether this peer is a hibernating follower of a leader on `store`.
    pub(crate) fn hibernates_with_leader_on(&self, store: StoreId) -> bool {
        let leader = self.leader().filter(|_| !self.is_leader());
        self.raft.is_hibernating() && leader.is_some_and(|leader| leader.store == store)
    }

    /// Resets the idle and last-heard times of a peer that woke in this run, so that its
    /// hibernation does not count as silence of the other peers. Neither does a slow pace, except
    /// for absent peers.
    pub(super) fn reset_timers_if_woken(&mut self, run: &Run<'_, S::Reply>) {
        let sleeps = self.raft.is_hibernating();
        let has_woken = std::mem::replace(&mut self.idle.was_hibernating, sleeps) && !sleeps;
        if has_woken {
            self.idle.idle_ticks = 0;
        }
        if has_woken || self.timer.tick_rate == TickRate::Slow {
            for (peer, heard) in &mut self.last_heard {
                if !self.absent.contains(peer) {
                    *heard = run.now;
                }
            }
        }
    }
}

/// Returns the idle ticks that a leader may spend at a slow pace, if it hibernates after `limit`.
fn slow_ticks_max(limit: u32) -> u32 {
    limit - PROPOSAL_INTERVAL_TICKS.min(limit / 2)
}
