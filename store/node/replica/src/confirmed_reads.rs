//! Reads that a majority confirms (section 6.4 of Ongaro's thesis), with one question for many reads.
//!
//! A store asks others about their replicas of some regions ([`Questions`]). They answer from each
//! replica's published progress, so a hibernating one does not wake. Leaders, followers and placement
//! follow one rule. A read needs:
//!
//! 1. the state of a leader in term T, and a majority of that leader's voters whose term equals T. All of
//!    these states are taken after the read has arrived. The local replica's needs no message;
//! 2. the local replica to have applied that leader's commit index, and then a snapshot;
//! 3. after the snapshot, a replica that is still in service, with the range that the read checked.
//!
//! **Invariant (C1, C8).** A snapshot that is read contains every entry that any replica had shown or
//! acknowledged when the read arrived. No clock is involved:
//!
//! * **Votes and transfers.** A replica publishes its term and commit index before it sends or applies
//!   anything that depends on them. A successor that was elected before the read arrived has raised the
//!   term of a majority, and one of those voters would have answered with it.
//! * **Membership.** The leader's voters are within one change of those that elect its successor (R8). A
//!   follower whose membership is older therefore counts nothing.
//! * **Splits and merges** raise no term, and another store may already lead the keys. But the split or
//!   freeze is below the leader's commit index, so step 3 finds the new range. A frozen leader confirms
//!   nothing.
//! * **Restarts.** A term is durable before its vote is sent, and an answer repeats the boot number of its
//!   question.
//!
//! **Leases.** A store that trusts them ([`Evidence::Lease`]) replaces step 1 by a commit index that the
//! leader has read under its lease. Such a leader reads without any of the steps, and a follower can apply
//! an entry before it does. Two more rules cover that:
//!
//! 4. A leader that has answered in its term applies up to its own commit index before it reads.
//! 5. An answer is void once an entry of a later term is committed, because that term's leader may not
//!    observe rule 4.
//!
//! **Bounded staleness (C9).** Such a read counts as if it had arrived earlier by its bound. Only the
//! replica's own monotonic clock measures that time. The store repeats its question while the region is
//! read in this way.

mod questions;
mod tally;
mod waiting;

use std::sync::Arc;
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, GroupId, LogIndex, PeerId, Term};

use crate::region::{Region, StoreId};
use crate::store_support::DRIFT_PERCENT;
use tally::{Breadth, Choice, Tally};

pub use questions::{
    Evidence, LeaderState, PeerState, QuestionId, Questions, ReadMessage, ReplicaAnswer,
};
pub use waiting::{ReadStep, WaitingRead, WakeReason};

/// A replica lags if it has not applied a confirmation after this time.
const APPLY_TIME_MAX: Duration = Duration::from_millis(50);

/// Time after a read with bounded staleness for which the region's question is repeated.
const REFRESH_TIME: Duration = Duration::from_secs(10);

/// Maximum interval between those questions. It is well below the time until a region hibernates.
const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Minimum interval at which questions wake a leader that has no lease.
const WAKE_INTERVAL: Duration = Duration::from_millis(100);

/// The moment at which a read arrived, as the number of the store's next question.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival(pub u64);

/// The state that a replica needs to serve a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// All writes from before this moment, and the confirmation that this replica was the leader.
    Leader(Arrival),
    /// All writes from before this moment.
    Since(Arrival),
    /// All writes that are older than this.
    Within(Duration),
    /// Any state that every later read sees too. The caller checks the result in a confirmed read.
    Unconfirmed,
}

/// A replica's position at the end of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The group.
    pub group: GroupId,
    /// The replica's peer.
    pub peer: PeerId,
    /// The replica's term.
    pub term: Term,
    /// The last entry that is known to be committed.
    pub commit: EntryId,
    /// The last applied entry.
    pub applied: LogIndex,
    /// The version of the region's range, or `None` while the replica is out of service.
    pub version: Option<u64>,
    /// The version of the region's membership.
    pub conf_ver: u64,
    /// Whether the replica is a voter that leads in `term`, has applied an entry of that term, and is
    /// neither frozen nor transferring its leadership.
    pub leads: bool,
}

impl ReplicaProgress {
    /// Returns the state to count, or `None` while the replica is out of service.
    fn state(&self) -> Option<PeerState> {
        self.version.map(|_| PeerState {
            peer: self.peer,
            term: self.term,
            leader: self.leads.then_some(LeaderState {
                commit: self.commit,
                conf_ver: self.conf_ver,
            }),
        })
    }
}

/// The reason a replica cannot serve a read now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotFresh {
    /// The read needs the answers to later questions.
    Unanswered,
    /// The read is confirmed, and the leader's commit index is being applied.
    Unapplied,
    /// The replica lags or is out of service, or questions cannot confirm its leader now.
    Unavailable,
}

/// A leader's commit index, which covers the reads that had arrived before a question.
#[derive(Clone, Copy, Debug)]
struct Confirmation {
    question: QuestionId,
    commit: EntryId,
    /// Whether the local replica was that leader.
    is_own: bool,
    received_at: Duration,
}

/// The repeated question of a region that is read with bounded staleness.
#[derive(Clone, Copy, Debug)]
struct Refresh {
    /// A third of the lowest recent bound.
    interval: Duration,
    /// The time of the last read with that bound.
    read_at: Duration,
    asked_at: Duration,
}

/// The state that decides whether one replica may be read.
#[derive(Debug, Default)]
pub struct ReadState {
    evidence: Evidence,
    progress: ReplicaProgress,
    tally: Tally,
    /// The newest confirmation that is applied.
    applied: Option<Confirmation>,
    /// The oldest and the newest confirmation that are not. With only the newest, a replica that is always
    /// a little behind would never reach one.
    unapplied: [Option<Confirmation>; 2],
    /// Whether a caller of [`ReadState::poll_applied`] waits for the next apply.
    is_apply_awaited: bool,
    refresh: Option<Refresh>,
    /// The last term in which this replica has answered as the leader.
    answered_in: Option<Term>,
    /// The earliest time at which a question wakes this replica again.
    wake_at: Duration,
}

impl ReadState {
    /// Creates the state of a replica that is not in service yet, on a store that accepts `evidence`.
    pub fn new(evidence: Evidence) -> ReadState {
        ReadState {
            evidence,
            ..ReadState::default()
        }
    }

    /// Returns the published progress.
    pub fn progress(&self) -> ReplicaProgress {
        self.progress
    }

    /// Records a run's progress before its messages are sent and its batch is written.
    pub fn on_commit(&mut self, progress: ReplicaProgress) {
        self.progress = ReplicaProgress {
            applied: self.progress.applied,
            ..progress
        };
    }

    /// Records a run's progress once its writes and regions are visible. Returns whether reads may be
    /// waiting for it.
    pub fn on_applied(&mut self, progress: ReplicaProgress) -> bool {
        self.progress = progress;
        let is_awaited = std::mem::take(&mut self.is_apply_awaited) || self.unapplied[0].is_some();
        self.take_applied();
        is_awaited
    }

    /// Records the replica's published region and leader. Returns whether reads may be waiting for that.
    pub fn on_view(&mut self, region: Option<&Arc<Region>>, leader: Option<PeerId>) -> bool {
        self.tally.on_view(region, leader)
    }

    /// Returns whether the replica has applied `index`. If not, the next [`ReadState::on_applied`] reports
    /// a waiting read.
    pub fn poll_applied(&mut self, index: LogIndex) -> bool {
        let is_applied = self.progress.applied >= index;
        self.is_apply_awaited |= !is_applied;
        is_applied
    }

    /// Returns the answer to a question for terms.
    pub fn answer_with_state(&mut self) -> ReplicaAnswer {
        if self.progress.leads {
            self.answered_in = Some(self.progress.commit.term);
        }
        let state = self.progress.state();
        state.map_or(ReplicaAnswer::Refusal, ReplicaAnswer::State)
    }

    /// Returns the answer to a question for a lease. The caller checks the lease afterwards.
    pub fn answer_in_lease(&mut self) -> ReplicaAnswer {
        self.answered_in = Some(self.progress.commit.term);
        ReplicaAnswer::Lease(self.progress.commit)
    }

    /// Returns whether a question should wake this leader, which has no lease.
    pub fn take_wake(&mut self, now: Duration) -> bool {
        let is_due = now >= self.wake_at;
        if is_due {
            self.wake_at = now + WAKE_INTERVAL;
        }
        is_due
    }

    /// Returns the index that this leader has to apply before a lease read, if a follower may be ahead.
    pub fn leader_barrier(&self) -> Option<LogIndex> {
        let ReplicaProgress {
            commit, applied, ..
        } = self.progress;
        let may_trail = self.answered_in == Some(commit.term) && applied < commit.index;
        (may_trail && !planted(Mutant::LeaderReadsBehindFollower)).then_some(commit.index)
    }

    /// Returns whether every read that arrives from now on, at any replica, sees all that this follower has
    /// applied. That needs a leader which already observes rule 4.
    pub fn is_visible_everywhere(&self) -> bool {
        self.applied
            .is_some_and(|it| it.commit.term >= self.progress.commit.term)
    }

    /// Records a store's answer. Returns a committed entry that the replica has yet to learn of, if any.
    pub fn on_answer(
        &mut self,
        store: StoreId,
        question: QuestionId,
        answer: ReplicaAnswer,
        now: Duration,
    ) -> Option<EntryId> {
        let state = match answer {
            ReplicaAnswer::Lease(commit) if self.evidence == Evidence::Lease => {
                self.add(Confirmation {
                    question,
                    commit,
                    is_own: false,
                    received_at: now,
                });
                return Some(commit).filter(|it| it.index > self.progress.commit.index);
            }
            ReplicaAnswer::State(state) => Some(state),
            // A store of release 0.1.5 answers every question from its lease.
            ReplicaAnswer::Lease(_) | ReplicaAnswer::Refusal => None,
        };
        self.tally
            .record(store, question, state, &self.progress, now);
        if let Some(confirmation) = self.tally.confirmation(&self.progress, now) {
            self.add(confirmation);
        }
        // Even a deposed leader's commit is final. It may contain the membership that this replica lacks.
        Some(state?.leader?.commit).filter(|it| it.index > self.progress.commit.index)
    }

    /// Checks that this replica may take a snapshot for a read. The caller passes the result to
    /// [`ReadState::allows_snapshot`] afterwards.
    pub fn check(&self, freshness: Freshness, now: Duration) -> Result<ReplicaProgress, NotFresh> {
        if !self.is_in_service() {
            return Err(NotFresh::Unavailable);
        }
        let freshness = match freshness {
            Freshness::Unconfirmed if self.progress.leads => return Ok(self.progress),
            Freshness::Leader(arrival) if planted(Mutant::OtherLeaderConfirms) => {
                Freshness::Since(arrival)
            }
            other => other,
        };
        let serves = |it: &Confirmation| {
            it.commit.term >= self.progress.commit.term && it.covers(freshness, now)
        };
        if self.applied.as_ref().is_some_and(serves) {
            return Ok(self.progress);
        }
        let is_deposed = matches!(freshness, Freshness::Leader(_)) && !self.progress.leads;
        if is_deposed || self.lags(now) {
            Err(NotFresh::Unavailable)
        } else if self.unapplied.iter().flatten().any(serves) {
            Err(NotFresh::Unapplied)
        } else if self.tally.may_confirm(&self.progress, self.evidence, now) {
            Err(NotFresh::Unanswered)
        } else {
            Err(NotFresh::Unavailable)
        }
    }

    /// Returns whether a snapshot that was taken since `checked` may be read with this range version.
    pub fn allows_snapshot(&self, checked: ReplicaProgress, version: u64) -> bool {
        self.progress.commit.term == checked.commit.term
            && (self.progress.version == Some(version) || planted(Mutant::FollowerEpochUnchecked))
    }

    /// Records a read with bounded staleness. Returns whether the caller must start to call
    /// [`ReadState::poll_refresh`].
    pub fn on_stale_read(&mut self, bound: Duration, now: Duration) -> bool {
        let interval = REFRESH_INTERVAL_MAX.min(bound / 3);
        let is_first = self.refresh.is_none();
        let refresh = self.refresh.get_or_insert(Refresh {
            interval,
            read_at: now,
            asked_at: Duration::ZERO,
        });
        if interval <= refresh.interval || now >= refresh.read_at + REFRESH_TIME / 2 {
            (refresh.interval, refresh.read_at) = (interval, now);
        }
        is_first
    }

    /// Queues the region's questions if they are due again. Returns `false` once the reads have stopped.
    pub fn poll_refresh(&mut self, questions: &mut Questions, now: Duration) -> bool {
        self.refresh.take_if(|it| now >= it.read_at + REFRESH_TIME);
        let may_ask = self.is_in_service()
            && !self.lags(now)
            && self.tally.may_confirm(&self.progress, self.evidence, now);
        let Some(refresh) = &mut self.refresh else {
            return false;
        };
        if may_ask && now >= refresh.asked_at + refresh.interval {
            refresh.asked_at = now;
            for voter in self.choose(Breadth::Nearest, questions, now).voters {
                questions.queue(voter.store, self.progress.group, now);
            }
        }
        true
    }

    fn choose(&self, breadth: Breadth, questions: &Questions, now: Duration) -> Choice {
        self.tally
            .choose(&self.progress, self.evidence, breadth, questions, now)
    }

    fn is_in_service(&self) -> bool {
        self.progress.version.is_some()
    }

    fn lags(&self, now: Duration) -> bool {
        self.unapplied[0].is_some_and(|it| now >= it.received_at + APPLY_TIME_MAX)
    }

    /// Keeps a confirmation, unless one of a later question is known.
    fn add(&mut self, confirmation: Confirmation) {
        let newest = self.unapplied[1].or(self.unapplied[0]).or(self.applied);
        if newest.is_none_or(|it| it.question.number < confirmation.question.number) {
            let slot = usize::from(self.unapplied[0].is_some());
            self.unapplied[slot] = Some(confirmation);
            self.take_applied();
        }
    }

    fn take_applied(&mut self) {
        while let [Some(oldest), newest] = self.unapplied
            && (oldest.commit.index <= self.progress.applied
                || (oldest.is_own && planted(Mutant::LeaderReadBeforeApplied))
                || (!oldest.is_own && planted(Mutant::FollowerReadBeforeApplied)))
        {
            self.applied = Some(oldest);
            self.unapplied = [newest, None];
        }
    }
}

impl Confirmation {
    /// Returns whether the question was sent late enough for a read, and found the right leader.
    fn covers(&self, freshness: Freshness, now: Duration) -> bool {
        let follows = |arrival: Arrival| {
            self.question.number + u64::from(planted(Mutant::QuestionBeforeArrival)) >= arrival.0
        };
        match freshness {
            Freshness::Leader(arrival) => self.is_own && follows(arrival),
            Freshness::Since(arrival) => follows(arrival),
            Freshness::Within(bound) => {
                let age = now.saturating_sub(self.question.sent_at);
                let age = if planted(Mutant::StalenessExceeded) {
                    age / 4
                } else {
                    age
                };
                age < bound / 100 * (100 - DRIFT_PERCENT)
            }
            Freshness::Unconfirmed => true,
        }
    }
}

#[cfg(test)]
mod tests;
