//! The heartbeat schedule of a region.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::GroupId;

use crate::context::intervals::Intervals;

/// Interval between heartbeats of a busy region.
const BUSY_INTERVAL: Duration = Duration::from_secs(3);

/// A region that only waits for peers that are down reports this many times less often than one with a
/// change in progress. All regions of a failed store are in that state.
const DOWN_PEER_INTERVAL_FACTOR: u32 = 10;

/// A region's activity level, which determines when it is next reported unless it changes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ActivityLevel {
    /// A change is in progress.
    InProgress,
    /// All peers that have to catch up are down.
    AwaitsDownPeers,
    /// The region is busy.
    Busy,
    /// The region is neither changing nor busy.
    Idle,
}

/// The time of each region's next heartbeat.
#[derive(Default)]
pub(super) struct DueTimes {
    by_group: BTreeMap<GroupId, Duration>,
    by_time: BTreeSet<(Duration, GroupId)>,
}

impl DueTimes {
    pub(super) fn insert(&mut self, group: GroupId, at: Duration) {
        self.remove(group);
        self.by_group.insert(group, at);
        self.by_time.insert((at, group));
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        if let Some(at) = self.by_group.remove(&group) {
            self.by_time.remove(&(at, group));
        }
    }

    /// Returns the times and their regions, earliest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Duration, GroupId)> {
        self.by_time.iter().copied()
    }
}

impl ActivityLevel {
    /// Returns the time of the next heartbeat for a region that is reported at `now`.
    ///
    /// Idle regions are reported on whole seconds, in a slot determined by their id. Thousands of
    /// them therefore wake this process and placement only once a second. Each second covers a
    /// tenth of them, even if this store became the leader of all at the same time.
    pub(super) fn next_heartbeat(
        self,
        group: GroupId,
        now: Duration,
        intervals: &Intervals,
    ) -> Duration {
        match self {
            ActivityLevel::InProgress => now + intervals.region_in_progress,
            ActivityLevel::AwaitsDownPeers => {
                now + intervals.region_in_progress * DOWN_PEER_INTERVAL_FACTOR
            }
            ActivityLevel::Busy => now + BUSY_INTERVAL,
            ActivityLevel::Idle => {
                let first = now.as_secs() + 1;
                let interval = intervals.region_idle_s;
                let wait = (group.0 % interval + interval - first % interval) % interval;
                Duration::from_secs(first + wait)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_of_idle_regions_are_spread_evenly() {
        let at_rest =
            |group, now| ActivityLevel::Idle.next_heartbeat(group, now, &Intervals::default());
        let mut shares = [0; 10];
        for group in (0..1000).map(GroupId) {
            for now in [0, 999, 1_000, 12_345, 19_999].map(Duration::from_millis) {
                let next = at_rest(group, now);
                assert!(now < next && next <= now + Duration::from_secs(10));
                assert_eq!(next.subsec_nanos(), 0);
                let after = at_rest(group, next + Duration::from_millis(30));
                assert_eq!(after, next + Duration::from_secs(10), "and then for good");
            }
            let next = at_rest(group, Duration::from_secs(7));
            shares[(next.as_secs() % 10) as usize] += 1;
        }
        assert_eq!(shares, [100; 10]);
    }

    #[test]
    fn busy_or_changing_regions_are_reported_sooner() {
        let now = Duration::from_millis(1_234);
        let next =
            |rhythm: ActivityLevel| rhythm.next_heartbeat(GroupId(5), now, &Intervals::default());
        assert_eq!(
            next(ActivityLevel::InProgress),
            Duration::from_millis(1_534)
        );
        assert_eq!(
            next(ActivityLevel::AwaitsDownPeers),
            Duration::from_millis(4_234)
        );
        assert_eq!(next(ActivityLevel::Busy), Duration::from_millis(4_234));
        assert_eq!(next(ActivityLevel::Idle), Duration::from_secs(5));
    }
}
