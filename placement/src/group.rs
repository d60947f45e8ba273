//! The placement group as this member takes part in it: propose, who leads, the clock.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use thiserror::Error;
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{AdminAction, Answer, Command as Envelope, Outcome, Refusal, Region};

use crate::machine::SharedState;
use crate::membership::Step;
use crate::platform::Platform;
use crate::state::{Command, Reply};
use crate::timestamps::clock::PhysicalClock;

/// The one group of a placement process.
pub(crate) const GROUP: GroupId = GroupId(1);

/// A proposal is answered by then.
const PROPOSE_TIME_MAX: Duration = Duration::from_secs(3);

/// A step of a change of members is taken by then; the leader has other things to do.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(1);

/// Why a command has no reply.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum ProposeError {
    /// It was not proposed: another member leads, or none.
    #[error("this member does not lead the placement group")]
    NotLeader,
    /// It was not proposed for another reason.
    #[error("the placement group cannot take commands now: {0}")]
    Refused(String),
    /// It may be applied or not. Every command of ours may be repeated.
    #[error("whether the command was applied is not known: {0}")]
    Undetermined(String),
}

/// This member's share in the group.
#[derive(Clone)]
pub(crate) struct Group {
    platform: Arc<dyn Platform>,
    state: SharedState,
    /// Placement's time as this member knows it.
    clock: Arc<Mutex<PhysicalClock>>,
}

/// Who leads, as far as this member knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownLeader {
    /// The latest term this member knows.
    pub(crate) term: Term,
    /// Its leader.
    pub(crate) leader: Option<PeerId>,
    /// Whether that is this member.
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

    /// What this member runs on.
    pub(crate) fn platform(&self) -> &dyn Platform {
        self.platform.as_ref()
    }

    /// The replicated state as applied here.
    pub(crate) fn state(&self) -> &SharedState {
        &self.state
    }

    /// The monotonic clock.
    pub(crate) fn now(&self) -> Duration {
        self.platform.env().now()
    }

    /// The wall clock, since the Unix epoch: what placement's time is corrected by.
    pub(crate) fn wall_clock(&self) -> Duration {
        self.platform.env().wall_clock()
    }

    /// Waits that long.
    pub(crate) async fn sleep(&self, time: Duration) {
        self.platform.sleep(time).await;
    }

    /// What `work` comes to, unless it takes longer than `limit`.
    pub(crate) async fn within<T>(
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

    /// Placement's time as this member knows it; held for work in memory only.
    pub(crate) fn clock(&self) -> MutexGuard<'_, PhysicalClock> {
        self.clock.lock()
    }

    /// The leader's time in milliseconds since the Unix epoch; 0 while it is undecided.
    pub(crate) fn time_ms(&self) -> u64 {
        let (wall, now) = (self.wall_clock(), self.now());
        self.clock().follow(wall, now).map_or(0, millis)
    }

    /// A number nobody can guess, not 0.
    pub(crate) fn random(&self) -> u64 {
        self.platform.env().random_u64().max(1)
    }

    /// Who leads.
    pub(crate) fn known_leader(&self) -> KnownLeader {
        let peer = self.platform.peer();
        peer.map_or_else(KnownLeader::default, |peer| KnownLeader {
            term: peer.term,
            leader: peer.leader,
            leads: peer.leads,
        })
    }

    /// The group as a region, as applied here: who its members are to Raft.
    pub(crate) fn region(&self) -> Option<Region> {
        Some(self.platform.peer()?.state.as_ref()?.region.clone())
    }

    /// Takes one step of a change of members.
    ///
    /// # Errors
    /// Why it was not taken, as a clause; it may be taken again.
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
        match self.platform.admin(action, deadline).await {
            Outcome::Ok(_) => Ok(()),
            Outcome::DefinitelyNot(refusal) => Err(format!("{refusal:?}")),
            Outcome::Undetermined(doubt) => Err(format!("{doubt:?}")),
        }
    }

    /// Whether this member surely leads in this term at this moment: its lease holds, and the
    /// entry that began the term is applied.
    pub(crate) fn holds_lease(&self, term: Term) -> bool {
        let lease = self.platform.lease();
        // The clock is read after the lease.
        lease.is_some_and(|(of, until)| of == term && self.now() < until)
    }

    /// Proposes a command and waits until it is applied here. With a term given it is proposed in
    /// that term or not at all.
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

/// Whole milliseconds.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
