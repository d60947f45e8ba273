//! Passes the node's events to the features that need them.

use std::sync::Arc;
use std::time::Duration;

use tinykv_command::value::PlacementTime;
use tinykv_node::hooks::Hooks;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Observed, RegionChange};

use crate::context::clock::PlacementClock;
use crate::context::cluster::ClusterState;
use crate::feed::Tails;
use crate::feed::stream::Watchers;
use crate::regions::changed::ChangedRegions;

/// The cluster version from which stores support each other's leaders.
const SUPPORT_VERSION: u32 = 6;

/// The receivers of a store's node events.
pub(super) struct StoreHooks {
    pub(super) cluster: Arc<ClusterState>,
    pub(super) clock: Arc<PlacementClock>,
    pub(super) changed_regions: Arc<ChangedRegions>,
    pub(super) watchers: Arc<Watchers>,
    pub(super) tails: Arc<Tails>,
}

impl StoreHooks {
    pub(super) fn new(cluster: &Arc<ClusterState>) -> StoreHooks {
        StoreHooks {
            cluster: Arc::clone(cluster),
            clock: Arc::default(),
            changed_regions: Arc::default(),
            watchers: Arc::default(),
            tails: Arc::default(),
        }
    }
}

impl Hooks for StoreHooks {
    fn region_changed(&self, change: &RegionChange) {
        self.changed_regions.region_changed(change);
        self.tails.region_changed(change);
    }

    fn damaged(&self, group: GroupId, peer: PeerId) {
        Hooks::damaged(self.changed_regions.as_ref(), group, peer);
    }

    fn uses_support(&self) -> bool {
        self.cluster.cluster_version() >= SUPPORT_VERSION
    }

    fn time_ms(&self, now: Duration) -> u64 {
        self.clock.at(now).0
    }

    fn heard_time(&self, time_ms: u64, now: Duration) {
        self.clock.inherit(PlacementTime(time_ms), now);
    }

    fn wants_writes(&self) -> bool {
        !self.watchers.is_empty()
    }

    fn observed(&self, observed: &Observed) {
        self.tails.observed(observed);
        self.watchers.on_applied(observed);
    }
}
