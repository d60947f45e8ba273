//! Support: one promise between two stores replaces the heartbeats of all their groups.
//!
//! A store *supports* another by answering its heartbeats. Each answer promises a vote hold, and
//! belongs to a [`SupportEpoch`]. The supporter may withdraw an epoch at any time, and never answers
//! in it again. The drivers exchange these heartbeats; this module connects a group to them.
//!
//! A follower that accepts a round while its store supports the leader's store is *bound* to that
//! epoch, and says so in its reply.
//!
//! **Invariant (C7).** A bound peer neither votes nor campaigns until the last promise of its epoch
//! has expired, unless its leader has released it with a transfer token or it has followed a later
//! leader.
//!
//! A leader whose bound peers form a quorum with it therefore has a lease for as long as their
//! stores' promises last, without sending a round.
//!
//! * The peer does not read a clock to end its bond. It is bound until its driver reports the
//!   withdrawal, and then observes an ordinary vote hold until the last promise expires.
//! * A restart forgets all bonds. It also ends all epochs, and the hold after a restart covers the
//!   longest promise.
//! * A leader that abandons a transfer forgets all bonds, because the token may have released them.
//! * A later leader was elected by a quorum of free peers, so the bound ones can no longer form one.
//!
//! A settled group needs few ticks ([`Raft::may_tick_slowly`]). Its timers keep running, so a lost
//! message or a vanished leader is still detected. A bound peer that suspects its leader asks its
//! store to withdraw the epoch. That wakes all groups of the two stores for one round, after which
//! the healthy ones are bound to a new epoch.

use std::time::Duration;

use tinykv_mutants::{Mutant, planted};

use crate::message::TransferToken;
use crate::progress::Progress;
use crate::raft::{Raft, RoleState};
use crate::types::{EntryId, PeerId, Term};

/// One uninterrupted period in which a store supports another. The supporter's epochs increase, also
/// across its restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SupportEpoch(pub u64);

/// A follower's promise to its leader, which its store renews.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SupportBond {
    epoch: SupportEpoch,
    leader: PeerId,
    term: Term,
    /// Whether another peer has campaigned, or a heartbeat is overdue, since the leader's last message.
    is_leader_suspected: bool,
}

impl Raft {
    /// Makes this peer rely on support when it leads, and ask for the shorter `vote_hold` in its
    /// rounds. The hold can never be lengthened again, because earlier rounds would not cover it.
    pub fn use_support(&mut self, vote_hold: Duration) {
        self.uses_support = true;
        self.round_hold = self.round_hold.min(vote_hold);
    }

    /// Returns the number of bound peers that a lease needs, and all bound voters, if there are
    /// enough. They extend the lease of [`Raft::lease`], and count only while there is one.
    pub fn supporters(
        &self,
    ) -> Option<(usize, impl Iterator<Item = (PeerId, SupportEpoch)> + Clone)> {
        let RoleState::Leader(lead) = &self.role_state else {
            return None;
        };
        if !self.uses_support || self.hibernating || self.configuration.is_joint() {
            return None;
        }
        let voters = &self.configuration.voters;
        let bound = voters
            .iter()
            .filter_map(|peer| Some((*peer, lead.progress.get(peer)?.support?)));
        let needed = voters.len() / 2;
        (bound.clone().count() >= needed).then_some((needed, bound))
    }

    /// Returns whether the stores' heartbeats currently detect every failure that this peer has to
    /// handle quickly. The driver may then tick it far less often.
    ///
    /// A leader with a bound quorum does not wait for a silent peer that `is_absent`. The driver must
    /// then notice the return of that peer's store.
    pub fn may_tick_slowly(&self, is_absent: impl Fn(PeerId) -> bool) -> bool {
        match &self.role_state {
            RoleState::Follower => {
                // A leader that is no longer a voter neither leads nor campaigns. If its last messages
                // are lost, only this peer's timer starts an election.
                let is_voter = |peer| self.configuration.is_voter(peer);
                self.is_bound_to_leader()
                    && self.leader.is_some_and(is_voter)
                    && self.configuration.contains(self.config.id)
                    && !self.doubts_leader()
                    && self.wake_at.is_none()
                    && self.pending_timeout_now.is_none()
            }
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => false,
            RoleState::Leader(lead) => {
                let last = self.log.last().index;
                let needs_no_ticks = |(id, peer): (&PeerId, &Progress)| {
                    (peer.matched == last && peer.is_settled())
                        || (!peer.active && is_absent(*id) && self.supporters().is_some())
                };
                self.uses_support
                    && self.log.applied() == last
                    && lead.transfer.is_none()
                    && lead.pending_reads() == 0
                    && lead.progress.iter().all(needs_no_ticks)
                    && !self.configuration.is_joint()
                    && self.wants_leadership()
            }
        }
    }

    /// Returns the last committed entry, if this leader has not announced it to every peer. The
    /// driver may pass it to their [`Raft::learn_commit`] instead of waiting for the next round.
    pub fn unannounced_commit(&self) -> Option<EntryId> {
        let RoleState::Leader(lead) = &self.role_state else {
            return None;
        };
        let commit = self.log.commit();
        let is_news = lead.progress.values().any(|it| it.commit_sent < commit);
        is_news.then(|| self.log.id(commit))
    }

    /// Returns whether this bound peer has seen a campaign, or has missed a heartbeat, since its
    /// leader's last message. The driver should ask the leader for a heartbeat ([`Raft::send_heartbeats`]).
    pub fn doubts_leader(&self) -> bool {
        self.bond.is_some_and(|bond| bond.is_leader_suspected)
    }

    /// Sends heartbeats with the next Ready, if this peer leads.
    pub fn send_heartbeats(&mut self) {
        if let RoleState::Leader(lead) = &mut self.role_state {
            for progress in lead.progress.values_mut() {
                progress.heartbeat_due = true;
            }
        }
    }

    /// Ends this peer's bond if it belongs to `epoch`, and returns whether it did. The epoch's last
    /// promise lasts until `hold_until`, and the supported store has been silent for `silent_ticks`.
    pub fn on_support_withdrawn(
        &mut self,
        epoch: SupportEpoch,
        hold_until: Duration,
        silent_ticks: u32,
    ) -> bool {
        if self.bond.take_if(|bond| bond.epoch == epoch).is_none() {
            return false;
        }
        if !planted(Mutant::SupportHoldDropped) {
            self.vote_hold.until = self.vote_hold.until.max(hold_until);
        }
        self.elapsed = self
            .elapsed
            .max(silent_ticks.min(self.config.election_ticks_min - 1));
        true
    }

    /// Forgets the bond of a peer whose store no longer supports this one. Returns whether there was
    /// one.
    pub fn on_support_lost(&mut self, peer: PeerId) -> bool {
        let RoleState::Leader(lead) = &mut self.role_state else {
            return false;
        };
        let progress = lead.progress.get_mut(&peer);
        progress.is_some_and(|it| it.support.take().is_some())
    }

    /// Binds this peer to `epoch`, after it has echoed a round of its leader.
    pub(crate) fn bind(&mut self, leader: PeerId, epoch: SupportEpoch) {
        self.bond = Some(SupportBond {
            epoch,
            leader,
            term: self.term,
            is_leader_suspected: false,
        });
    }

    /// Updates the bond after a message from the leader of the current term.
    pub(crate) fn on_leader_heard(&mut self) {
        self.bond.take_if(|bond| bond.term < self.term);
        if let Some(bond) = &mut self.bond {
            bond.is_leader_suspected = false;
        }
    }

    /// Doubts a leader whose heartbeat is overdue. This peer may only be ticking faster than that
    /// leader, so it asks long before its election timeout.
    pub(crate) fn check_heartbeat_overdue(&mut self) {
        if let Some(bond) = &mut self.bond {
            bond.is_leader_suspected |= self.elapsed > 2 * self.config.heartbeat_ticks;
        }
    }

    /// Ends the bond if `token` covers all rounds that this peer has echoed.
    pub(crate) fn release_bond(&mut self, token: Option<TransferToken>) {
        if token.is_some_and(|token| self.vote_hold.to <= Some(token)) {
            self.bond = None;
        }
    }

    /// Handles a campaign of `candidate`, which a bond forbids this peer to vote for.
    pub(crate) fn on_campaign_while_bound(&mut self, candidate: PeerId) {
        let follows = self.is_bound_to_leader();
        match &mut self.bond {
            Some(bond) if follows && bond.leader != candidate => bond.is_leader_suspected = true,
            _ => self.request_withdrawal(),
        }
    }

    /// Asks the store to withdraw the epoch that binds this peer, if there is one.
    pub(crate) fn request_withdrawal(&mut self) {
        if let Some(bond) = self.bond {
            self.outbox.withdraw = Some(bond.epoch);
        }
    }

    /// Returns the epoch of the bond to the current leader.
    pub(crate) fn bound_epoch(&self) -> Option<SupportEpoch> {
        self.bond
            .filter(|_| self.is_bound_to_leader())
            .map(|bond| bond.epoch)
    }

    fn is_bound_to_leader(&self) -> bool {
        self.bond
            .is_some_and(|bond| (Some(bond.leader), bond.term) == (self.leader, self.term))
    }
}
