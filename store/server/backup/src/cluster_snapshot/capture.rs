//! The attempts to pause all stores together.

use std::time::Duration;

use tinykv_keys::Bounds;
use tinykv_proto::backup::{MomentRange, MomentRequest, MomentResponse, Step};
use tinykv_proto::metapb;

use super::ClusterSnapshot;
use super::keep::StoreState;
use crate::manifest::gaps;
use crate::retry::no_leader;
use crate::{Error, Host, Region};

/// The bounds of a pause's time limit, which stores also enforce.
const PAUSE_LIMIT_MIN: Duration = Duration::from_millis(80);
const PAUSE_LIMIT_MAX: Duration = Duration::from_secs(2);

/// Up to this round trip, a pause fits into the shortest limit.
const NEAR_ROUND_TRIP_MAX: Duration = Duration::from_millis(70);

/// A pause takes one round trip. Between more distant stores, it may take this many.
const PAUSE_ROUND_TRIPS_MAX: u32 = 3;

/// The distance is the shortest of this many round trips, because a busy machine delays some.
const PROBES_MAX: u32 = 5;

/// The limit doubles after this many expired pauses. Fewer may be due to a passing load.
const EXPIRIES_PER_DOUBLING: u32 = 32;

/// The state that one attempt passes on to the next.
#[derive(Debug)]
pub(crate) struct Capture {
    /// The keys of the moment. `None` for a backup or a clone.
    range: Option<MomentRange>,
    /// The number of pauses that have outlasted their limit.
    expiries: u32,
}

impl Capture {
    pub(crate) fn new(range: Option<MomentRange>) -> Capture {
        Capture { range, expiries: 0 }
    }

    /// Tries once to take the snapshots. After an error, the stores keep nothing.
    pub(crate) async fn attempt(
        &mut self,
        host: &dyn Host,
        timestamp: u64,
    ) -> Result<ClusterSnapshot, Error> {
        let known = host.refresh().await?;
        let involved = || {
            known
                .iter()
                .filter(|it| it.bounds().overlaps(&self.involved()))
        };

        // An attempt that cannot succeed must not pause writes.
        if let Some(region) = involved().find(|it| it.is_unavailable) {
            let id = region.meta.id;
            return Err(Error::Unavailable(format!("region {id} is unavailable")));
        }
        if involved().any(|it| it.leader.store_id == 0) {
            return Err(no_leader());
        }
        let mut moment = ClusterSnapshot {
            id: host.random(),
            stores: involved().map(|it| it.leader.store_id).collect(),
            timestamp,
            ..ClusterSnapshot::default()
        };
        let responses = self.pause_and_capture(host, &moment).await;
        match responses.and_then(|it| self.assemble(&mut moment, &known, it)) {
            Ok(()) => Ok(moment),
            Err(error) => {
                moment.release(host).await;
                Err(error)
            }
        }
    }

    async fn pause_and_capture(
        &mut self,
        host: &dyn Host,
        moment: &ClusterSnapshot,
    ) -> Result<Vec<MomentResponse>, Error> {
        let prepare = MomentRequest {
            range: self.range.clone(),
            ..moment.request(Step::Prepare)
        };
        moment.send_all(host, prepare).await?;
        let captured = self.capture_prepared(host, moment).await;

        // A store that has restarted since refuses the steps. A lasting refusal also meets the next
        // attempt's preparation, or outlasts the caller's patience.
        captured.map_err(|error| Error::Unavailable(error.to_string()))
    }

    async fn capture_prepared(
        &mut self,
        host: &dyn Host,
        moment: &ClusterSnapshot,
    ) -> Result<Vec<MomentResponse>, Error> {
        let limit = pause_limit(round_trip(host, moment).await?, self.expiries);

        // All stores pause before any is captured, because a capture ends its store's pause (B3).
        let pause = MomentRequest {
            pause_limit_us: limit.as_micros() as u64,
            ..moment.request(Step::Pause)
        };
        let began = host.now();
        moment.send_all(host, pause).await?;
        let captured = moment.send_all(host, moment.request(Step::Capture)).await;
        if captured.is_err() && host.now() >= began + limit {
            self.expiries += 1;
        }
        captured
    }

    /// Fills in the moment from the stores' responses. Fails unless they have all that it needs.
    fn assemble(
        &mut self,
        moment: &mut ClusterSnapshot,
        known: &[Region],
        responses: Vec<MomentResponse>,
    ) -> Result<(), Error> {
        let mut has_outside_records = false;
        for (&store_id, captured) in moment.stores.iter().zip(responses) {
            moment.pause_us = moment.pause_us.max(captured.pause_us);
            moment.committed.extend(captured.committed);
            let stamps = captured.stamps.into_iter();
            moment.stamps.extend(stamps.map(|it| (it.region_id, it)));
            has_outside_records |= captured.has_outside_records;
            for meta in captured.regions {
                let at = known.binary_search_by(|it| it.meta.start_key.cmp(&meta.start_key));
                moment.regions.push(Region {
                    meta,
                    leader: metapb::Peer {
                        store_id,
                        ..metapb::Peer::default()
                    },
                    size: at.map_or(1, |at| known[at].size),
                    is_unavailable: false,
                });
            }
        }
        let regions = &mut moment.regions;
        regions.sort_by(|one, other| one.meta.start_key.cmp(&other.meta.start_key));
        if !covers(regions, self.involved()) {
            return Err(Error::Unavailable(
                "a region changed or had no leader during the pause".to_owned(),
            ));
        }
        if let Some(range) = &mut self.range {
            if has_outside_records && !range.needs_all_records {
                range.needs_all_records = true;
                return Err(Error::Unavailable(
                    "a transaction reaches beyond the range".to_owned(),
                ));
            }
            let range = Bounds::new(&range.start_key, &range.end_key);
            regions.retain(|it| it.bounds().overlaps(&range));
        }
        moment.states = StoreState::of(regions);
        Ok(())
    }

    /// Returns the range whose regions must all take part.
    fn involved(&self) -> Bounds<'_> {
        match &self.range {
            Some(range) if !range.needs_all_records => {
                Bounds::new(&range.start_key, &range.end_key)
            }
            _ => Bounds::new(&[], &[]),
        }
    }
}

/// Returns whether sorted regions have each key of `range` exactly once.
fn covers(regions: &[Region], range: Bounds<'_>) -> bool {
    let gaps = gaps(regions.iter().map(Region::bounds));
    regions.is_sorted_by(|one, next| !one.bounds().overlaps(&next.bounds()))
        && !gaps.iter().any(|gap| gap.overlaps(&range))
}

/// Measures the distance of the farthest store, with a step that has no work to do.
async fn round_trip(host: &dyn Host, moment: &ClusterSnapshot) -> Result<Duration, Error> {
    let mut shortest = Duration::MAX;
    for _ in 0..PROBES_MAX {
        let began = host.now();
        moment.send_all(host, moment.request(Step::Keep)).await?;
        shortest = shortest.min(host.now().saturating_sub(began));
        if shortest <= NEAR_ROUND_TRIP_MAX {
            break;
        }
    }
    Ok(shortest)
}

fn pause_limit(round_trip: Duration, expiries: u32) -> Duration {
    let usual = if round_trip <= NEAR_ROUND_TRIP_MAX {
        PAUSE_LIMIT_MIN
    } else {
        round_trip * PAUSE_ROUND_TRIPS_MAX
    };
    let doubled = usual.saturating_mul(2_u32.saturating_pow(expiries / EXPIRIES_PER_DOUBLING));
    doubled.min(PAUSE_LIMIT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(start: &'static str, end: &'static str) -> metapb::Region {
        metapb::Region {
            start_key: start.into(),
            end_key: end.into(),
            ..metapb::Region::default()
        }
    }

    /// Returns the number of regions that a moment of one store keeps.
    fn assemble(
        capture: &mut Capture,
        regions: &[metapb::Region],
        has_outside_records: bool,
    ) -> Option<usize> {
        let mut moment = ClusterSnapshot {
            stores: [1].into(),
            ..ClusterSnapshot::default()
        };
        let response = MomentResponse {
            regions: regions.to_vec(),
            has_outside_records,
            ..MomentResponse::default()
        };
        capture.assemble(&mut moment, &[], vec![response]).ok()?;
        Some(moment.regions.len())
    }

    #[test]
    fn the_limit_follows_the_distance_and_doubles_after_repeated_expiries() {
        let limit = |ms, expiries| pause_limit(Duration::from_millis(ms), expiries).as_millis();
        assert_eq!(
            [0, 31, 32, 64, 160, 9_999].map(|it| limit(70, it)),
            [80, 80, 160, 320, 2_000, 2_000]
        );
        assert_eq!([0, 32, 64].map(|it| limit(300, it)), [900, 1_800, 2_000]);
    }

    #[test]
    fn a_backup_needs_each_key_exactly_once() {
        let kept = |regions: &[_]| assemble(&mut Capture::new(None), regions, false);
        assert_eq!(kept(&[region("m", ""), region("", "m")]), Some(2));
        assert_eq!(kept(&[region("", "m"), region("n", "")]), None);
        assert_eq!(kept(&[region("", "n"), region("m", "")]), None);
    }

    #[test]
    fn a_range_needs_other_regions_only_for_their_records() {
        let capture = &mut Capture::new(Some(MomentRange {
            start_key: "d".into(),
            end_key: "e".into(),
            needs_all_records: false,
        }));
        let all = [region("", "c"), region("c", "m"), region("m", "")];
        assert_eq!(assemble(capture, &all[1..2], false), Some(1));
        assert_eq!(assemble(capture, &all[1..2], true), None);
        assert_eq!(assemble(capture, &all[1..], true), None);
        assert_eq!(assemble(capture, &all, true), Some(1));
    }
}
