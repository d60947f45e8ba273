//! The rule by which every queue of a store distinguishes an overload from a stall. It is pure.
//!
//! A call is *late* once it has waited for half of its time, or for 2 s. A late call is refused only if it has
//! met a *backlog*: many other calls were served before it, or have waited with it. Otherwise a disk or an
//! election has stalled the queue, and the call will probably still succeed.

use std::time::Duration;

use tinykv_machine::probe;

use crate::serve::deadline::latest_start;

/// The number of other calls that make a backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BacklogRule(pub usize);

/// The wait of one call in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    /// The time at which the call becomes late.
    pub(crate) start_by: Duration,
    rule: BacklogRule,
    /// The queue's count of served calls when this one arrived.
    served_before: usize,
    /// Never cleared, or the last calls of an overload would be retried until all of them have run.
    met_backlog: bool,
}

impl BacklogRule {
    /// The rule of a real store.
    pub const STANDARD: BacklogRule = BacklogRule(16);

    /// Returns whether this many calls are a backlog.
    pub(crate) fn is_backlog(self, calls: usize) -> bool {
        calls >= self.0
    }

    /// Begins the wait of a call that arrives at `now`.
    pub(crate) fn begin(self, now: Duration, deadline: Duration) -> Wait {
        self.wait_until(latest_start(now, deadline))
    }

    /// Begins the wait of a call that becomes late at `start_by`.
    pub(crate) fn wait_until(self, start_by: Duration) -> Wait {
        Wait {
            start_by,
            rule: self,
            served_before: usize::MAX,
            met_backlog: false,
        }
    }
}

impl Wait {
    /// Records the state of the queue: its running count of `served` calls, and the other calls that are
    /// `waiting`. Calls that are served together count as one.
    pub(crate) fn observe(&mut self, served: usize, waiting: usize) {
        // A queue that was empty meanwhile counts from 0 again.
        self.served_before = self.served_before.min(served);
        self.met_backlog |= self
            .rule
            .is_backlog(self.served_since_arrival(served) + waiting);
    }

    /// Returns the part of the count `served` that came after the first observation.
    pub(crate) fn served_since_arrival(&self, served: usize) -> usize {
        served.saturating_sub(self.served_before)
    }

    /// Returns whether the call must be refused at `now`.
    pub(crate) fn is_overload(&self, now: Duration) -> bool {
        let is_overload = self.met_backlog && self.start_by <= now;
        if is_overload {
            probe::hit("call_refused_behind_a_backlog");
        }
        is_overload
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_late_call_that_has_met_a_backlog_is_refused() {
        let late = Duration::from_secs(1);
        for (observations, is_refused) in [
            (&[(100, 0), (100, 15)][..], false),
            (&[(100, 15), (115, 0)], false),
            (&[(100, 0), (116, 0)], true),
            (&[(100, 0), (108, 8)], true),
            (&[(100, 16), (100, 0)], true),
            (&[(100, 0), (0, 0), (16, 0)], true),
        ] {
            let mut wait = BacklogRule::STANDARD.begin(Duration::ZERO, 2 * late);
            for (served, waiting) in observations {
                wait.observe(*served, *waiting);
            }
            assert!(!wait.is_overload(late / 2));
            assert_eq!(wait.is_overload(late), is_refused, "{observations:?}");
        }
    }
}
