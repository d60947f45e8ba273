//! Bounds the work of one plan, which blocks heartbeats and look-ups while it runs.
//!
//! A plan examines a *window* of the regions, and the next plan the following one. Regions that are
//! known to need attention, such as those of a lost store, are examined in addition. Searches among
//! all stores are limited too, and their candidates take turns. A cluster of up to [`WINDOW_REGIONS`]
//! regions and 16 stores reaches none of these limits.

use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use super::{Cluster, ClusterModel, DECISIONS_MAX};
use crate::view::RegionView;

/// The number of regions in a window.
pub(crate) const WINDOW_REGIONS: usize = 4_096;

/// Maximum number of regions that a planner examines outside the window.
const URGENT_MAX: usize = 256;

/// The number of pairs of region and store that a planner may try.
const SEARCH_STEPS_MAX: usize = 16 * WINDOW_REGIONS;

/// The position of the next plan.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Patrol {
    /// The lowest id in the window, which wraps around after the highest.
    first: u64,
    /// The number of earlier plans.
    round: u64,
}

impl Patrol {
    /// Returns up to `count` evenly spaced items, and others in the next round.
    pub(super) fn sample<T: Copy>(self, items: &[T], count: usize) -> impl Iterator<Item = T> {
        let stride = items.len().div_ceil(count).max(1);
        // Fibonacci hashing keeps the turns from recurring in step with the windows.
        let turn = (self.round.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as usize;
        items.iter().copied().skip(turn % stride).step_by(stride)
    }
}

impl ClusterModel {
    /// Moves on to the next window, and takes its silent regions out of their stores' work.
    pub(crate) fn advance_patrol(&mut self, now: std::time::Duration) {
        let next = self.rotated_regions().nth(WINDOW_REGIONS);
        self.patrol = Patrol {
            first: next.map_or(0, |it| it.region.id.0),
            round: self.patrol.round + 1,
        };
        let silent = self
            .window()
            .filter(|it| it.flow.work(now) != it.flow.last_work());
        for id in Vec::from_iter(silent.map(|it| it.region.id)) {
            self.regions.update(id, |it| it.flow.forget_work());
        }
    }

    /// Returns the regions that the current plan examines.
    pub(crate) fn window(&self) -> impl Iterator<Item = &RegionView> {
        self.rotated_regions().take(WINDOW_REGIONS)
    }

    fn rotated_regions(&self) -> impl Iterator<Item = &RegionView> {
        let first = GroupId(self.patrol.first);
        self.regions
            .range(first..)
            .chain(self.regions.range(..first))
            .map(|(_, region)| region)
    }
}

impl<'a> Cluster<'a> {
    /// Returns the window, and the first of the `urgent` regions that have no operator, by id.
    pub(super) fn window_and(
        self,
        urgent: impl Iterator<Item = &'a RegionView>,
    ) -> Vec<&'a RegionView> {
        let mut regions = Vec::from_iter(self.view.window());
        if regions.len() < self.view.regions.len() {
            regions.extend(
                urgent
                    .filter(|it| !self.view.operators.contains_key(&it.region.id))
                    .take(URGENT_MAX),
            );
            regions.sort_by_key(|it| it.region.id);
            regions.dedup_by_key(|it| it.region.id);
        }
        regions
    }

    /// Returns the regions with a peer on one of the chosen stores.
    pub(super) fn regions_on(
        self,
        is_chosen: impl Fn(StoreId) -> bool,
    ) -> impl Iterator<Item = &'a RegionView> {
        let stores = self.view.stores.keys().filter(move |it| is_chosen(**it));
        stores.flat_map(move |it| {
            self.view
                .regions
                .on_store_from(*it, GroupId(self.view.patrol.first))
        })
    }

    /// Selects the regions for which this plan may search all stores.
    pub(super) fn limit_searches(
        self,
        regions: impl IntoIterator<Item = &'a RegionView>,
    ) -> std::vec::IntoIter<&'a RegionView> {
        let count = DECISIONS_MAX.max(SEARCH_STEPS_MAX / self.view.stores.len().max(1));
        Vec::from_iter(self.view.patrol.sample(&Vec::from_iter(regions), count)).into_iter()
    }
}
