//! Decides when a damaged peer may be discarded before it has a replacement (D10).
//!
//! A damaged peer has either *stopped* (D6) or is *unreadable*: it votes, but lacks a part of its
//! data. Its other blocks may be the last good copies, because damage on the other stores may not
//! be known yet. It therefore stays until another store has read its whole replica without an error.

use std::collections::BTreeSet;

use tinykv_raft::GroupId;
use tinykv_replica::{Peer, StoreId};

use super::OPERATORS_MAX;
use super::cluster::Cluster;
use crate::view::{IntegrityStats, RegionView, StoreView};

impl<'a> Cluster<'a> {
    /// Returns the region's first damaged voter or learner.
    pub(crate) fn first_damaged(self, region: &RegionView) -> Option<Peer> {
        let mut peers = region.region.peers.iter().copied();
        peers.find(|peer| self.is_damaged(region, *peer))
    }

    /// Returns the regions whose peer on the store is damaged, by id.
    pub(crate) fn damaged_regions(
        self,
        store: &'a StoreView,
    ) -> impl Iterator<Item = &'a RegionView> {
        let unreadable = store
            .stats
            .integrity
            .iter()
            .flat_map(|it| it.unreadable.keys());
        let reported: BTreeSet<_> = unreadable.chain(store.damaged.keys()).collect();
        reported.into_iter().filter_map(move |id| {
            let region = self.view.regions.get(id)?;
            self.is_damaged(region, region.region.peer_on(store.record.id)?)
                .then_some(region)
        })
    }

    /// Returns whether all voters of a region are damaged.
    pub(crate) fn is_irreparable(self, region: &RegionView) -> bool {
        region.voters().all(|peer| self.is_damaged(region, peer))
    }

    /// Returns the regions whose replica on `store` must be verified before a repair can begin.
    pub(crate) fn regions_to_verify(self, store: StoreId) -> BTreeSet<GroupId> {
        let damaged = self
            .view
            .stores
            .values()
            .flat_map(|it| self.damaged_regions(it));
        let waiting = damaged.filter(|region| {
            self.may_lead(region, store)
                && region
                    .voters()
                    .any(|peer| self.is_dispensable(region, peer))
        });
        waiting.map(|it| it.region.id).take(OPERATORS_MAX).collect()
    }

    /// Returns whether a peer has stopped or is unreadable.
    pub(super) fn is_damaged(self, region: &RegionView, peer: Peer) -> bool {
        let unreadable = self
            .integrity(peer)
            .and_then(|it| it.unreadable.get(&region.region.id));
        unreadable == Some(&peer.id) || self.is_stopped(region, peer)
    }

    /// Returns whether damage has made a peer stop voting (D6).
    pub(super) fn is_stopped(self, region: &RegionView, peer: Peer) -> bool {
        let store = self.view.stores.get(&peer.store);
        store.and_then(|it| it.damaged.get(&region.region.id)) == Some(&peer.id)
    }

    /// Returns an unreadable leader and a healthy voter to take its place. Such a leader fails
    /// reads, and cannot send snapshots.
    pub(super) fn leader_to_relieve(self, region: &RegionView) -> Option<(Peer, Peer)> {
        let leader = region
            .leader
            .filter(|it| self.is_damaged(region, *it) && !self.is_stopped(region, *it))?;
        Some((leader, self.successor(region, leader.id)?))
    }

    /// Returns whether a voter is damaged, and the region needs neither its vote nor its data.
    pub(super) fn may_discard(self, region: &RegionView, peer: Peer) -> bool {
        let is_intact = |other: Peer| {
            self.integrity(other)
                .is_some_and(|it| it.intact.contains(&other.id))
        };
        self.is_dispensable(region, peer)
            && region
                .voters()
                .any(|it| self.is_healthy(region, it) && is_intact(it))
    }

    /// Returns whether a voter is damaged, and the region can commit its removal and continue.
    fn is_dispensable(self, region: &RegionView, peer: Peer) -> bool {
        let voters = region
            .voters()
            .count()
            .max(self.view.voters_wanted(region) as usize);
        let voting = || region.voters().filter(|it| self.acknowledges(region, *it));
        self.is_damaged(region, peer)
            && (voting().count() == voters
                || voting().filter(|it| it.id != peer.id).count() > voters / 2)
    }

    fn integrity(self, peer: Peer) -> Option<&'a IntegrityStats> {
        self.view.stores.get(&peer.store)?.stats.integrity.as_ref()
    }
}
