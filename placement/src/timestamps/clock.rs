//! Placement's time, which determines key expiry. The monotonic clock advances it, and the wall
//! clock corrects it (C3). This module does no I/O.
//!
//! A wall clock can jump, even by hours, so the leader never adopts it directly. Time advances at
//! the rate of the monotonic clock, a twentieth faster or slower until it matches the wall clock.
//! The other members fetch the leader's time every second and keep it running, so a new leader
//! continues from it.
//!
//! # The initial time of a process
//!
//! A starting member does not know the time. It trusts its wall clock if that is consistent with
//! the persisted timestamp bound, or if there is no bound. Otherwise either the clock is wrong, or
//! it is right and the cluster was stopped for a while. Processes that kept running can decide
//! this: other members, or stores, which report the time they have kept. Until one responds, time
//! is *undecided*: no key gets a time to live, and none expires. Once all stores report that they
//! do not know the time, or after `STORE_REPORTS_TIMEOUT`, the member concludes that no process kept
//! running and trusts the wall clock.
//!
//! # After a machine was paused
//!
//! The wall clock is then hours ahead, and placement's time needs twenty times as long to catch up. The leader
//! persists this *lag*, and a restarted cluster subtracts it from its wall clock. Otherwise a restart
//! would make time jump, and keys would expire early.
//!
//! Known limitation: if placement and all stores restart on a machine whose clock is ahead, that
//! clock is trusted.

use std::collections::BTreeSet;
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_replica::StoreId;

/// During a correction, time runs faster or slower than the monotonic clock by one part in
/// `SLEW_DIVISOR`.
const SLEW_DIVISOR: u32 = 20;

/// A larger difference between the wall clock and placement's time is reported to administrators.
const DIFFERENCE_MAX: Duration = Duration::from_secs(2);

/// Maximum lead of a trusted wall clock over the persisted bound at startup. It allows for the
/// duration of a restart.
const RESTART_TIME_MAX: Duration = Duration::from_secs(10);

/// Maximum lag of a trusted wall clock behind the persisted bound, which is ahead of the served
/// time.
const BOUND_AHEAD_MAX: Duration = Duration::from_secs(4);

/// Timeout for reports from stores that kept running while placement was down.
const STORE_REPORTS_TIMEOUT: Duration = Duration::from_secs(5);

/// One member's copy of placement's time. Times are since the Unix epoch, except `now`, which is
/// monotonic.
#[derive(Clone, Debug, Default)]
pub struct PhysicalClock {
    state: State,
    /// The persisted lag when the leadership began.
    lag: Duration,
}

#[derive(Clone, Debug, Default)]
enum State {
    /// This process has not learned any time yet.
    #[default]
    Unknown,
    /// This member is the leader and is waiting for stores that may know the time.
    Undecided {
        /// The start of the wait.
        since: Duration,
        /// The persisted bound, which is the lower limit for the initial time.
        bound: Duration,
        /// The stores that reported not knowing the time.
        ignorant: BTreeSet<StoreId>,
    },
    /// Placement's time was `time` at the monotonic time `at`.
    Known { time: Duration, at: Duration },
}

impl PhysicalClock {
    /// Returns the time, extrapolated from the last known value, or `None` if it is unknown.
    pub fn at(&self, now: Duration) -> Option<Duration> {
        match &self.state {
            State::Known { time, at } => Some(*time + now.saturating_sub(*at)),
            State::Unknown | State::Undecided { .. } => None,
        }
    }

    /// Adopts the time reported by the leader.
    pub fn on_leader_time(&mut self, time: Duration, now: Duration) {
        self.state = State::Known { time, at: now };
    }

    /// Returns whether a new leader should first request the time from other members.
    pub fn needs_time_from_members(&self, bound: Duration, wall: Duration) -> bool {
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

    /// Initializes the time at the start of a leadership. `bound` is the persisted timestamp bound.
    pub fn begin(&mut self, bound: Duration, wall: Duration, now: Duration) {
        if self.needs_time_from_members(bound, wall) {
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

    /// Records the time that a store has kept, or that it knows none. `present` lists all stores.
    pub fn on_store_time(
        &mut self,
        store: StoreId,
        told: Option<Duration>,
        present: impl Iterator<Item = StoreId>,
        wall: Duration,
        now: Duration,
    ) {
        let State::Undecided {
            bound, ignorant, ..
        } = &mut self.state
        else {
            return;
        };
        let decided = match told {
            // The store's time may be stale if it was disconnected before placement stopped.
            Some(time) => time.max(bound.saturating_sub(BOUND_AHEAD_MAX)),
            None => {
                ignorant.insert(store);
                let mut present = present;
                if !present.all(|store| ignorant.contains(&store)) {
                    return;
                }
                initial_time(wall, self.lag, *bound)
            }
        };
        self.state = State::Known {
            time: decided,
            at: now,
        };
    }

    /// Advances the leader's time, correcting it toward the wall clock. Returns `None` while it is
    /// undecided.
    pub fn advance(&mut self, wall: Duration, now: Duration) -> Option<Duration> {
        let corrected = match &self.state {
            State::Unknown => return None,
            State::Undecided { since, bound, .. } => {
                if now < *since + STORE_REPORTS_TIMEOUT {
                    return None;
                }
                initial_time(wall, self.lag, *bound)
            }
            State::Known { .. } if planted(Mutant::WallClockAdopted) => wall,
            State::Known { time, at } => {
                let passed = now.saturating_sub(*at);
                let (carried, most) = (*time + passed, passed / SLEW_DIVISOR);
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

    /// Returns how far the wall clock is ahead of placement's time in milliseconds, or 0 if the
    /// difference is insignificant.
    pub fn ahead_ms(&self, wall: Duration, now: Duration) -> i64 {
        let millis = |difference: Duration| {
            if difference > DIFFERENCE_MAX {
                i64::try_from(difference.as_millis()).unwrap_or(i64::MAX)
            } else {
                0
            }
        };
        match self.at(now) {
            None => 0,
            Some(time) if wall >= time => millis(wall - time),
            Some(time) => -millis(time - wall),
        }
    }
}

/// Returns the time with which a cluster starts if no process has kept the time.
fn initial_time(wall: Duration, lag: Duration, bound: Duration) -> Duration {
    match wall.saturating_sub(lag) {
        time if time + BOUND_AHEAD_MAX >= bound => time.max(bound),
        // The wall clock was set back since the lag was persisted.
        _ => wall.max(bound),
    }
}

#[cfg(test)]
mod tests;
