//! Read-only accessors for a group's state.

use std::time::Duration;

use tinykv_mutants::{Mutant, planted};

use crate::raft::{Raft, RoleState};
use crate::ready::ReadyNumber;
use crate::status::{Lease, PeerStatus, Role, Status};
use crate::types::{Configuration, EntryId, LogIndex, PeerId, Term};

impl Raft {
    /// Returns the lease, if any. Compare `valid_until` with the clock *after* taking the read's
    /// snapshot. There is no lease until this peer has applied the first entry of its term. Any
    /// input can change the lease, so publish it after every batch of input, before sending the
    /// resulting messages.
    pub fn lease(&self) -> Option<Lease> {
        let RoleState::Leader(lead) = &self.role_state else {
            return None;
        };
        let is_early = self.log.applied() < lead.term_start;
        if (is_early && !planted(Mutant::LeaseBeforeOwnEntry))
            || !self.configuration.is_voter(self.config.id)
        {
            return None;
        }
        let drift = if planted(Mutant::LeaseWithoutDrift) {
            0
        } else {
            self.config.drift_percent
        };
        let length = self.round_hold * (100 - drift) / (100 + drift);
        Some(Lease {
            term: self.term,
            valid_until: lead.lease_since()? + length,
        })
    }

    /// Returns whether this peer leads, or has a leader and has applied all that it missed without one.
    /// It can then lack at most the bytes that were written since.
    pub fn is_caught_up(&self) -> bool {
        let has_applied = self.caught_up_at.is_some_and(|at| self.log.applied() >= at);
        self.role() == Role::Leader || (self.leader.is_some() && has_applied)
    }

    /// Returns a copy of the group's state.
    pub fn status(&self) -> Status {
        let lead = match &self.role_state {
            RoleState::Leader(lead) => Some(lead),
            _ => None,
        };
        let peers = lead.iter().flat_map(|lead| &lead.progress);
        Status {
            id: self.config.id,
            role: self.role(),
            leader: self.leader,
            hard_state: self.hard_state(),
            applied: self.log.applied(),
            durable: self.persistence.durable(),
            last: self.log.last(),
            truncated: self.log.truncated(),
            memory_bytes: self.log.memory_bytes(),
            uncommitted_bytes: lead.map_or(0, |lead| lead.uncommitted_bytes),
            configuration: self.configuration.clone(),
            peers: peers
                .map(|(id, progress)| (*id, progress.status()))
                .collect(),
            transfer: self.transferring(),
            seq: lead.map_or_else(Default::default, |lead| lead.seq),
            confirmed: lead.map_or_else(Default::default, |lead| lead.confirmed.seq),
            lease: self.lease(),
            vote_hold_until: self.vote_hold_until(),
        }
    }

    /// Returns the replication progress of `peer`, if this peer is the leader.
    pub fn peer_status(&self, peer: PeerId) -> Option<PeerStatus> {
        match &self.role_state {
            RoleState::Leader(lead) => Some(lead.progress.get(&peer)?.status()),
            _ => None,
        }
    }

    /// Returns the time at which this peer's vote holds end. A bond may last longer.
    pub fn vote_hold_until(&self) -> Duration {
        self.vote_hold
            .until
            .max(self.restart_until)
            .max(self.child_hold_until)
    }

    /// Returns this peer's id.
    pub fn id(&self) -> PeerId {
        self.config.id
    }

    /// Returns this peer's role.
    pub fn role(&self) -> Role {
        match self.role_state {
            RoleState::Follower => Role::Follower,
            RoleState::PreCandidate(_) => Role::PreCandidate,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }

    /// Returns the current term.
    pub fn term(&self) -> Term {
        self.term
    }

    /// Returns the leader of the current term, if known.
    pub fn leader(&self) -> Option<PeerId> {
        self.leader
    }

    /// Returns the target of the leader transfer in progress, if any.
    pub fn transferring(&self) -> Option<PeerId> {
        match &self.role_state {
            RoleState::Leader(lead) => lead.transfer.as_ref().map(|transfer| transfer.target),
            _ => None,
        }
    }

    /// Returns the highest index known to be committed.
    pub fn commit(&self) -> LogIndex {
        self.log.commit()
    }

    /// Returns the entry at the commit index.
    pub fn last_committed(&self) -> EntryId {
        self.log.id(self.log.commit())
    }

    /// Returns the last index that is durable in this peer's log.
    pub fn durable(&self) -> LogIndex {
        self.persistence.durable()
    }

    /// Returns the last Ready whose write has not been reported as durable.
    pub fn unpersisted(&self) -> Option<ReadyNumber> {
        self.persistence.last_in_progress()
    }

    /// Returns whether this peer can commit or apply more as soon as its own writes are durable. A
    /// leader cannot before another peer has acknowledged them.
    pub fn awaits_own_write(&self) -> bool {
        let durable = self.persistence.durable();
        self.log.commit() > durable
            || match &self.role_state {
                RoleState::Follower => false,
                RoleState::PreCandidate(_) | RoleState::Candidate(_) => true,
                RoleState::Leader(lead) => {
                    self.configuration.is_only_voter(self.config.id)
                        || lead.progress.values().any(|peer| peer.matched > durable)
                }
            }
    }

    /// Returns the applied index.
    pub fn applied(&self) -> LogIndex {
        self.log.applied()
    }

    /// Returns the id of the last entry in the log.
    pub fn last(&self) -> EntryId {
        self.log.last()
    }

    /// Returns the term of the entry at `index`, if it is in the log or is the last compacted
    /// entry.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.term(index)
    }

    /// Returns the current membership.
    pub fn configuration(&self) -> &Configuration {
        &self.configuration
    }
}
