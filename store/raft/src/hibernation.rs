//! Hibernation: an idle group needs no ticks and sends no messages.
//!
//! The drivers agree when to hibernate: the leader's driver asks the others, and each calls
//! [`Raft::hibernate`], which refuses if work is pending. The drivers also track whether the
//! leader's store is alive, with one heartbeat per pair of stores instead of one per group. If it
//! is not, they call [`Raft::campaign`].
//!
//! Hibernation saves resources and never affects safety. No vote hold is shortened, and the lease
//! expires because no new rounds start. A hibernating follower refuses votes, one vote hold at a
//! time, because its leader's silence does not indicate a failure. Any work wakes the peer: a
//! client request, a message from the leader, or a vote request to a hibernating leader.

use std::time::Duration;

use crate::raft::{Raft, RoleState};
use crate::status::PeerState;
use crate::types::LogIndex;

impl Raft {
    /// Returns whether this peer is idle: all entries are committed, applied and durable. A leader
    /// also requires that every peer is known to be caught up.
    pub fn may_hibernate(&self) -> bool {
        let last = self.log.last().index;
        let is_settled = self.log.applied() == last
            && self.persistence.durable() == last
            && self.persistence.is_idle()
            && self.installing.is_none()
            && !self.configuration.is_joint();
        let is_at_rest = match &self.role_state {
            RoleState::Follower => self.leader.is_some(),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => false,
            RoleState::Leader(lead) => {
                let knows_all = lead.progress.values().all(|progress| {
                    progress.state == PeerState::Replicate
                        && progress.matched == last
                        && progress.commit_sent == last
                        && progress.active
                });
                // Leadership is offered at a quorum check, for which a hibernating peer gets no ticks.
                let mut voters = self.configuration.voters.iter();
                let has_offered = self.wants_leadership()
                    || voters.all(|it| *it == self.config.id || lead.offered.contains(it));
                knows_all && has_offered && lead.transfer.is_none() && lead.pending_reads() == 0
            }
        };
        is_settled && is_at_rest && self.log.applied() > LogIndex(0)
    }

    /// Starts hibernating if the peer is idle, and returns whether it is hibernating. Ticks have no
    /// effect until it wakes.
    pub fn hibernate(&mut self) -> bool {
        if !self.hibernating && self.may_hibernate() {
            self.hibernating = true;
            if let RoleState::Leader(lead) = &mut self.role_state {
                // A pending heartbeat would wake the followers that were just asked to hibernate.
                for progress in lead.progress.values_mut() {
                    progress.heartbeat_due = false;
                }
            }
        }
        self.hibernating
    }

    /// Returns whether the peer is hibernating.
    pub fn is_hibernating(&self) -> bool {
        self.hibernating
    }

    /// Wakes the peer if it is hibernating. A leader sends heartbeats immediately and restarts its
    /// check-quorum interval. A follower restarts its election timeout.
    pub fn wake(&mut self, now: Duration) {
        self.advance_clock(now);
        self.leave_hibernation();
    }

    /// Wakes the peer if it is the leader, because a request has arrived.
    pub(crate) fn wake_leader(&mut self) {
        if matches!(self.role_state, RoleState::Leader(_)) {
            self.leave_hibernation();
        }
    }

    pub(crate) fn leave_hibernation(&mut self) {
        if !self.hibernating {
            return;
        }
        self.hibernating = false;
        self.randomize_timeout();
        if let RoleState::Leader(lead) = &mut self.role_state {
            lead.quorum_elapsed = 0;
            lead.heartbeat_elapsed = 0;
            for progress in lead.progress.values_mut() {
                progress.active = true;
                progress.heartbeat_due = true;
            }
        }
    }
}
