//! Decides when a read that waits for its confirmation asks which stores.
//!
//! It asks the nearest voters first. It asks all of them once one has refused, or after three round trips.

use std::time::Duration;

use super::questions::{DELAY_MAX, PATIENCE_ROUND_TRIPS, Questions};
use super::tally::Breadth;
use super::{Freshness, NotFresh, ReadState};

/// Maximum time between two polls. Each notices a replica that lags.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(30);

/// Minimum time until a read asks further stores.
const PATIENCE_MIN: Duration = Duration::from_millis(2);

/// Maximum time until a read asks again. One answer after a long pause inflates the round trip.
const PATIENCE_MAX: Duration = Duration::from_millis(250);

/// A read that waits until its replica is fresh enough.
#[derive(Debug)]
pub struct WaitingRead {
    freshness: Freshness,
    /// The time at which it asks again, or `None` before its first question.
    ask_at: Option<Duration>,
    /// The region's number of refusals at the last poll.
    refusals: u64,
}

/// The next step of a [`WaitingRead`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadStep {
    /// The replica may be read.
    Ready,
    /// The read needs ReadIndex, or another replica.
    Unavailable,
    /// The caller waits for [`WaitingRead::wake_reason`], and polls again.
    Wait {
        /// Whether the caller first sends the result of [`Questions::take`].
        must_send: bool,
        /// The longest wait.
        time: Duration,
    },
}

/// The reason a [`WaitingRead`] stops waiting early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeReason {
    /// The replica may be read.
    Ready,
    /// The read has met an obstacle, and needs another poll.
    Obstacle,
}

impl WaitingRead {
    /// Creates a read that has asked no store yet.
    pub fn new(freshness: Freshness) -> WaitingRead {
        WaitingRead {
            freshness,
            ask_at: None,
            refusals: 0,
        }
    }

    /// Returns the next step, and queues the questions that it needs.
    pub fn poll(
        &mut self,
        state: &ReadState,
        questions: &mut Questions,
        now: Duration,
    ) -> ReadStep {
        let refusals = state.tally.refusals();
        let is_refused = std::mem::replace(&mut self.refusals, refusals) != refusals;
        match (state.check(self.freshness, now), self.ask_at) {
            (Ok(_), _) => ReadStep::Ready,
            (Err(NotFresh::Unavailable), _) => ReadStep::Unavailable,
            (Err(NotFresh::Unapplied), _) => ReadStep::Wait {
                must_send: false,
                time: POLL_INTERVAL_MAX,
            },
            (Err(NotFresh::Unanswered), None) => self.ask(state, questions, Breadth::Nearest, now),
            (Err(NotFresh::Unanswered), Some(at)) if is_refused || now >= at => {
                self.ask(state, questions, Breadth::All, now)
            }
            // The question may still be queued, behind an open one or for a caller that has left.
            (Err(NotFresh::Unanswered), Some(at)) => ReadStep::Wait {
                must_send: true,
                time: POLL_INTERVAL_MAX.min(at - now),
            },
        }
    }

    /// Returns the reason to stop waiting, if there is one. `polled_at` is the time of the last poll.
    pub fn wake_reason(&self, state: &ReadState, polled_at: Duration) -> Option<WakeReason> {
        match state.check(self.freshness, polled_at) {
            Ok(_) => Some(WakeReason::Ready),
            Err(NotFresh::Unavailable) => Some(WakeReason::Obstacle),
            Err(NotFresh::Unanswered | NotFresh::Unapplied) => {
                (state.tally.refusals() != self.refusals).then_some(WakeReason::Obstacle)
            }
        }
    }

    fn ask(
        &mut self,
        state: &ReadState,
        questions: &mut Questions,
        breadth: Breadth,
        now: Duration,
    ) -> ReadStep {
        let choice = state.choose(breadth, questions, now);
        let (mut must_send, mut wait_max) = (breadth == Breadth::All, POLL_INTERVAL_MAX);
        for voter in &choice.voters {
            if questions.queue(voter.store, state.progress.group, now) {
                must_send = true;
            } else {
                wait_max = DELAY_MAX;
            }
        }
        // Asking the same stores again helps only if a message was lost, which is rare.
        let patience_min = if choice.can_widen {
            PATIENCE_MIN
        } else {
            POLL_INTERVAL_MAX
        };
        let patience = (choice.round_trip * PATIENCE_ROUND_TRIPS).clamp(patience_min, PATIENCE_MAX);
        self.ask_at = Some(now + patience);
        ReadStep::Wait {
            must_send,
            time: patience.min(wait_max),
        }
    }
}
