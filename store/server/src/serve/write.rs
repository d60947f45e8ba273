//! The write path: commands are measured, admitted, encoded once and proposed.
//!
//! A broken connection or a timeout drops the handler, so the proposal then continues in a separate
//! task. An admitted command thus stays accounted for until its outcome is known. Nothing is
//! proposed after the client's deadline (K4).

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tinykv_command::value::PlacementTime;
use tinykv_command::{Command, Operation, Reply};
use tinykv_machine::cost;
use tinykv_mutants::{Mutant, planted};
use tinykv_node::handle::RequestTarget as Address;
use tinykv_process::memory::Reservation;
use tinykv_raft::{LogIndex, Term};
use tinykv_replica::{Answer, Outcome, UndeterminedReason};

use super::full_disk::Copies;
use super::metrics::Kind;
use super::read::node_target;
use super::routing::{RegionError, Target};
use super::{Calls, ServeError, load, outcome};
use crate::context::log_entry;
use crate::context::platform::{Platform, PlatformFuture};

/// A value that must live until the outcome of a command is known.
pub(crate) type Guard = Box<dyn Send>;

/// Completes an operation immediately before it is proposed, without changing its encoded length.
pub(crate) type BeforePropose<'a> = Box<dyn FnOnce(&mut Operation) -> Option<Guard> + Send + 'a>;

impl Calls {
    /// Returns the placement time, for commands that depend on it. Requests with a time to live are
    /// refused while it is unknown.
    pub(crate) fn time(&self) -> PlacementTime {
        self.shared.clock.at(self.shared.platform.now())
    }

    /// Executes a write as the leader of its region.
    pub(crate) async fn write(
        &self,
        target: &Target,
        operation: Operation,
        now: PlacementTime,
        deadline: Duration,
    ) -> Result<Reply, ServeError> {
        let command = Command { now, operation };
        let outcome = self.try_write(target, command, deadline, None, None).await;
        self.count(Kind::Write, &outcome);
        outcome
    }

    /// Like `write`, but returns `None` and proposes nothing unless the region's log ends at `last`.
    pub(crate) async fn write_after(
        &self,
        target: &Target,
        operation: Operation,
        now: PlacementTime,
        deadline: Duration,
        last: LogIndex,
    ) -> Result<Option<Reply>, ServeError> {
        let command = Command { now, operation };
        let written = self.try_write(target, command, deadline, None, Some(last));
        let outcome = match written.await {
            Err(ServeError::Region(error)) if error == outcome::LOG_MOVED => return Ok(None),
            outcome => outcome,
        };
        self.count(Kind::Write, &outcome);
        outcome.map(Some)
    }

    /// Like `write`, but the command is proposed in `term` or not at all. The guard that `finish`
    /// returns is kept until the outcome is known, even after the deadline.
    pub(crate) async fn write_in_term(
        &self,
        target: &Target,
        operation: Operation,
        deadline: Duration,
        term: Term,
        finish: BeforePropose<'_>,
    ) -> Result<Reply, ServeError> {
        let command = Command {
            now: PlacementTime(0),
            operation,
        };
        let outcome = self
            .try_write(target, command, deadline, Some((term, finish)), None)
            .await;
        self.count(Kind::Write, &outcome);
        outcome
    }

    async fn try_write(
        &self,
        target: &Target,
        mut command: Command,
        deadline: Duration,
        in_term: Option<(Term, BeforePropose<'_>)>,
        after: Option<LogIndex>,
    ) -> Result<Reply, ServeError> {
        let operation = &command.operation;
        let entry = self.check_local_leader(target)?;
        let is_disk_low = self.shared.platform.disk_is_low();
        let copies = self.check_room(target, operation, is_disk_low)?;
        let keys = load::keys_written(operation);
        let spans = if entry.traffic().is_watched() {
            load::spans_written(operation)
        } else {
            Vec::new()
        };
        let len = command.encoded_len();
        let applied = if cost::needs_measuring(operation) {
            Box::pin(self.measure(operation)).await?
        } else {
            0
        };
        let clock = || self.shared.platform.now();
        let sleep = |time| self.shared.platform.sleep(time);
        let permit = self
            .shared
            .admission
            .admit_command(len + applied, is_disk_low, clock, deadline, &sleep)
            .await?;
        if self.shared.pauses.blocks(operation, clock) {
            Box::pin(
                self.shared
                    .pauses
                    .wait(operation, self.shared.platform.as_ref()),
            )
            .await;
        }
        let (term, finish) = in_term.unzip();
        let guard = finish.and_then(|finish| finish(&mut command.operation));
        // This check follows all waits. The archive's own commands close the region for all stores.
        if self.shared.cluster.role.is_fenced()
            && !matches!(command.operation, Operation::Archive(_))
        {
            return Err(RegionError::CLOSED.into());
        }
        let mut envelope = log_entry::encode(target.epoch, &command);
        if let Some(last) = after {
            envelope = envelope.only_after(last);
        }
        let is_commit = matches!(command.operation, Operation::Percolator(_));
        drop(command);
        let platform = &self.shared.platform;
        // A guard is kept until its command's outcome is known, however long that takes.
        let is_open = guard.is_some() && !planted(Mutant::OpenCommitForgotten);
        let address = Address {
            term,
            answer_by: if is_open { Duration::MAX } else { deadline },
            ..node_target(target, deadline)
        };
        let mut outcome = platform.propose(address, envelope);
        if is_open && is_commit {
            let platform = Arc::clone(platform);
            outcome = Box::pin(outcome.inspect(move |outcome| {
                if matches!(outcome, Outcome::Ok(_)) && platform.now() > deadline {
                    tinykv_machine::probe::hit("commit_applied_after_its_deadline");
                }
            }));
        }
        let held = (
            permit,
            copies,
            guard.filter(|_| !planted(Mutant::CommitClosedEarly)),
        );
        let proposal = Proposal {
            platform: platform.as_ref(),
            pending: Some((outcome, held)),
        };
        let outcome = if is_open {
            tokio::select! {
                biased;
                outcome = proposal.outcome() => outcome,
                () = sleep(deadline.saturating_sub(platform.now())) => Outcome::Undetermined(UndeterminedReason::DeadlineExceeded),
            }
        } else {
            proposal.outcome().await
        };
        match outcome {
            Outcome::Ok(Answer::Applied {
                reply: Reply::Closed,
                ..
            }) => Err(RegionError::CLOSED.into()),
            Outcome::Ok(Answer::Applied { reply, .. }) => {
                entry.traffic().on_write(keys, len as u64);
                entry.traffic().sample(spans);
                Ok(reply)
            }
            Outcome::Ok(_) => unreachable!("a command is answered by its reply"),
            Outcome::DefinitelyNot(refusal) => {
                Err(ServeError::Region(self.refusal_to_error(refusal, target)))
            }
            Outcome::Undetermined(doubt) => {
                Err(ServeError::Region(outcome::undetermined_error(doubt)))
            }
        }
    }
}

/// A proposal in flight. If it is dropped before its outcome is known, a spawned task awaits the
/// outcome.
struct Proposal<'a> {
    platform: &'a dyn Platform,
    pending: Option<(PlatformFuture<'static, Outcome<Reply>>, Reservations)>,
}

/// The reservations that last until a command's outcome is known.
type Reservations = (Reservation, Option<Copies>, Option<Guard>);

impl Proposal<'_> {
    async fn outcome(mut self) -> Outcome<Reply> {
        let outcome = self
            .pending
            .as_mut()
            .expect("it is awaited once")
            .0
            .as_mut()
            .await;
        self.pending = None;
        outcome
    }
}

impl Drop for Proposal<'_> {
    fn drop(&mut self) {
        if let Some((outcome, held)) = self.pending.take() {
            self.platform
                .spawn("write", Box::pin(outcome.map(|_| drop(held))));
        }
    }
}
