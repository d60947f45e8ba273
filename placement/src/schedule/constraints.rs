//! The limits that placement rules put on every planner and on manual requests.
//!
//! In order of importance, a region's replicas are on stores with the required labels, are far apart,
//! and include a store that is preferred for leaders. No planner gives up one of these for a later
//! one or for balance, so no move is undone.
//!
//! Required labels are strict: a region rather lacks a replica. A preference never affects elections,
//! and counts only while a preferred store can lead.

use tinykv_raft::PeerId;
use tinykv_replica::{Peer, StoreId};

use super::cluster::Cluster;
use super::evict::must_evict_leaders;
use super::reason::Rejection;
use crate::state::{PlacementRule, Selector};
use crate::view::RegionView;

impl<'a> Cluster<'a> {
    /// Returns whether the store has the labels that the region requires.
    pub(crate) fn is_allowed(self, region: &RegionView, store: StoreId) -> bool {
        self.rule_of(region)
            .is_none_or(|it| self.matches(&it.required, store))
    }

    /// Returns whether the store is preferred for the region's leader. Without a preference, all are.
    pub(crate) fn is_preferred(self, region: &RegionView, store: StoreId) -> bool {
        self.rule_of(region)
            .is_none_or(|it| self.matches(&it.leaders, store))
    }

    /// Returns whether the region's rule lets the peer move to a store.
    pub(super) fn rule_allows_move(self, region: &RegionView, peer: Peer, to: StoreId) -> bool {
        self.is_allowed(region, to)
            && (self.is_preferred(region, to) || !self.is_last_preferred(region, peer))
    }

    /// Returns whether the region's rule lets its leadership move to a store.
    pub(super) fn rule_allows_leader(self, region: &RegionView, to: StoreId) -> bool {
        self.is_preferred(region, to)
            || !region
                .voters()
                .any(|it| self.is_preferred_leader(region, it))
    }

    /// Returns the reason why the region's rule or pin keeps balancing from moving the peer to a store.
    pub(super) fn why_not_move(
        self,
        region: &RegionView,
        peer: Peer,
        to: StoreId,
    ) -> Option<Rejection> {
        if self.rule_allows_move(region, peer, to) {
            self.is_pinned(region, peer.store)
                .then_some(Rejection::Pinned)
        } else {
            Some(Rejection::PlacementRule)
        }
    }

    /// Returns the reason why balancing may not transfer the region's leadership to a store.
    pub(super) fn why_not_lead(self, region: &RegionView, to: StoreId) -> Option<Rejection> {
        self.why_cannot_lead(region, to).or_else(|| {
            if self.rule_allows_leader(region, to) {
                let pinned = self.pinned_leader(region).filter(|it| *it != to);
                pinned.map(|_| Rejection::Pinned)
            } else {
                Some(Rejection::PlacementRule)
            }
        })
    }

    /// Returns whether the peer is the region's only voter on a preferred store.
    pub(super) fn is_last_preferred(self, region: &RegionView, peer: Peer) -> bool {
        region
            .voters()
            .all(|it| self.is_preferred(region, it.store) == (it.id == peer.id))
    }

    /// Returns a healthy voter to lead instead of `leader`, on a preferred store if possible.
    /// Stores that would refuse the leadership, or would have to pass it on, come last.
    pub(super) fn successor(self, region: &RegionView, leader: PeerId) -> Option<Peer> {
        let healthy = region
            .voters()
            .filter(|it| it.id != leader && self.is_healthy(region, *it));
        healthy.min_by_key(|it| {
            let stats = self.view.stores.get(&it.store).map(|it| &it.stats);
            (
                stats.is_some_and(|it| it.cannot_write() || it.is_stopping),
                must_evict_leaders(self.view, it.store),
                !self.is_preferred(region, it.store),
            )
        })
    }

    pub(super) fn rule_of(self, region: &RegionView) -> Option<&'a PlacementRule> {
        self.view.rules.of_region(&region.region)
    }

    fn is_preferred_leader(self, region: &RegionView, peer: Peer) -> bool {
        self.is_preferred(region, peer.store)
            && self.is_healthy(region, peer)
            && !must_evict_leaders(self.view, peer.store)
    }

    fn matches(self, selector: &Selector, store: StoreId) -> bool {
        selector.is_empty()
            || self
                .view
                .stores
                .get(&store)
                .is_some_and(|it| selector.matches(&it.record.labels))
    }
}
