//! The input shared by all scheduling rules.

use std::time::Duration;

use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use super::{ClusterModel, Rejection};
use crate::state::{Settings, StoreLifecycle};
use crate::view::{RegionView, StoreState};

/// The limits on concurrent operators apply once for each this many stores.
const STORES_PER_LIMIT: usize = 16;

/// The view of the cluster at one point in time, with the current settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cluster<'a> {
    pub(super) view: &'a ClusterModel,
    pub(super) settings: &'a Settings,
    pub(super) now: Duration,
}

impl<'a> Cluster<'a> {
    pub(crate) fn new(
        view: &'a ClusterModel,
        settings: &'a Settings,
        now: Duration,
    ) -> Cluster<'a> {
        Cluster {
            view,
            settings,
            now,
        }
    }

    /// Scales a limit on concurrent operators to the size of the cluster.
    pub(super) fn scale(self, limit: usize) -> usize {
        let serving = self
            .view
            .stores
            .values()
            .filter(|it| it.record.life == StoreLifecycle::Serving);
        limit * serving.count().div_ceil(STORES_PER_LIMIT).max(1)
    }

    /// Returns a store's current state.
    pub(super) fn state(self, store: StoreId) -> StoreState {
        self.view.store_state(store, self.settings, self.now)
    }

    /// Returns the reason why a store's state keeps it from taking peers or leaders.
    pub(super) fn why_not_up(self, store: StoreId) -> Option<Rejection> {
        match self.state(store) {
            StoreState::Up => None,
            StoreState::Offline => Some(Rejection::Draining),
            _ => Some(Rejection::NotUp),
        }
    }

    /// See [`crate::view::Reachability::is_unreachable`].
    pub(super) fn is_unreachable(self, store: StoreId) -> bool {
        self.view
            .reachability
            .is_unreachable(store, &self.view.regions, self.now)
    }

    /// See [`ClusterModel::is_in_cooldown`].
    pub(super) fn is_in_cooldown(self, region: &RegionView) -> bool {
        self.view.is_in_cooldown(region, self.settings, self.now)
    }

    /// See [`crate::view::ClusterView::is_avoided`].
    pub(super) fn is_avoided(self, region: GroupId, store: StoreId) -> bool {
        self.view.is_avoided(region, store, self.now)
    }
}
