//! Admission of proposals, reads and administrative requests, before they reach the log.

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{PeerId, ProposeError, ReadError, Role, Term};

use super::Replica;
use super::requests::{PendingProposal, PendingRead};
use super::voter_check::ChangeRequest;
use crate::command::{AdminCommand, Command};
use crate::event::{AdminAction, AdminRequest, Proposal, ReadRequest};
use crate::machine::StateMachine;
use crate::outcome::{BusyReason, Refusal, WaiterId};
use crate::region::RegionEpoch;
use crate::run::{Run, busy};

impl<S: StateMachine> Replica<S> {
    pub(crate) fn on_propose(&mut self, proposal: Proposal, run: &mut Run<'_, S::Reply>) {
        self.on_client_request(run);
        let wanted = match self.admit_proposal(&proposal, run) {
            Ok(_) if self.prefetches_left == 0 => Vec::new(),
            Ok(command) => {
                self.prefetches_left -= 1;
                S::keys_to_read(&command)
            }
            Err(refusal) => return run.refuse(Some(proposal.waiter), refusal),
        };
        let proposed = PendingProposal {
            waiter: proposal.waiter,
            deadline: proposal.answer_by,
        };
        match self.raft.propose(proposal.command.into_encoded()) {
            Ok(entry) => {
                if run.config.defers_commit_notices {
                    self.raft.defer_commit_notice();
                    self.proposed_at = [self.proposed_at[1], run.now];
                }
                run.effects.prefetches.extend(wanted);
                self.requests.add_proposed(entry, proposed);
            }
            Err(error) => run.refuse(Some(proposal.waiter), self.refusal_of(&error, run)),
        }
    }

    pub(crate) fn on_read(&mut self, request: &ReadRequest, run: &mut Run<'_, S::Reply>) {
        self.on_client_request(run);
        let admitted = self
            .admit(request.peer, None, request.deadline, run)
            .and_then(|()| self.admit_unfrozen(run))
            .and_then(|()| self.check_version(request.epoch));
        match admitted {
            Ok(()) => self.requests.add_read(PendingRead {
                waiter: request.waiter,
                epoch: request.epoch,
                deadline: request.deadline,
            }),
            Err(refusal) => run.refuse(Some(request.waiter), refusal),
        }
    }

    pub(crate) fn on_admin(&mut self, request: AdminRequest, run: &mut Run<'_, S::Reply>) {
        self.on_client_request(run);
        if let Err(refusal) = self.admit(None, None, request.deadline, run) {
            return run.refuse(request.waiter, refusal);
        }
        let AdminRequest {
            action,
            deadline,
            waiter,
            ..
        } = request;
        match action {
            AdminAction::TransferLeader { to } => self.begin_transfer(to, deadline, waiter, run),
            _ if self.is_frozen() => run.refuse(waiter, self.merging_refusal(run)),
            AdminAction::Merge { epoch, target } => {
                let proposed = self.propose_merge(epoch, &target, run);
                self.await_admin(proposed, deadline, waiter, run);
            }
            AdminAction::ChangePeers { epoch, changes } => {
                self.begin_change(
                    ChangeRequest {
                        epoch,
                        changes,
                        deadline,
                        waiter,
                    },
                    run,
                );
            }
            AdminAction::Split { epoch, keys, ids }
            | AdminAction::Command {
                epoch,
                command: AdminCommand::Split { keys, ids },
            } => {
                let proposed = self.propose_split(epoch, keys, ids, run);
                self.await_admin(proposed, deadline, waiter, run);
            }
            AdminAction::Command {
                epoch,
                command: AdminCommand::PrepareMerge { target },
            } => {
                let proposed = self.propose_merge(epoch, &target, run);
                self.await_admin(proposed, deadline, waiter, run);
            }
            AdminAction::Command { epoch, command } => {
                let proposed = self.propose_admin(epoch, &command, run);
                self.await_admin(proposed, deadline, waiter, run);
            }
        }
    }

    /// Requests one read index for all reads of this run.
    pub(super) fn request_read_index(&mut self, run: &mut Run<'_, S::Reply>) {
        let Some((id, reads)) = self.requests.take_new_reads() else {
            return;
        };
        let refusal = match self.raft.read_index(id, run.now) {
            Ok(()) => return self.requests.on_reads_requested(id, reads),
            Err(ReadError::NotLeader { .. }) => self.not_leader(),
            Err(ReadError::Transferring) => busy(run.config, BusyReason::Transferring),
            Err(ReadError::Busy) => busy(run.config, BusyReason::Waiters),
        };
        for read in reads {
            run.refuse(Some(read.waiter), refusal.clone());
        }
    }

    pub(super) fn not_leader(&self) -> Refusal {
        let leader = self.other_leader();
        Refusal::NotLeader {
            leader,
            term: self.raft.term(),
        }
    }

    pub(super) fn check_version(&self, epoch: Option<RegionEpoch>) -> Result<(), Refusal> {
        if epoch.is_none_or(|epoch| epoch.version == self.region.epoch.version) {
            Ok(())
        } else {
            Err(self.epoch_not_match())
        }
    }

    pub(super) fn refusal_of(&self, error: &ProposeError, run: &Run<'_, S::Reply>) -> Refusal {
        match error {
            ProposeError::NotLeader { .. } => self.not_leader(),
            ProposeError::Transferring => busy(run.config, BusyReason::Transferring),
            ProposeError::Busy => busy(run.config, BusyReason::Uncommitted),
            ProposeError::MembershipPending => busy(run.config, BusyReason::MembershipPending),
            ProposeError::TermNotCommitted => busy(run.config, BusyReason::LeaderNotReady),
            ProposeError::InvalidChange(problem) => Refusal::Malformed { problem },
        }
    }

    fn admit_proposal(
        &self,
        proposal: &Proposal,
        run: &Run<'_, S::Reply>,
    ) -> Result<S::Command, Refusal> {
        self.admit(proposal.peer, proposal.term, proposal.deadline, run)?;
        self.admit_unfrozen(run)?;
        if self.transfer.is_some() {
            return Err(busy(run.config, BusyReason::Transferring));
        }
        if self.committed_bytes > run.config.apply_backlog_bytes_max {
            return Err(busy(run.config, BusyReason::Uncommitted));
        }
        self.check_version(Some(proposal.command.epoch()))?;
        if !self.state.as_ref().is_some_and(|state| state.open) {
            return Err(Refusal::NotOpen);
        }
        if !proposal.command.may_follow(self.raft.last().index) {
            return Err(Refusal::LogMoved);
        }
        let command = S::decode(&proposal.command.body())?;
        S::check(&self.region, &command)?;
        Ok(command)
    }

    /// Runs the checks common to all requests to a leader.
    pub(super) fn admit(
        &self,
        peer: Option<PeerId>,
        term: Option<Term>,
        deadline: std::time::Duration,
        run: &Run<'_, S::Reply>,
    ) -> Result<(), Refusal> {
        if self.lifecycle.is_damaged() {
            return Err(Refusal::Damaged);
        }
        if peer.is_some_and(|peer| peer != self.peer.id) {
            return Err(Refusal::PeerMismatch { here: self.peer.id });
        }
        if deadline <= run.now && !planted(Mutant::ProposedAfterDeadline) {
            return Err(Refusal::DeadlineExceeded);
        }
        if !self.lifecycle.may_serve() {
            return Err(busy(run.config, BusyReason::NotInService));
        }
        if self.raft.role() != Role::Leader || term.is_some_and(|term| term != self.raft.term()) {
            return Err(self.not_leader());
        }
        if self.requests.len() >= run.config.waiters_max {
            return Err(busy(run.config, BusyReason::Waiters));
        }
        Ok(())
    }

    pub(super) fn admit_unfrozen(&self, run: &Run<'_, S::Reply>) -> Result<(), Refusal> {
        if self.is_frozen() {
            Err(self.merging_refusal(run))
        } else {
            Ok(())
        }
    }

    fn propose_admin(
        &mut self,
        epoch: RegionEpoch,
        command: &AdminCommand,
        run: &Run<'_, S::Reply>,
    ) -> Result<tinykv_raft::EntryId, Refusal> {
        if self.transfer.is_some() {
            return Err(busy(run.config, BusyReason::Transferring));
        }
        if !matches!(command, AdminCommand::Open | AdminCommand::Check { .. }) {
            let problem = "only the merging regions may propose a merge's outcome";
            return Err(Refusal::Malformed { problem });
        }
        self.check_version(Some(epoch))?;
        self.propose_command(epoch, command, run)
    }

    /// Proposes one of the driver's commands.
    pub(super) fn propose_command(
        &mut self,
        epoch: RegionEpoch,
        command: &AdminCommand,
        run: &Run<'_, S::Reply>,
    ) -> Result<tinykv_raft::EntryId, Refusal> {
        let encoded = Command::admin(epoch, command).into_encoded();
        self.raft
            .propose(encoded)
            .map_err(|error| self.refusal_of(&error, run))
    }

    pub(super) fn await_admin(
        &mut self,
        proposed: Result<tinykv_raft::EntryId, Refusal>,
        deadline: std::time::Duration,
        waiter: Option<WaiterId>,
        run: &mut Run<'_, S::Reply>,
    ) {
        match proposed {
            Ok(entry) => {
                if let Some(waiter) = waiter {
                    self.requests
                        .add_proposed(entry, PendingProposal { waiter, deadline });
                }
            }
            Err(refusal) => run.refuse(waiter, refusal),
        }
    }
}
