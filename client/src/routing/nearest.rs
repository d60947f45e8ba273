//! The choice of the replica that serves a read.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Route, StoreId};

/// Interval at which the connection to a store is checked, and opened again if necessary.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which a store that has not answered is not chosen.
const AVOID_TIME: Duration = Duration::from_secs(5);

/// Stores are equally near if their round trips differ by no more than this plus a quarter.
const TOLERANCE: Duration = Duration::from_micros(500);

/// The replica that serves a client's reads. See [`RawClient::reading_from`](crate::RawClient::reading_from).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadFrom {
    /// The region's leader. Reads are linearizable.
    #[default]
    Leader,
    /// The replica with the shortest round trip. Reads are linearizable, so a follower first asks its
    /// leader for the commit index.
    Nearest,
    /// The same replica, which may answer without asking. A read then sees at least all writes that were
    /// acknowledged this long before it began. The bound is rounded down to milliseconds.
    NearestWithin(Duration),
}

impl ReadFrom {
    /// Returns the age that a follower's data may have, or `None` if no follower may serve the read.
    pub(crate) fn staleness_max(self) -> Option<Duration> {
        match self {
            ReadFrom::Leader => None,
            ReadFrom::Nearest => Some(Duration::ZERO),
            ReadFrom::NearestWithin(bound) => Some(bound),
        }
    }
}

/// The round trips to the stores whose regions were read.
#[derive(Debug, Default)]
pub(crate) struct Distances(BTreeMap<StoreId, Distance>);

#[derive(Debug, Default)]
struct Distance {
    /// `None` while the store is not connected, or is avoided.
    round_trip: Option<Duration>,
    check_at: Duration,
}

impl Distances {
    /// Returns the route's stores that the caller should measure now.
    pub(crate) fn take_due(&mut self, route: &Route, now: Duration) -> Vec<StoreId> {
        let mut due = Vec::new();
        for store in voter_stores(route) {
            let distance = self.0.entry(store).or_default();
            if now >= distance.check_at {
                distance.check_at = now + CHECK_INTERVAL;
                due.push(store);
            }
        }
        due
    }

    pub(crate) fn on_measured(&mut self, store: StoreId, round_trip: Duration) {
        self.0.entry(store).or_default().round_trip = Some(round_trip);
    }

    /// Avoids a store that has not answered.
    pub(crate) fn on_silence(&mut self, store: StoreId, now: Duration) {
        self.0.insert(
            store,
            Distance {
                round_trip: None,
                check_at: now + AVOID_TIME,
            },
        );
    }

    /// Returns one of the route's nearest stores, selected by `random`, or `None` if none is measured.
    pub(crate) fn nearest(&self, route: &Route, random: u64) -> Option<StoreId> {
        let measured =
            voter_stores(route).filter_map(|it| Some((self.0.get(&it)?.round_trip?, it)));
        let (least, _) = measured.clone().min()?;
        let mut near = measured.filter(|(it, _)| *it <= least + least / 4 + TOLERANCE);
        let position = random % near.clone().count() as u64;
        near.nth(position as usize).map(|(_, store)| store)
    }
}

/// Leaves out learners, which are usually still receiving their data.
fn voter_stores(route: &Route) -> impl Iterator<Item = StoreId> + Clone {
    route.peers.iter().filter(|it| it.votes).map(|it| it.store)
}
