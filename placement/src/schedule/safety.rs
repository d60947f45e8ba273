//! Safety checks that keep rules and operators from removing voters that a region needs (M10).

use tinykv_raft::PeerId;
use tinykv_replica::{Peer, PeerRole, StoreId};

use super::cluster::Cluster;
use super::reason::Rejection;
use crate::view::{RegionView, StoreState};

impl Cluster<'_> {
    /// Returns whether a peer is a responsive, caught-up voter on a live store.
    pub(super) fn is_healthy(self, region: &RegionView, peer: Peer) -> bool {
        peer.role == PeerRole::Voter && self.is_healthy_in_any_role(region, peer)
    }

    /// Returns whether the store has a voter that could become the leader.
    pub(super) fn may_lead(self, region: &RegionView, store: StoreId) -> bool {
        self.why_cannot_lead(region, store).is_none()
    }

    /// Returns the reason why the store has no voter that could become the leader.
    pub(super) fn why_cannot_lead(self, region: &RegionView, store: StoreId) -> Option<Rejection> {
        match region.region.peer_on(store) {
            None => Some(Rejection::NoPeer),
            Some(peer) => (!self.is_healthy(region, peer)).then_some(Rejection::NotCaughtUp),
        }
    }

    /// Like [`Cluster::is_healthy`], but also accepts peers that are not voters.
    fn is_healthy_in_any_role(self, region: &RegionView, peer: Peer) -> bool {
        self.acknowledges(region, peer) && !self.is_damaged(region, peer)
    }

    /// Returns whether a peer keeps up with the log, even if it lacks a part of its data.
    pub(super) fn acknowledges(self, region: &RegionView, peer: Peer) -> bool {
        let heard = matches!(self.state(peer.store), StoreState::Up | StoreState::Offline);
        heard && region.is_caught_up(peer.id) && !self.is_stopped(region, peer)
    }

    /// Returns whether all voters of a region are healthy and its leader is known.
    pub(crate) fn all_healthy(self, region: &RegionView) -> bool {
        region.leader.is_some() && region.voters().all(|voter| self.is_healthy(region, voter))
    }

    /// Returns whether the region has exactly its configured replicas, all healthy, and no running
    /// operator.
    pub(crate) fn is_settled(self, region: &RegionView) -> bool {
        !self.view.operators.contains_key(&region.region.id)
            && !region.is_joint()
            && region.learners().next().is_none()
            && region.voters().count() == self.view.voters_wanted(region) as usize
            && self.all_healthy(region)
            && !self.is_in_cooldown(region)
    }

    /// Returns whether the voters have a healthy majority without `peer`. A learner can always be
    /// removed, and so can a damaged voter that [may be discarded](Cluster::may_discard).
    pub(super) fn may_remove(self, region: &RegionView, peer: PeerId) -> bool {
        if region.learners().any(|learner| learner.id == peer) {
            return true;
        }
        let remaining: Vec<Peer> = region.voters().filter(|voter| voter.id != peer).collect();
        self.has_healthy_majority(region, &remaining)
            || region
                .region
                .peer(peer)
                .is_some_and(|it| self.may_discard(region, it))
    }

    /// Returns whether the voters have a healthy majority after `new` replaces `old`.
    pub(super) fn may_exchange(self, region: &RegionView, new: Peer, old: PeerId) -> bool {
        let staying = region.voters().filter(|voter| voter.id != old);
        let voters: Vec<Peer> = staying.chain([new]).collect();
        // The new peer has a whole copy, so it improves on a damaged one whatever the others hold.
        let is_repair = self.is_healthy_in_any_role(region, new)
            && region
                .region
                .peer(old)
                .is_some_and(|it| self.is_damaged(region, it));
        let voting = voters.iter().filter(|it| self.acknowledges(region, **it));
        self.has_healthy_majority(region, &voters)
            || (is_repair && voting.count() > voters.len() / 2)
    }

    /// Returns whether a majority of the future `voters` are healthy.
    fn has_healthy_majority(self, region: &RegionView, voters: &[Peer]) -> bool {
        let well = voters
            .iter()
            .filter(|voter| self.is_healthy_in_any_role(region, **voter))
            .count();
        well > voters.len() / 2
    }
}
