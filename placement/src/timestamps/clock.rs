//! Placement's time, by which keys expire: the monotonic clock carries it on, the wall clock corrects
//! it (C3). Pure.
//!
//! A wall clock may jump, once by hours. So the leader never adopts it: time goes on at the pace of the
//! monotonic clock, a twentieth faster or slower until both agree. The other members hear the leader's
//! time every second and carry it on, so a new leader goes on with it.
//!
//! # With which time a process begins
//!
//! A member that starts has heard nothing. When its wall clock fits the persisted bound of the
//! timestamps, or there is none, it is believed. Otherwise either the clock is wrong, or the cluster
//! was stopped for a while and the clock is right. The processes that went on know: other members, or
//! stores, which tell the time that they carried on. While none has answered, time is *undecided*: no
//! key gets a time to live and none expires. Once all stores say that they know no time, or after
//! `DECISION_TIME_MAX`, nothing has gone on, and the wall clock is right.
//!
//! # After a machine was paused
//!
//! The wall clock is then hours ahead, and placement's time needs twenty times as long to catch up. The leader
//! persists this *lag*, and a restarted cluster subtracts it from its wall clock. Otherwise a restart
//! would make time jump, and keys would expire early.
//!
//! What stays wrong: when placement and all stores start anew on a machine whose clock is ahead, that
//! clock is believed.

use std::collections::BTreeSet;
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_replica::StoreId;

/// While time is corrected it goes by this part faster or slower than the monotonic clock.
const SLEW: u32 = 20;

/// A wall clock that is farther from placement's time is told to operators.
const DIFFERENCE_MAX: Duration = Duration::from_secs(2);

/// How far above the persisted bound a wall clock is believed at a start: the time a restart takes.
const RESTART_TIME_MAX: Duration = Duration::from_secs(10);

/// How far below: the bound lies ahead of the time that was served.
const BOUND_AHEAD_MAX: Duration = Duration::from_secs(4);

/// Stores that went on while placement was away answer by then.
const DECISION_TIME_MAX: Duration = Duration::from_secs(5);

/// Placement's time as one member knows it. Times are since the Unix epoch, `now` is the monotonic
/// clock.
#[derive(Clone, Debug, Default)]
pub struct PhysicalClock {
    state: State,
    /// The persisted lag when the leadership began.
    lag: Duration,
}

#[derive(Clone, Debug, Default)]
enum State {
    /// This process has not heard of any time.
    #[default]
    Unknown,
    /// It leads, and waits for stores that may know the time.
    Undecided {
        /// Since when.
        since: Duration,
        /// The persisted bound: time may not begin below.
        bound: Duration,
        /// Stores that know no time.
        ignorant: BTreeSet<StoreId>,
    },
    /// It was `time` at `at`.
    Known { time: Duration, at: Duration },
}

impl PhysicalClock {
    /// The time, carried on from what was known last; `None` while it is not known.
    pub fn at(&self, now: Duration) -> Option<Duration> {
        match &self.state {
            State::Known { time, at } => Some(*time + now.saturating_sub(*at)),
            State::Unknown | State::Undecided { .. } => None,
        }
    }

    /// Another member leads, and says what time it is.
    pub fn hear_leader(&mut self, time: Duration, now: Duration) {
        self.state = State::Known { time, at: now };
    }

    /// Whether a process that begins to lead should ask other members for the time first.
    pub fn is_doubtful(&self, bound: Duration, wall: Duration) -> bool {
        let fits = bound == Duration::ZERO
            || (wall + BOUND_AHEAD_MAX >= bound && wall <= bound + RESTART_TIME_MAX);
        matches!(self.state, State::Unknown) && !fits
    }

    /// Sets the persisted lag. Call it before [`PhysicalClock::begin`].
    pub fn restore_lag(&mut self, lag: Duration) {
        self.lag = lag;
    }

    /// Returns the lag to persist, if the persisted one is out of date.
    pub fn new_lag(&self, persisted: Duration, wall: Duration, now: Duration) -> Option<Duration> {
        let lag = wall.saturating_sub(self.at(now)?);
        let lag = if lag > DIFFERENCE_MAX {
            lag
        } else {
            Duration::ZERO
        };
        let is_outdated =
            lag.abs_diff(persisted) > DIFFERENCE_MAX || (lag.is_zero() && !persisted.is_zero());
        is_outdated.then_some(lag)
    }

    /// A leadership begins. `bound` is the persisted one of the timestamps.
    pub fn begin(&mut self, bound: Duration, wall: Duration, now: Duration) {
        if self.is_doubtful(bound, wall) {
            self.state = State::Undecided {
                since: now,
                bound,
                ignorant: BTreeSet::new(),
            };
        } else if let State::Unknown = self.state {
            self.state = State::Known {
                time: wall,
                at: now,
            };
        }
    }

    /// A store tells the time that it carried on, if it knows any. `present` are all stores.
    pub fn hear_store(
        &mut self,
        store: StoreId,
        told: Option<Duration>,
        present: impl Iterator<Item = StoreId>,
        (wall, now): (Duration, Duration),
    ) {
        let State::Undecided {
            bound, ignorant, ..
        } = &mut self.state
        else {
            return;
        };
        let decided = match told {
            // It may have been cut off before placement stopped.
            Some(time) => time.max(bound.saturating_sub(BOUND_AHEAD_MAX)),
            None => {
                ignorant.insert(store);
                let mut present = present;
                if !present.all(|store| ignorant.contains(&store)) {
                    return;
                }
                first_time(wall, self.lag, *bound)
            }
        };
        self.state = State::Known {
            time: decided,
            at: now,
        };
    }

    /// The leader's time, corrected towards its wall clock; `None` while it is undecided.
    pub fn follow(&mut self, wall: Duration, now: Duration) -> Option<Duration> {
        let corrected = match &self.state {
            State::Unknown => return None,
            State::Undecided { since, bound, .. } => {
                if now < *since + DECISION_TIME_MAX {
                    return None;
                }
                first_time(wall, self.lag, *bound)
            }
            State::Known { .. } if planted(Mutant::WallClockAdopted) => wall,
            State::Known { time, at } => {
                let passed = now.saturating_sub(*at);
                let (carried, most) = (*time + passed, passed / SLEW);
                match wall.checked_sub(carried) {
                    Some(behind) => carried + behind.min(most),
                    None => carried - (carried - wall).min(most),
                }
            }
        };
        self.state = State::Known {
            time: corrected,
            at: now,
        };
        Some(corrected)
    }

    /// By how many milliseconds the wall clock is ahead of placement's time, if that is worth telling;
    /// 0 otherwise.
    pub fn ahead_ms(&self, wall: Duration, now: Duration) -> i64 {
        let millis = |difference: Duration| match difference > DIFFERENCE_MAX {
            true => i64::try_from(difference.as_millis()).unwrap_or(i64::MAX),
            false => 0,
        };
        match self.at(now) {
            None => 0,
            Some(time) if wall >= time => millis(wall - time),
            Some(time) => -millis(time - wall),
        }
    }
}

/// Returns the time with which a cluster starts if no process has kept the time.
fn first_time(wall: Duration, lag: Duration, bound: Duration) -> Duration {
    match wall.saturating_sub(lag) {
        time if time + BOUND_AHEAD_MAX >= bound => time.max(bound),
        // The wall clock was set back since the lag was persisted.
        _ => wall.max(bound),
    }
}

#[cfg(test)]
mod tests;
