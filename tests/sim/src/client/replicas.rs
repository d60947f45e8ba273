//! Sends a share of the clients' reads to random replicas.

use std::time::Duration;

use tinykv_client::ReadFrom;
use tinykv_client::retry::Call;
use tinykv_client::routing::{Point, Routes};
use tinykv_env::Prng;

/// The bounds on staleness, in milliseconds. Zero asks for a linearizable read.
const BOUNDS_MS: [u64; 8] = [0, 0, 0, 0, 0, 10, 60, 300];

/// The choice of replicas, with a random stream of its own. By default all reads go to leaders.
#[derive(Default)]
pub(crate) struct ReplicaChoice(Option<Prng>);

impl ReplicaChoice {
    pub(crate) fn new(random: Prng) -> ReplicaChoice {
        ReplicaChoice(Some(random))
    }

    /// Usually lets the nearest replica serve a read, with a random bound on staleness.
    pub(super) fn read_from(&mut self) -> ReadFrom {
        if let Some(random) = &mut self.0
            && !random.chance(4)
            && let Some(bound) = random.pick(&BOUNDS_MS)
        {
            return ReadFrom::NearestWithin(Duration::from_millis(*bound));
        }
        ReadFrom::Leader
    }

    /// Usually directs a read to one of the cached replicas of its region.
    pub(crate) fn direct(&mut self, call: &mut Call, routes: &Routes, point: &Point) {
        if let Some(random) = &mut self.0
            && !random.chance(4)
            && let Some(route) = routes.find(point)
            && let Some(peer) = random.pick(&route.peers)
        {
            call.prefer_replica(peer.store, Duration::ZERO);
        }
    }
}
