//! Identifies hot regions, whose load is high enough relative to the cluster's that their placement
//! matters.
//!
//! The threshold does not depend on where regions are. A move therefore never passes a region from
//! the rule that balances load to those that balance counts, which could undo it.

use std::time::Duration;

use tinykv_replica::Peer;

use super::cluster::Cluster;
use crate::state::StoreLifecycle;
use crate::view::RegionView;

/// No region is hot while all leaders together have less work: about 2,700 reads or 700 writes of
/// small values per second.
const CLUSTER_WORK_MIN: u64 = 1 << 20;

/// Minimum work of a hot region's leader.
pub(super) const WORK_MIN: u64 = 32 << 10;

/// A region is hot from this multiple of the average region's work, or from the average store's work
/// divided by `STORE_SHARE_DIVISOR`. Many regions with similar load need only be balanced by count.
const AVERAGE_MULTIPLE_MIN: u64 = 2;
const STORE_SHARE_DIVISOR: u64 = 32;

/// The threshold for hot regions. No region is hot while `hot_limit` is 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct HotThreshold {
    /// `None` if no region is hot.
    work_min: Option<u64>,
    now: Duration,
}

impl HotThreshold {
    pub(super) fn new(cluster: Cluster<'_>) -> HotThreshold {
        let (view, now) = (cluster.view, cluster.now);
        let total = view.regions.leader_work_kib().saturating_mul(1 << 10);
        let is_active = cluster.settings.hot_limit > 0 && total >= CLUSTER_WORK_MIN;
        let work_min = is_active.then(|| {
            let stores = view.stores.values();
            let stores = stores.filter(|it| it.record.life == StoreLifecycle::Serving);
            let by_store = total / stores.count().max(1) as u64 / STORE_SHARE_DIVISOR;
            let by_region =
                (total / view.regions.len() as u64).saturating_mul(AVERAGE_MULTIPLE_MIN);
            by_store.min(by_region).max(WORK_MIN)
        });
        HotThreshold { work_min, now }
    }

    /// Returns whether any region can be hot.
    pub(super) fn is_active(&self) -> bool {
        self.work_min.is_some()
    }

    pub(super) fn is_hot(&self, region: &RegionView) -> bool {
        self.work_min
            .is_some_and(|min| region.flow.work(self.now).leader >= min)
    }

    /// Returns whether the peer's own work reaches the threshold. Followers do so only by writes.
    pub(super) fn is_hot_peer(&self, region: &RegionView, peer: Peer) -> bool {
        if region.leader.is_some_and(|leader| leader.id == peer.id) {
            self.is_hot(region)
        } else {
            self.work_min
                .is_some_and(|min| region.flow.work(self.now).follower >= min)
        }
    }
}
