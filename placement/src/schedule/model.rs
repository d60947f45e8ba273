//! The scheduler's input: the view of the cluster, and the operators that are changing it.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use tinykv_raft::GroupId;

use super::memory::SplitPermit;
use super::patrol::Patrol;
use super::{Cluster, Operators};
use crate::state::Settings;
use crate::view::{ClusterView, RegionView};

/// A [`ClusterView`] with the running operators.
#[derive(Clone, Debug, Default)]
pub struct ClusterModel {
    view: ClusterView,
    /// The running operators. By construction, each region has at most one.
    pub operators: Operators,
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
            patrol: Patrol::default(),
            split_permits: BTreeMap::new(),
        }
    }

    /// Returns whether the rules must currently skip the region. A region is never skipped if it
    /// has an unhealthy voter or a damaged peer, lacks voters that were not removed manually, or is
    /// led from a full or stalled store. Such a region may not accept writes until it is repaired.
    pub fn is_in_cooldown(&self, region: &RegionView, settings: &Settings, now: Duration) -> bool {
        let Some(alone) = self.cooldowns.get(&region.region.id) else {
            return false;
        };
        let leader = region.leader.and_then(|it| self.stores.get(&it.store));
        if leader.is_some_and(|store| store.stats.cannot_write()) {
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
