//! Leader transfer. The leader first stops proposing, revokes its lease, and applies and answers
//! all requests in flight. A transfer under load therefore leaves no request with an unknown
//! outcome.

use std::time::Duration;

use tinykv_raft::{LeaderPriority, PeerId, Role, Term};

use super::Replica;
use crate::machine::StateMachine;
use crate::outcome::{
    Answer, BusyReason, MembershipRefusal, Outcome, Refusal, UndeterminedReason, WaiterId,
};
use crate::region::PeerRole;
use crate::run::{Run, busy};

/// A leader transfer in progress. While it exists, nothing is proposed and no lease is published.
#[derive(Debug)]
pub(super) struct Transfer {
    to: PeerId,
    /// The term in which the transfer began.
    term: Term,
    deadline: Duration,
    waiter: Option<WaiterId>,
    /// Whether the transfer was passed to the core, after all entries of this term were applied and
    /// answered.
    is_started: bool,
}

impl<S: StateMachine> Replica<S> {
    /// Transfers leadership to the most up-to-date voter, if this peer leads and there is one.
    pub(crate) fn evict_leader(&mut self, deadline: Duration, run: &mut Run<'_, S::Reply>) {
        if self.is_leader() && self.transfer.is_none() && !self.lifecycle.is_removing() {
            self.begin_transfer(None, deadline, None, run);
        }
    }

    /// Sets the peer's priority for leadership.
    pub(crate) fn set_leader_priority(
        &mut self,
        leader_priority: LeaderPriority,
        run: &Run<'_, S::Reply>,
    ) {
        if self.lifecycle.is_damaged() {
            return;
        }
        self.raft.set_leader_priority(leader_priority);
        if self.is_leader() && leader_priority == LeaderPriority::Last {
            // A hibernating leader would never start the transfer.
            self.raft.wake(run.now);
        }
    }

    pub(super) fn begin_transfer(
        &mut self,
        to: Option<PeerId>,
        deadline: Duration,
        waiter: Option<WaiterId>,
        run: &mut Run<'_, S::Reply>,
    ) {
        if self.transfer.is_some() {
            return run.refuse(waiter, busy(run.config, BusyReason::Transferring));
        }
        let to = match to {
            Some(id) if id == self.peer.id => {
                return run.reply(waiter, Outcome::Ok(Answer::Transferred(id)));
            }
            Some(id) => match self.region.peer(id) {
                Some(peer) if will_vote(peer.role) => id,
                _ => {
                    let unknown = Refusal::Membership(MembershipRefusal::PeerUnknown(id));
                    return run.refuse(waiter, unknown);
                }
            },
            None => match self.best_successor() {
                Some(id) => id,
                None => return run.refuse(waiter, Refusal::TransferFailed),
            },
        };
        self.transfer = Some(Transfer {
            to,
            term: self.raft.term(),
            deadline,
            waiter,
            is_started: false,
        });
    }

    /// Starts the core's transfer once all proposals are applied and answered.
    pub(super) fn hand_over_when_drained(&mut self, run: &mut Run<'_, S::Reply>) {
        let drained = self.applied.index == self.raft.last().index;
        let Some(transfer) = &mut self.transfer else {
            return;
        };
        if transfer.is_started || !drained || self.raft.role() != Role::Leader {
            return;
        }
        transfer.is_started = true;
        if self.raft.transfer_leader(transfer.to, run.now).is_err() {
            self.end_transfer(Outcome::DefinitelyNot(Refusal::TransferFailed), run);
        }
    }

    /// Detects the end of a transfer and answers its waiter.
    pub(super) fn poll_transfer(&mut self, run: &mut Run<'_, S::Reply>) {
        let Some(transfer) = &self.transfer else {
            return;
        };
        let leads = self.raft.role() == Role::Leader && self.raft.term() == transfer.term;
        if !leads {
            if let Some(leader) = self.raft.leader() {
                return self.end_transfer(Outcome::Ok(Answer::Transferred(leader)), run);
            }
            if transfer.deadline <= run.now {
                let doubt = Outcome::Undetermined(UndeterminedReason::DeadlineExceeded);
                return self.end_transfer(doubt, run);
            }
            return;
        }
        let given_up = transfer.is_started && self.raft.transferring().is_none();
        let too_late = !transfer.is_started && transfer.deadline <= run.now;
        if given_up || too_late {
            self.end_transfer(Outcome::DefinitelyNot(Refusal::TransferFailed), run);
        }
    }

    pub(super) fn end_transfer(&mut self, outcome: Outcome<S::Reply>, run: &mut Run<'_, S::Reply>) {
        if let Some(transfer) = self.transfer.take() {
            run.reply(transfer.waiter, outcome);
        }
    }

    /// Returns the active voter with the longest log.
    fn best_successor(&self) -> Option<PeerId> {
        let status = self.raft.status();
        let voters = self
            .region
            .peers
            .iter()
            .filter(|peer| will_vote(peer.role) && peer.id != self.peer.id);
        voters
            .filter_map(|peer| {
                status
                    .peers
                    .get(&peer.id)
                    .map(|progress| (peer.id, progress))
            })
            .filter(|(_, progress)| progress.active)
            .max_by_key(|(id, progress)| (progress.matched, std::cmp::Reverse(*id)))
            .map(|(id, _)| id)
    }
}

/// Returns whether the role is a voter that remains one after any joint membership.
fn will_vote(role: PeerRole) -> bool {
    matches!(role, PeerRole::Voter | PeerRole::IncomingVoter)
}
