//! Membership changes, which are proposed one at a time and take effect when applied (Raft §4.1,
//! §4.3).

use crate::config::JointExit;
use crate::error::ProposeError;
use crate::message::{MessageBody, TimeoutNow, TransferToken};
use crate::progress::Progress;
use crate::raft::{Raft, RoleState, SendTiming};
use crate::types::{Configuration, EntryId, MembershipChange, Payload, PeerId};

impl Raft {
    /// Appends a membership change to the log. A change with several steps that alters the voters
    /// enters a joint configuration. A change without steps leaves it ([`JointExit`] selects the
    /// proposer).
    pub fn propose_membership(
        &mut self,
        change: MembershipChange,
    ) -> Result<EntryId, ProposeError> {
        let leader = self.leader;
        let RoleState::Leader(lead) = &self.role_state else {
            return Err(ProposeError::NotLeader { leader });
        };
        if lead.transfer.is_some() {
            return Err(ProposeError::Transferring);
        }
        if self.log.commit() < lead.term_start {
            return Err(ProposeError::TermNotCommitted);
        }
        let is_pending = !self.memberships.is_empty();
        if is_pending || self.log.applied() < lead.membership_floor {
            return Err(ProposeError::MembershipPending);
        }
        self.configuration
            .try_change(&change)
            .map_err(ProposeError::InvalidChange)?;
        Ok(self.append_as_leader(Payload::Membership(change)))
    }

    /// Returns whether the log contains, or may contain, an unapplied membership change.
    pub fn is_membership_pending(&self) -> bool {
        let is_early = match &self.role_state {
            RoleState::Leader(lead) => self.log.applied() < lead.membership_floor,
            _ => false,
        };
        is_early || !self.memberships.is_empty()
    }

    /// Returns whether this leader may dismiss peers that are not in the current configuration.
    ///
    /// Until then their votes may be needed: a majority that logged the removal, but crashed before
    /// learning that it is committed, holds elections with the old configuration. A removed peer
    /// therefore keeps its log and continues to vote, even after applying its own removal, until a
    /// leader dismisses it.
    pub fn may_dismiss(&self) -> bool {
        match &self.role_state {
            RoleState::Leader(lead) => self.log.commit() >= lead.dismissal_index,
            _ => false,
        }
    }

    /// Applies a committed membership entry and returns the new configuration.
    ///
    /// Call it in log order, before [`on_applied`](Raft::on_applied) for the entry's index. To
    /// reject a change, the driver passes one without steps, and must do so on every peer. Leaving
    /// a joint configuration cannot be rejected.
    pub fn apply_membership(&mut self, change: &MembershipChange) -> Configuration {
        self.configuration = self.configuration.changed_by(change);
        let is_voter = self.configuration.is_voter(self.config.id);
        match &self.role_state {
            RoleState::Leader(_) if is_voter => self.lead_in_new_configuration(),
            RoleState::Leader(_) => self.hand_over(),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) if !is_voter => self.step_down(),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => self.count_votes(),
            RoleState::Follower => {}
        }
        self.configuration.clone()
    }

    fn lead_in_new_configuration(&mut self) {
        let next = self.log.last().index.next();
        let RoleState::Leader(lead) = &mut self.role_state else {
            return;
        };
        let peers = self.configuration.peers();
        let count = lead.progress.len();
        lead.progress.retain(|peer, _| peers.contains(peer));
        let is_anybody_gone = lead.progress.len() < count;
        for peer in peers {
            if peer != self.config.id {
                lead.progress
                    .entry(peer)
                    .or_insert_with(|| Progress::new(next));
            }
        }
        let target = lead.transfer.as_ref().map(|transfer| transfer.target);
        if target.is_some_and(|target| !self.configuration.voters.contains(&target)) {
            lead.abandon_transfer();
        }
        if is_anybody_gone {
            // Every peer that stores this entry also stores a commit index that covers the removal.
            lead.dismissal_index = next;
            self.append_as_leader(Payload::Empty);
        }
        self.advance_commit();
        self.advance_confirmed();
    }

    /// Steps down after losing voter status, and asks the most up-to-date voter to campaign
    /// immediately. This leader's lease has ended, so the vote holds that protected it need not
    /// delay the election.
    fn hand_over(&mut self) {
        let RoleState::Leader(lead) = &self.role_state else {
            return;
        };
        let token = TransferToken {
            term: self.term,
            seq: lead.seq,
        };
        let progress = |peer: &PeerId| Some((lead.progress.get(peer)?.matched, *peer));
        let best = self.configuration.voters.iter().filter_map(progress).max();
        self.step_down();
        if let Some((_, successor)) = best {
            let body = MessageBody::TimeoutNow(TimeoutNow { token });
            self.send(successor, body, SendTiming::No);
        }
    }

    /// Proposes leaving a joint configuration as soon as this leader has applied it.
    pub(crate) fn leave_joint_when_due(&mut self) {
        let is_leader = matches!(self.role_state, RoleState::Leader(_));
        if is_leader
            && self.configuration.is_joint()
            && self.config.joint_exit == JointExit::Automatic
        {
            // The proposal is rejected if it is too early or a transfer is in progress. This leader
            // or the next one retries in the next drain.
            let _ = self.propose_membership(MembershipChange::default());
        }
    }
}
