//! This member's handle to the placement Raft group: proposals, the leader, its confirmation and the clock.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use thiserror::Error;
use tinykv_mutants::{Mutant, planted};
use tinykv_node::regions::directory::ReadShell;
use tinykv_proto::pdpb::StateMark;
use tinykv_raft::{PeerId, Term};
use tinykv_replica::{
    AdminAction, Answer, Arrival, Command as Envelope, Freshness, Outcome, ReadState, Refusal,
    Region,
};

use crate::machine::{GROUP, SharedState};
use crate::membership::Step;
use crate::platform::{Platform, PlatformFuture};
use crate::state::{Command, Obsolescence, Reply};
use crate::timestamps::clock::PhysicalClock;

/// Timeout for a proposal.
const PROPOSE_TIME_MAX: Duration = Duration::from_secs(3);

/// Timeout for one step of a membership change. It is short because the step blocks the leader's
/// other work.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(1);

/// Timeout for a confirmation, including ReadIndex.
const CONFIRM_TIME_MAX: Duration = Duration::from_millis(1_500);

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

    /// Returns whether this member leads in `term` as far as it knows, and has applied the first entry of
    /// that term. It may have a successor all the same.
    pub(crate) fn leads_in(&self, term: Term) -> bool {
        let entry = self.platform.directory().group(GROUP);
        let progress = entry.map(|it| it.reads().with(ReadState::progress));
        progress.is_some_and(|it| it.leads && it.term == term)
    }

    /// Returns whether this member leads in `term`, and had no successor when this call began. Its state
    /// then has all that was committed by that time. Calls that wait together share their questions.
    pub(crate) async fn confirm(&self, term: Term) -> bool {
        let directory = self.platform.directory();
        let Some(entry) = directory.group(GROUP).filter(|_| self.leads_in(term)) else {
            return false;
        };

        // The directory has a lease only if it may be trusted. The clock is read after the lease.
        let lease = entry.lease().load();
        if lease.is_some_and(|it| it.term == term && it.is_valid(self.now())) {
            return true;
        }

        let arrival = if planted(Mutant::PlacementConfirmedEarlier) {
            Arrival(0)
        } else {
            directory.arrival()
        };
        let (shell, deadline) = (MemberShell(self.platform()), self.now() + CONFIRM_TIME_MAX);
        // Before the raise, a member may be too old to decode a question. One of release 0.1.5 reports no
        // terms. Both take part in ReadIndex.
        let may_ask = !self.state.read().awaits_raise();
        let freshness = Freshness::Leader(arrival);
        let is_confirmed = (may_ask
            && directory.confirm(&entry, freshness, deadline, &shell).await)
            || matches!(self.platform.read_index(deadline).await, Outcome::Ok(_));
        // Terms only rise, so this shows that the confirmed leadership is that of `term`.
        is_confirmed && self.leads_in(term)
    }

    /// Checks this member's state against a store's mark. A leader expects to have all that a store knows.
    /// If it has a successor, the error is false, so only [`crate::succession`] may act on it.
    pub(crate) fn check_mark(&self, mark: &StateMark) -> Result<(), Obsolescence> {
        // The state is read last, so that it has the first entry of the term.
        let is_complete = mark.revision > 0 && self.leads_in(self.known_leader().term);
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

/// The member's platform, as a waiting confirmation uses it.
struct MemberShell<'a>(&'a dyn Platform);

impl ReadShell for MemberShell<'_> {
    fn now(&self) -> Duration {
        self.0.env().now()
    }

    fn sleep(&self, time: Duration) -> PlatformFuture<'_, ()> {
        self.0.sleep(time)
    }

    fn send_questions(&self) {
        self.0.send_questions();
    }
}

/// Converts a duration to whole milliseconds.
pub(crate) fn to_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
