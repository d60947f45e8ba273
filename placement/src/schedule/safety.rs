//! What no rule and no operator may do: take a region the voters it needs (M10).

use tinykv_raft::PeerId;
use tinykv_replica::{Peer, PeerRole, StoreId};

use super::cluster::Cluster;
use crate::view::{RegionView, StoreState};

impl Cluster<'_> {
    /// Whether a voter answers, is caught up, and lives on a store that is heard.
    pub(super) fn is_healthy(self, region: &RegionView, peer: Peer) -> bool {
        peer.role == PeerRole::Voter && self.is_well(region, peer)
    }

    /// Whether the store has a voter that could take over the lead.
    pub(super) fn may_lead(self, region: &RegionView, store: StoreId) -> bool {
        let peer = region.region.peer_on(store);
        peer.is_some_and(|peer| self.is_healthy(region, peer))
    }

    /// As [`Cluster::is_healthy`], whether the peer votes or not.
    fn is_well(self, region: &RegionView, peer: Peer) -> bool {
        let heard = matches!(self.state(peer.store), StoreState::Up | StoreState::Offline);
        heard && region.is_current(peer.id) && !self.is_damaged(region, peer)
    }

    /// Whether all voters of a region are healthy and one of them is known to lead.
    pub(crate) fn all_healthy(self, region: &RegionView) -> bool {
        region.leader.is_some() && region.voters().all(|voter| self.is_healthy(region, voter))
    }

    /// Whether the region has exactly what it wants, all of it healthy, and nobody is at work on it.
    pub(crate) fn is_settled(self, region: &RegionView) -> bool {
        !self.view.operators.contains_key(&region.region.id)
            && !region.is_joint()
            && region.learners().next().is_none()
            && region.voters().count() == self.view.replicas_wanted as usize
            && self.all_healthy(region)
            && !self.is_left_alone(region)
    }

    /// The first peer of the region that its store reported as damaged, be it a voter or a learner
    /// (D6).
    pub(crate) fn first_damaged(self, region: &RegionView) -> Option<Peer> {
        let mut peers = region.region.peers.iter().copied();
        peers.find(|peer| self.is_damaged(region, *peer))
    }

    /// Whether the store reported the peer as damaged (D6).
    pub(super) fn is_damaged(self, region: &RegionView, peer: Peer) -> bool {
        self.view
            .stores
            .get(&peer.store)
            .and_then(|store| store.damaged.get(&region.region.id))
            .is_some_and(|damaged| *damaged == peer.id)
    }

    /// Whether the voters that remain without `peer` have a healthy majority. A learner may always go.
    pub(super) fn may_remove(self, region: &RegionView, peer: PeerId) -> bool {
        if region.learners().any(|learner| learner.id == peer) {
            return true;
        }
        let remaining: Vec<Peer> = region.voters().filter(|voter| voter.id != peer).collect();
        self.are_enough(region, &remaining)
    }

    /// Whether the voters have a healthy majority when `new` has taken the place of `old`.
    pub(super) fn may_exchange(self, region: &RegionView, new: Peer, old: PeerId) -> bool {
        let staying = region.voters().filter(|voter| voter.id != old);
        let voters: Vec<Peer> = staying.chain([new]).collect();
        self.are_enough(region, &voters)
    }

    /// Whether most of those who will vote are well.
    fn are_enough(self, region: &RegionView, voters: &[Peer]) -> bool {
        let well = voters
            .iter()
            .filter(|voter| self.is_well(region, **voter))
            .count();
        well > voters.len() / 2
    }
}
