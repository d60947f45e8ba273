//! This member's handle to the placement Raft group: proposals, the current leader and the clock.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use thiserror::Error;
use tinykv_proto::pdpb::StateMark;
use tinykv_raft::{PeerId, Term};
use tinykv_replica::{AdminAction, Answer, Command as Envelope, Outcome, Refusal, Region};

use crate::machine::SharedState;
use crate::membership::Step;
use crate::platform::Platform;
use crate::state::{Command, Obsolescence, Reply};
use crate::timestamps::clock::PhysicalClock;

/// Timeout for a proposal.
const PROPOSE_TIME_MAX: Duration = Duration::from_secs(3);

/// Timeout for one step of a membership change. It is short because the step blocks the leader's
/// other work.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(1);

/// The reason why a proposal produced no reply.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum ProposeError {
    /// The command was not proposed, because this member is not the leader.
    #[error("this member does not lead the placement group")]
    NotLeader,
    /// The command was not proposed for another reason.
    #[error("the placement group cannot take commands now: {0}")]
    Refused(String),
    /// The command may or may not have been applied. Every placement command is safe to retry.
    #[error("whether the command was applied is not known: {0}")]
    Undetermined(String),
}

/// This member's handle to the Raft group.
#[derive(Clone)]
pub(crate) struct Group {
    platform: Arc<dyn Platform>,
    state: SharedState,
    /// This member's copy of placement's clock.
    clock: Arc<Mutex<PhysicalClock>>,
}

/// The group's leader, as far as this member knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownLeader {
    /// The latest term known to this member.
    pub(crate) term: Term,
    /// The leader of that term.
    pub(crate) leader: Option<PeerId>,
    /// Whether this member is the leader.
    pub(crate) leads: bool,
}

impl Group {
    pub(crate) fn new(platform: Arc<dyn Platform>, state: SharedState) -> Group {
        Group {
            platform,
            state,
            clock: Arc::default(),
        }
    }

    /// Returns the platform that this member runs on.
    pub(crate) fn platform(&self) -> &dyn Platform {
        self.platform.as_ref()
    }

    /// Returns the replicated state as applied on this member.
    pub(crate) fn state(&self) -> &SharedState {
        &self.state
    }

    /// Returns the monotonic time.
    pub(crate) fn now(&self) -> Duration {
        self.platform.env().now()
    }

    /// Returns the wall-clock time since the Unix epoch. It is used to correct placement's time.
    pub(crate) fn wall_clock(&self) -> Duration {
        self.platform.wall_clock()
    }

    /// Sleeps for `time`.
    pub(crate) async fn sleep(&self, time: Duration) {
        self.platform.sleep(time).await;
    }

    /// Returns the output of `work`, or `None` if it takes longer than `limit`.
    pub(crate) async fn with_timeout<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.platform.sleep(limit) => None,
        }
    }

    /// Locks this member's copy of placement's clock. Hold the guard only for in-memory work.
    pub(crate) fn clock(&self) -> MutexGuard<'_, PhysicalClock> {
        self.clock.lock()
    }

    /// Returns the leader's time in milliseconds since the Unix epoch, or 0 if it is not
    /// established yet.
    pub(crate) fn time_ms(&self) -> u64 {
        let (wall, now) = (self.wall_clock(), self.now());
        self.clock().advance(wall, now).map_or(0, to_millis)
    }

    /// Returns an unpredictable nonzero number.
    pub(crate) fn random(&self) -> u64 {
        self.platform.env().random_u64().max(1)
    }

    /// Returns the current term and leader, as far as this member knows.
    pub(crate) fn known_leader(&self) -> KnownLeader {
        let peer = self.platform.peer();
        peer.map_or_else(KnownLeader::default, |peer| KnownLeader {
            term: peer.term,
            leader: peer.leader,
            leads: peer.leads,
        })
    }

    /// Returns the group's Raft membership as a region, as applied on this member.
    pub(crate) fn region(&self) -> Option<Region> {
        Some(self.platform.peer()?.state.as_ref()?.region.clone())
    }

    /// Executes one step of a membership change.
    ///
    /// # Errors
    /// A clause that explains the failure. The step may be retried.
    pub(crate) async fn change_members(&self, step: Step, term: Term) -> Result<(), String> {
        let region = self.region().ok_or("there is no group yet")?;
        if self.known_leader().term != term {
            return Err("another term has begun".to_owned());
        }
        let action = match step {
            Step::HandOver => AdminAction::TransferLeader { to: None },
            Step::Change(change) => AdminAction::ChangePeers {
                epoch: region.epoch,
                changes: vec![change],
            },
        };
        let deadline = self.now() + CHANGE_TIME_MAX;
        match self.platform.propose_admin(action, deadline).await {
            Outcome::Ok(_) => Ok(()),
            Outcome::DefinitelyNot(refusal) => Err(format!("{refusal:?}")),
            Outcome::Undetermined(doubt) => Err(format!("{doubt:?}")),
        }
    }

    /// Returns whether this member is certain to be the leader in `term` at this moment: its lease
    /// is valid, and the first entry of the term is applied.
    pub(crate) fn holds_lease(&self, term: Term) -> bool {
        let lease = self.platform.lease();
        // The clock is read after the lease.
        lease.is_some_and(|(of, until)| of == term && self.now() < until)
    }

    /// Checks this member's state against a store's mark that has already arrived.
    pub(crate) fn check_mark(&self, mark: &StateMark) -> Result<(), Obsolescence> {
        // The state is read after the lease, so it has everything that any leader had sent.
        let is_complete = mark.revision > 0 && self.holds_lease(self.known_leader().term);
        self.state().read().check_mark(mark, is_complete)
    }

    /// Proposes a command and waits until it is applied locally. If `term` is given, the command is
    /// proposed only in that term.
    pub(crate) async fn propose(
        &self,
        command: &Command,
        term: Option<Term>,
    ) -> Result<Reply, ProposeError> {
        let state = self.platform.peer().and_then(|peer| peer.state.clone());
        let epoch = state.ok_or(ProposeError::NotLeader)?.region.epoch;
        let envelope = Envelope::new(epoch, &command.encode());
        let deadline = self.now() + PROPOSE_TIME_MAX;
        match self.platform.propose(envelope, term, deadline).await {
            Outcome::Ok(Answer::Applied { reply, .. }) => Ok(reply),
            Outcome::Ok(other) => unreachable!("a command is applied, not {other:?}"),
            Outcome::DefinitelyNot(Refusal::NotLeader { .. }) => Err(ProposeError::NotLeader),
            Outcome::DefinitelyNot(refusal) => Err(ProposeError::Refused(format!("{refusal:?}"))),
            Outcome::Undetermined(doubt) => Err(ProposeError::Undetermined(format!("{doubt:?}"))),
        }
    }
}

/// Converts a duration to whole milliseconds.
pub(crate) fn to_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
