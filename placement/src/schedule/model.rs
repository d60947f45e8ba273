//! The scheduler's input: the view of the cluster, and the operators that are changing it.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use tinykv_raft::GroupId;

use super::evict::must_evict_leaders;
use super::memory::SplitPermit;
use super::patrol::Patrol;
use super::{Cluster, Operators, Scatters};
use crate::state::{Settings, StoreLifecycle};
use crate::view::{ClusterView, RegionView};

/// A [`ClusterView`] with the running operators.
#[derive(Clone, Debug, Default)]
pub struct ClusterModel {
    view: ClusterView,
    /// The running operators. By construction, each region has at most one.
    pub operators: Operators,
    /// The requests to spread regions.
    pub scatters: Scatters,
    pub(super) patrol: Patrol,
    /// The recent splits that stores have begun by themselves or for a client.
    pub(super) split_permits: BTreeMap<GroupId, SplitPermit>,
}

impl ClusterModel {
    /// Creates a model without operators.
    pub fn new(view: ClusterView) -> ClusterModel {
        ClusterModel {
            view,
            operators: Operators::default(),
            scatters: Scatters::default(),
            patrol: Patrol::default(),
            split_permits: BTreeMap::new(),
        }
    }

    /// Returns whether the rules must currently skip the region. A region is never skipped if it
    /// has an unhealthy voter or a damaged peer, or lacks voters that were not removed manually. Such
    /// a region may not accept writes until it is repaired. Nor does an eviction or a drain wait.
    pub fn is_in_cooldown(&self, region: &RegionView, settings: &Settings, now: Duration) -> bool {
        let Some(alone) = self.cooldowns.get(&region.region.id) else {
            return false;
        };
        let is_evicted = (region.leader).is_some_and(|it| must_evict_leaders(self, it.store));
        let mut stores = (region.region.peers.iter()).filter_map(|it| self.stores.get(&it.store));
        if is_evicted || stores.any(|it| it.record.life == StoreLifecycle::Leaving) {
            return false;
        }
        let is_whole = region.voters().count() >= self.voters_wanted(region) as usize;
        let cluster = Cluster::new(self, settings, now);
        now < alone.until
            && (is_whole || alone.allows_missing_voter)
            && cluster.all_healthy(region)
            && cluster.first_damaged(region).is_none()
    }
}

impl Deref for ClusterModel {
    type Target = ClusterView;

    fn deref(&self) -> &ClusterView {
        &self.view
    }
}

impl DerefMut for ClusterModel {
    fn deref_mut(&mut self) -> &mut ClusterView {
        &mut self.view
    }
}
