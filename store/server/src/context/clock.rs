//! Placement time, extrapolated with this machine's monotonic clock.
//!
//! Each store heartbeat returns the placement time. Between heartbeats, and while placement is
//! unreachable, the time advances with the monotonic clock. It never goes backwards and never
//! stops: if the extrapolated time is ahead of placement's, it runs a tenth slower until both
//! agree. Wall clocks are not used (C3).
//!
//! A store that starts while placement is down takes the time from any store that has kept it.

use std::time::Duration;

use parking_lot::Mutex;
use tinykv_command::value::PlacementTime;

/// A clock that is ahead of placement runs slower by one part in `SLEW_DIVISOR`.
const SLEW_DIVISOR: u32 = 10;

/// A store's estimate of the placement time.
#[derive(Debug, Default)]
pub struct PlacementClock {
    observed: Mutex<Option<Observation>>,
}

#[derive(Clone, Copy, Debug)]
struct Observation {
    /// The time that placement reported.
    time: PlacementTime,
    /// The monotonic time at which the report arrived.
    at: Duration,
    /// The amount by which the extrapolated time was ahead of the reported time.
    ahead: Duration,
}

impl Observation {
    fn extrapolate(&self, now: Duration) -> PlacementTime {
        let passed = now.saturating_sub(self.at);
        let carried = passed + self.ahead.saturating_sub(passed / SLEW_DIVISOR);
        let carried = u64::try_from(carried.as_millis()).unwrap_or(u64::MAX);
        self.time.plus_ms(carried)
    }
}

impl PlacementClock {
    /// Records the time from a placement response that arrived at `now`. Zero means that placement
    /// does not know the time either.
    pub fn observe(&self, time: PlacementTime, now: Duration) {
        if time == PlacementTime(0) {
            return;
        }
        let mut observed = self.observed.lock();
        let carried = observed.map_or(PlacementTime(0), |before| before.extrapolate(now));
        *observed = Some(Observation {
            time,
            at: now,
            ahead: Duration::from_millis(carried.0.saturating_sub(time.0)),
        });
    }

    /// Records the time that another store has kept, unless this one knows it already.
    pub fn inherit(&self, time: PlacementTime, now: Duration) {
        if self.at(now) == PlacementTime(0) {
            self.observe(time, now);
        }
    }

    /// Returns the placement time at `now`, or zero if it is not yet known.
    pub fn at(&self, now: Duration) -> PlacementTime {
        let observed = *self.observed.lock();
        observed.map_or(PlacementTime(0), |observed| observed.extrapolate(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn time_is_unknown_until_observed_and_then_extrapolated() {
        let clock = PlacementClock::default();
        assert_eq!(clock.at(5 * SECOND), PlacementTime(0));
        clock.observe(PlacementTime(0), 5 * SECOND);
        assert_eq!(clock.at(5 * SECOND), PlacementTime(0));
        clock.observe(PlacementTime(1_000_000), 6 * SECOND);
        assert_eq!(clock.at(6 * SECOND), PlacementTime(1_000_000));
        assert_eq!(clock.at(8 * SECOND), PlacementTime(1_002_000));
    }

    #[test]
    fn a_fast_clock_slews_without_stopping_or_going_back() {
        let clock = PlacementClock::default();
        clock.observe(PlacementTime(1_000_000), SECOND);
        // Our clock ran ten seconds, placement's eight.
        clock.observe(PlacementTime(1_008_000), 11 * SECOND);
        assert_eq!(clock.at(11 * SECOND), PlacementTime(1_010_000));
        assert_eq!(clock.at(12 * SECOND), PlacementTime(1_010_900));
        clock.observe(PlacementTime(1_018_000), 21 * SECOND);
        assert_eq!(clock.at(21 * SECOND), PlacementTime(1_019_000));
        assert_eq!(clock.at(31 * SECOND), PlacementTime(1_028_000));
        assert_eq!(clock.at(32 * SECOND), PlacementTime(1_029_000));
    }
}
