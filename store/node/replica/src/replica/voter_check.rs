//! Delays a change of voters until the resulting group is known to have a majority (M10).
//!
//! Placement takes seconds to notice a silent store, and a leader expects no replies from settled or
//! hibernating followers. The leader therefore starts a round when the order arrives. It proposes the
//! change once a majority of the resulting voters, of both halves if joint, has answered that round and
//! is caught up.

use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{Configuration, PeerId, Seq, Term};

use super::Replica;
use crate::command::PeerChange;
use crate::machine::StateMachine;
use crate::outcome::{BusyReason, Refusal, WaiterId};
use crate::region::RegionEpoch;
use crate::run::{Run, busy};

/// A request to change the membership.
#[derive(Debug)]
pub(super) struct ChangeRequest {
    pub(super) epoch: RegionEpoch,
    pub(super) changes: Vec<PeerChange>,
    pub(super) deadline: Duration,
    pub(super) waiter: Option<WaiterId>,
}

/// A request that waits for the answers to a round.
#[derive(Debug)]
pub(super) struct VoterCheck {
    request: ChangeRequest,
    /// The configuration that the change would enter.
    after: Configuration,
    term: Term,
    round: Seq,
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn begin_change(&mut self, request: ChangeRequest, run: &mut Run<'_, S::Reply>) {
        let after = match self.configuration_after(request.epoch, &request.changes, run) {
            Ok(after) => after,
            Err(refusal) => return run.refuse(request.waiter, refusal),
        };
        if after.voters == self.raft.configuration().voters
            || planted(Mutant::UnconfirmedVoterRemoved)
        {
            return self.propose_change(request, run);
        }
        let round = self
            .raft
            .request_round(run.now)
            .expect("only a leader admits requests");
        let term = self.raft.term();
        self.voter_check = Some(Box::new(VoterCheck {
            request,
            after,
            term,
            round,
        }));
    }

    /// Proposes or refuses the waiting change, if it can be decided.
    pub(super) fn poll_voter_check(&mut self, run: &mut Run<'_, S::Reply>) {
        let Some(check) = &self.voter_check else {
            return;
        };
        let is_present = |id: PeerId| {
            let is_caught_up = |it| self.is_caught_up(&it, run.config.promote_lag_max);
            id == self.peer.id
                || (self.raft.has_answered(id, check.round)
                    && self.raft.peer_status(id).is_some_and(is_caught_up))
        };
        if !self.is_leader() || self.raft.term() != check.term {
            self.end_voter_check(self.not_leader(), run);
        } else if check.request.deadline <= run.now {
            self.end_voter_check(busy(run.config, BusyReason::VotersSilent), run);
        } else if check.after.has_quorum(is_present)
            && let Some(check) = self.voter_check.take()
        {
            self.propose_change(check.request, run);
        }
    }

    /// Refuses the waiting change, if there is one.
    pub(super) fn end_voter_check(&mut self, refusal: Refusal, run: &mut Run<'_, S::Reply>) {
        if let Some(check) = self.voter_check.take() {
            run.refuse(check.request.waiter, refusal);
        }
    }
}
