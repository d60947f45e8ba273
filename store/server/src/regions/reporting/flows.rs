//! Read and write traffic for heartbeats, per region and for the whole store.
//!
//! Each region counts its own traffic ([`tinykv_node::regions::traffic`]). Once a second, [`Flows::poll`]
//! polls the active regions, adds their new traffic to the store's total, and finds those that have become
//! busy enough to be reported sooner than idle ones. A region without requests costs nothing,
//! causes no wakeup and is not reported early.
//!
//! A heartbeat reports the traffic since the previous one ([`FlowBaseline`]), with the interval that it
//! covers. Intervals are reported in whole seconds, so a heartbeat within a second of the previous
//! one omits the traffic, and the next one includes it. A leader's first heartbeat also omits it,
//! because there is no baseline yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_node::regions::directory::{Directory, RegionEntry};
use tinykv_node::regions::traffic::{Flow, TrafficReader};
use tinykv_proto::pdpb;
use tinykv_raft::GroupId;

/// The shortest interval that is reported.
const REPORT_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// A region is busy if it reaches this many bytes or requests per second.
const BUSY_BYTES_PER_S: u64 = 64 << 10;
const BUSY_REQUESTS_PER_S: u64 = 50;

/// The traffic during an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    /// The traffic counted.
    pub flow: Flow,
    /// The length of the interval.
    pub time: Duration,
}

impl Interval {
    /// Returns the requests per second.
    pub fn requests_per_s(&self) -> u64 {
        per_s(self.flow.requests, self.time)
    }

    /// Returns the bytes read and written per second.
    pub fn bytes_per_s(&self) -> u64 {
        per_s(self.flow.bytes(), self.time)
    }

    fn is_busy(&self) -> bool {
        self.bytes_per_s() >= BUSY_BYTES_PER_S || self.requests_per_s() >= BUSY_REQUESTS_PER_S
    }

    /// Converts the interval for a heartbeat. `wall` is the wall-clock time at its end.
    pub fn to_proto(&self, wall: Duration) -> pdpb::TimeInterval {
        let seconds = (self.time.as_millis() + 500) / 1000;
        let seconds = u64::try_from(seconds).unwrap_or(u64::MAX).max(1);
        pdpb::TimeInterval {
            start_timestamp: wall.as_secs().saturating_sub(seconds),
            end_timestamp: wall.as_secs(),
        }
    }
}

fn per_s(count: u64, time: Duration) -> u64 {
    let ms = time.as_millis().max(1);
    u64::try_from(u128::from(count) * 1000 / ms).unwrap_or(u64::MAX)
}

/// The last reported traffic counters of a region or a store.
#[derive(Clone, Copy, Debug, Default)]
pub struct FlowBaseline {
    reported: Option<(Flow, Duration)>,
    /// The version of the region that served this traffic; 0 for a store.
    version: u64,
}

impl FlowBaseline {
    /// Drops the unreported traffic after a split or a merge, because it belongs to another range.
    pub fn set_version(&mut self, version: u64) {
        if std::mem::replace(&mut self.version, version) != version {
            self.reported = None;
        }
    }

    /// Returns the traffic since the last report, or `None` if there was no report or it is too
    /// recent.
    pub fn unreported(&self, flow: Flow, now: Duration) -> Option<Interval> {
        let (before, at) = self.reported?;
        let time = now.saturating_sub(at);
        let flow = flow.since(&before);
        (time >= REPORT_INTERVAL_MIN).then_some(Interval { flow, time })
    }

    /// Records that all traffic up to `now` was reported.
    pub fn mark_reported(&mut self, flow: Flow, now: Duration) {
        self.reported = Some((flow, now));
    }

    /// Returns whether nothing has been reported yet.
    pub fn is_new(&self) -> bool {
        self.reported.is_none()
    }
}

/// The traffic of all regions of this store.
#[derive(Debug, Default)]
pub struct Flows {
    last_poll: Mutex<PollState>,
}

#[derive(Debug, Default)]
struct PollState {
    at: Duration,
    busy: BTreeSet<GroupId>,
    total: Flow,
    /// The bytes read from each follower that no heartbeat has taken yet.
    follower_reads: BTreeMap<GroupId, u64>,
}

/// The result of polling one region.
#[derive(Clone, Debug)]
pub struct FlowUpdate {
    /// The region.
    pub entry: Arc<RegionEntry>,
    /// The traffic since the previous poll.
    pub added: Interval,
    /// Whether the region has become busy since the previous poll.
    pub has_become_busy: bool,
}

impl Flows {
    /// Returns the regions that have new traffic or were busy at the previous poll.
    pub fn poll(&self, directory: &Directory, now: Duration) -> Vec<FlowUpdate> {
        let state = &mut *self.last_poll.lock();
        let time = now.saturating_sub(std::mem::replace(&mut state.at, now));
        let were_busy = std::mem::take(&mut state.busy);
        let idle = were_busy
            .iter()
            .filter_map(|it| Some((directory.group(*it)?, Flow::default())));
        let regions = idle.chain(directory.take_traffic(TrafficReader::Flows));
        let mut found = Vec::new();
        for (group, (entry, flow)) in BTreeMap::from_iter(regions.map(|it| (it.0.group(), it))) {
            let added = Interval { flow, time };
            state.total = state.total.plus(&flow);
            if flow.bytes_read > 0 && !entry.view().leads {
                *state.follower_reads.entry(group).or_default() += flow.bytes_read;
            }
            state.busy.extend(added.is_busy().then_some(group));
            found.push(FlowUpdate {
                entry,
                added,
                has_become_busy: added.is_busy() && !were_busy.contains(&group),
            });
        }
        found
    }

    /// Takes the reads that followers have served since the last call.
    pub fn take_follower_reads(&self) -> Vec<pdpb::FollowerReads> {
        let reads = std::mem::take(&mut self.last_poll.lock().follower_reads);
        let to_proto = |(GroupId(region_id), bytes)| pdpb::FollowerReads { region_id, bytes };
        reads.into_iter().map(to_proto).collect()
    }

    /// Returns whether a region was busy at the last poll.
    pub fn is_busy(&self, group: GroupId) -> bool {
        self.last_poll.lock().busy.contains(&group)
    }

    /// Returns the cumulative traffic of all regions as of the last poll, including regions that
    /// have since left.
    pub fn total(&self) -> Flow {
        self.last_poll.lock().total
    }
}

#[cfg(test)]
mod tests {
    use tinykv_raft::PeerId;
    use tinykv_replica::{Region, RegionChange, RegionState};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn directory(groups: &[u64]) -> Directory {
        let directory = Directory::default();
        for group in groups {
            let state = RegionState {
                region: Region {
                    id: GroupId(*group),
                    ..Region::default()
                },
                ..RegionState::default()
            };
            directory.apply(&RegionChange::Region {
                peer: PeerId(1),
                state: Arc::new(state),
            });
        }
        directory
    }

    #[test]
    fn a_poll_returns_only_active_regions_and_totals_all_traffic() {
        let directory = directory(&[1, 2, 3]);
        let flows = Flows::default();
        let group = |id| directory.group(GroupId(id)).expect("is there");
        let look = |seconds: u32| {
            let found = flows.poll(&directory, SECOND * seconds);
            let told = |found: &FlowUpdate| (found.entry.group().0, found.has_become_busy);
            found.iter().map(told).collect::<Vec<_>>()
        };
        assert_eq!(look(1), []);
        group(1).traffic().on_read(1, 1, 10);
        group(2).traffic().on_write(1, BUSY_BYTES_PER_S);
        assert_eq!(look(2), [(1, false), (2, true)]);
        assert!(flows.is_busy(GroupId(2)) && !flows.is_busy(GroupId(1)));
        group(2).traffic().on_write(1, 2 * BUSY_BYTES_PER_S);
        assert_eq!(look(4), [(2, false)], "still");
        assert_eq!(look(5), [(2, false)], "not any more");
        assert_eq!(look(6), []);
        let total = flows.total();
        assert_eq!(total.bytes_written, 3 * BUSY_BYTES_PER_S);
        assert_eq!((total.bytes_read, total.requests), (10, 3));
        group(3).traffic().on_read(7, 7, 0);
        directory.apply(&RegionChange::Gone {
            group: GroupId(1),
            peer: group(1).view().peer,
        });
        flows.poll(&directory, SECOND * 7);
        assert_eq!(flows.total().requests, 10, "what is gone still counts");
    }

    #[test]
    fn traffic_is_reported_in_whole_seconds_without_loss() {
        let flow = |requests| Flow {
            requests,
            ..Flow::default()
        };
        let mut baseline = FlowBaseline::default();
        assert_eq!(baseline.unreported(flow(5), SECOND), None, "since when?");
        baseline.mark_reported(flow(5), SECOND);
        assert_eq!(
            baseline.unreported(flow(8), SECOND * 3 / 2),
            None,
            "too soon"
        );
        let told = baseline
            .unreported(flow(25), SECOND * 3)
            .expect("time enough");
        assert_eq!(told.flow, flow(20));
        assert_eq!((told.time, told.requests_per_s()), (SECOND * 2, 10));
        let proto = told.to_proto(Duration::from_millis(100_900));
        assert_eq!((proto.start_timestamp, proto.end_timestamp), (98, 100));
    }

    #[test]
    fn traffic_from_before_a_split_is_not_reported() {
        let mut baseline = FlowBaseline::default();
        baseline.set_version(1);
        baseline.mark_reported(Flow::default(), SECOND);
        baseline.set_version(1);
        assert!(baseline.unreported(Flow::default(), SECOND * 3).is_some());
        baseline.set_version(2);
        assert_eq!(baseline.unreported(Flow::default(), SECOND * 3), None);
    }
}
