//! Reads at followers (section 6.4 of Ongaro's thesis), with one question for many reads.
//!
//! A store asks another for the commit indexes of some regions ([`Questions`]). That store answers for
//! each region on which it has a lease. [`ReadState`] compares the answers with the replica's progress.
//!
//! **Invariant (C8).** A snapshot that is read contains every entry that any replica had shown or
//! acknowledged when the read arrived. Five rules maintain it:
//!
//! 1. A replica publishes its commit index before it sends or applies anything that depends on it, and
//!    its applied index after the data and the region's state. An answer therefore covers all that was
//!    visible anywhere when its question was sent.
//! 2. A follower uses only a question that was sent after the read arrived, and applies up to its
//!    answer before it takes the snapshot.
//! 3. After the snapshot, the follower must still be in service, with the range that the read checked.
//! 4. A follower can apply an entry before its leader does. A leader that has answered in its term
//!    therefore applies up to its own commit index before it reads.
//! 5. An answer is void once an entry of a later term is committed, because that term's leader may not
//!    observe rule 4.
//!
//! **Bounded staleness (C9).** Such a read counts as if it had arrived earlier by its bound. Only the
//! follower's own monotonic clock measures that time. The store repeats its question while the region is
//! read in this way, which also keeps the region awake.

mod questions;

use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, GroupId, LogIndex, Term};

use crate::store_support::DRIFT_PERCENT;

pub use questions::{QuestionId, Questions, ReadMessage};

/// A follower lags if it has not applied an answer after this time.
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

/// The replicas that may serve a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Only the leader.
    Leader,
    /// Also a follower that has all writes from before this moment.
    Since(Arrival),
    /// Also a follower that has all writes that are older than this.
    Within(Duration),
}

/// A replica's position at the end of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The group.
    pub group: GroupId,
    /// The replica's term.
    pub term: Term,
    /// The last entry that is known to be committed.
    pub commit: EntryId,
    /// The last applied entry.
    pub applied: LogIndex,
    /// The version of the region's range, or `None` while the replica is out of service.
    pub version: Option<u64>,
}

/// The reason a follower cannot serve a read now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotFresh {
    /// The read needs the answer to a later question.
    Unanswered,
    /// The answer has arrived, and is being applied.
    Unapplied,
    /// The follower lags or is out of service, or the leader had no lease.
    Unavailable,
}

/// A leader's answer for one region.
#[derive(Clone, Copy, Debug)]
struct Confirmation {
    question: QuestionId,
    commit: EntryId,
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
    progress: ReplicaProgress,
    /// The newest answer that is applied.
    applied: Option<Confirmation>,
    /// The oldest and the newest answer that are not. With only the newest, a follower that is always a
    /// little behind would never reach one.
    unapplied: [Option<Confirmation>; 2],
    /// The number of the last question that the leader has refused.
    refused: Option<u64>,
    refresh: Option<Refresh>,
    /// The last term in which this replica has answered as the leader.
    answered_in: Option<Term>,
    /// The earliest time at which a question wakes this replica again.
    wake_at: Duration,
}

impl ReadState {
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
        let is_awaited = self.unapplied[0].is_some() || self.answered_in.is_some();
        self.take_applied();
        is_awaited
    }

    /// Returns the leader's answer to a question. The caller checks the lease afterwards.
    pub fn answer(&mut self) -> EntryId {
        self.answered_in = Some(self.progress.commit.term);
        self.progress.commit
    }

    /// Returns whether a question should wake this leader, which has no lease.
    pub fn take_wake(&mut self, now: Duration) -> bool {
        let is_due = now >= self.wake_at;
        if is_due {
            self.wake_at = now + WAKE_INTERVAL;
        }
        is_due
    }

    /// Returns the index that this leader has to apply before it reads, if a follower may be ahead.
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

    /// Records the leader's answer. Returns whether the replica has yet to learn of this commit.
    pub fn on_answer(&mut self, question: QuestionId, commit: EntryId, now: Duration) -> bool {
        let newest = self.unapplied[1].or(self.unapplied[0]).or(self.applied);
        if newest.is_some_and(|it| it.question.number >= question.number) {
            return false;
        }
        let slot = usize::from(self.unapplied[0].is_some());
        self.unapplied[slot] = Some(Confirmation {
            question,
            commit,
            received_at: now,
        });
        self.take_applied();
        commit.index > self.progress.commit.index
    }

    /// Records that the store that was asked has no lease.
    pub fn on_refusal(&mut self, question: QuestionId) {
        self.refused = self.refused.max(Some(question.number));
    }

    /// Checks that this follower may take a snapshot for a read. The caller passes the result to
    /// [`ReadState::allows_snapshot`] afterwards.
    pub fn check(&self, freshness: Freshness, now: Duration) -> Result<ReplicaProgress, NotFresh> {
        if !self.is_in_service() {
            return Err(NotFresh::Unavailable);
        }
        let serves = |it: &Confirmation| {
            it.commit.term >= self.progress.commit.term && covers(it.question, freshness, now)
        };
        if self.applied.as_ref().is_some_and(serves) {
            return Ok(self.progress);
        }
        let is_refused = match freshness {
            Freshness::Leader => true,
            Freshness::Since(arrival) => self.refused >= Some(arrival.0),
            Freshness::Within(_) => false,
        };
        if is_refused || self.lags(now) {
            Err(NotFresh::Unavailable)
        } else if self.unapplied.iter().flatten().any(serves) {
            Err(NotFresh::Unapplied)
        } else {
            Err(NotFresh::Unanswered)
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

    /// Returns whether the region's question is due again, or `None` once the reads have stopped.
    pub fn poll_refresh(&mut self, now: Duration) -> Option<bool> {
        self.refresh.take_if(|it| now >= it.read_at + REFRESH_TIME);
        let may_ask = self.is_in_service() && !self.lags(now);
        let refresh = self.refresh.as_mut()?;
        let is_due = may_ask && now >= refresh.asked_at + refresh.interval;
        if is_due {
            refresh.asked_at = now;
        }
        Some(is_due)
    }

    fn is_in_service(&self) -> bool {
        self.progress.version.is_some()
    }

    fn lags(&self, now: Duration) -> bool {
        self.unapplied[0].is_some_and(|it| now >= it.received_at + APPLY_TIME_MAX)
    }

    fn take_applied(&mut self) {
        while let [Some(oldest), newest] = self.unapplied
            && (oldest.commit.index <= self.progress.applied
                || planted(Mutant::FollowerReadBeforeApplied))
        {
            self.applied = Some(oldest);
            self.unapplied = [newest, None];
        }
    }
}

/// Returns whether a question was sent late enough for a read.
fn covers(question: QuestionId, freshness: Freshness, now: Duration) -> bool {
    match freshness {
        Freshness::Leader => false,
        Freshness::Since(arrival) => {
            question.number + u64::from(planted(Mutant::QuestionBeforeArrival)) >= arrival.0
        }
        Freshness::Within(bound) => {
            let age = now.saturating_sub(question.sent_at);
            let age = if planted(Mutant::StalenessExceeded) {
                age / 4
            } else {
                age
            };
            age < bound / 100 * (100 - DRIFT_PERCENT)
        }
    }
}

#[cfg(test)]
mod tests;
