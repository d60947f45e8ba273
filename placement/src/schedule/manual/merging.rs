//! Validates manual merge requests.

use tinykv_keys::is_bootstrap_edge;
use tinykv_raft::GroupId;
use tinykv_replica::PeerRole;

use super::{ManualRefusal, RequestChecker, check_available};
use crate::schedule::Action;
use crate::schedule::locations::Locations;
use crate::schedule::merging::{
    combined_size, has_split_headroom, lowest_split_thresholds, required_moves, shared_boundary,
};
use crate::view::{Purpose, RegionView};

impl RequestChecker<'_> {
    /// Checks a merge into `target`. All peers of both regions must be healthy, because all of the
    /// source's data must reach every one of them.
    pub(super) fn merge(&self, target: GroupId) -> Result<Action, ManualRefusal> {
        let source = self.region;
        let region = source.region.id;
        if region == target {
            return Err(ManualRefusal::WithItself { region });
        }
        let neighbour = check_available(self.cluster.view, target)?;
        let Some(key) = shared_boundary(&source.region, &neighbour.region) else {
            return Err(ManualRefusal::NotNeighbours {
                region,
                target,
                neighbours: self.neighbours(),
            });
        };
        if is_bootstrap_edge(key) {
            let key = key.clone();
            return Err(ManualRefusal::KeyspaceEdge {
                region,
                target,
                key,
            });
        }
        if self.cluster.view.rules.is_bound(key) {
            return Err(ManualRefusal::RuleBound { region, target });
        }
        for known in [source, neighbour] {
            self.check_healthy(known)?;
        }
        let (bytes, _) = combined_size(source, neighbour);
        let max_bytes = self.cluster.settings.merged_size_max();
        if bytes > max_bytes {
            return Err(ManualRefusal::TooLarge {
                region,
                target,
                bytes,
                max_bytes,
            });
        }
        let split_bytes = lowest_split_thresholds(self.cluster.view).size_bytes;
        if !has_split_headroom(bytes, split_bytes) {
            return Err(ManualRefusal::WouldBeSplit {
                region,
                target,
                bytes,
                split_bytes,
            });
        }
        let moves = required_moves(
            &Locations::new(self.cluster),
            &source.region,
            &neighbour.region,
        );
        for (_, to) in moves {
            self.check_up(to)?;
            self.check_room(to, Purpose::Merge)?;
            self.check_rule(to, |it| it.is_allowed(source, to))?;
        }
        Ok(Action::Merge { target })
    }

    /// Returns the regions adjacent to this one.
    fn neighbours(&self) -> Vec<GroupId> {
        let regions = self
            .cluster
            .view
            .regions
            .values()
            .map(|known| &known.region);
        let beside = regions.filter(|other| shared_boundary(&self.region.region, other).is_some());
        beside.map(|region| region.id).collect()
    }

    fn check_healthy(&self, known: &RegionView) -> Result<(), ManualRefusal> {
        self.check_replicas(known, self.cluster.view.voters_wanted(known) as usize)?;
        let mut peers = known.region.peers.iter();
        let unwell = peers
            .find(|peer| peer.role != PeerRole::Voter || !self.cluster.is_healthy(known, **peer));
        match unwell {
            None => Ok(()),
            Some(peer) => Err(ManualRefusal::Unhealthy {
                region: known.region.id,
                store: peer.store,
                peer: peer.id,
            }),
        }
    }
}
