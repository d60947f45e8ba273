//! Passes the node's events to the features that need them.

use std::sync::Arc;
use std::time::Duration;

use tinykv_command::value::PlacementTime;
use tinykv_node::hooks::Hooks;
use tinykv_process::memory::Shares;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{ObservedEntry, RegionChange};

use crate::context::clock::PlacementClock;
use crate::context::cluster::ClusterState;
use crate::feed::Tails;
use crate::feed::live::Watchers;
use crate::regions::changed::ChangedRegions;
use crate::units::Recordings;

/// The receivers of a store's node events.
pub(super) struct StoreHooks {
    pub(super) cluster: Arc<ClusterState>,
    pub(super) clock: Arc<PlacementClock>,
    pub(super) changed_regions: Arc<ChangedRegions>,
    pub(super) watchers: Arc<Watchers>,
    pub(super) tails: Arc<Tails>,
    pub(super) recordings: Arc<Recordings>,
}

impl StoreHooks {
    pub(super) fn new(cluster: &Arc<ClusterState>, shares: &Shares) -> StoreHooks {
        StoreHooks {
            cluster: Arc::clone(cluster),
            clock: Arc::default(),
            changed_regions: Arc::default(),
            watchers: Arc::default(),
            recordings: Arc::default(),
            tails: Arc::new(Tails::new(shares.minor_cache_bytes_max())),
        }
    }
}

impl Hooks for StoreHooks {
    fn on_region_changed(&self, change: &RegionChange) {
        self.changed_regions.on_region_changed(change);
        self.tails.on_region_changed(change);
    }

    fn on_damaged(&self, group: GroupId, peer: PeerId) {
        Hooks::on_damaged(self.changed_regions.as_ref(), group, peer);
    }

    fn sends_tables(&self) -> bool {
        true
    }

    fn time_ms(&self, now: Duration) -> u64 {
        self.clock.at(now).0
    }

    fn on_peer_time(&self, time_ms: u64, now: Duration) {
        self.clock.inherit(PlacementTime(time_ms), now);
    }

    fn wants_writes(&self) -> bool {
        !self.watchers.is_empty() || self.recordings.is_active()
    }

    fn on_observed(&self, observed: &ObservedEntry) {
        self.tails.on_observed(observed);
        self.recordings.on_observed(observed);
        self.watchers.on_applied(observed);
    }
}
