//! Replaces the regions that an administrator has given up by empty ones (D11).
//!
//! The running stores first destroy their replicas of the old region, so that no two regions serve a key
//! (M3). Then the new peers are created, and their leader's first heartbeat replaces the route. Nothing
//! is replicated before that: if placement's leader changes, the keys are still listed as lost, and the
//! command is repeated.

use std::collections::BTreeSet;

use tinykv_raft::GroupId;
use tinykv_replica::{Region, StoreId};

use crate::schedule::Loss;

/// The replacement of one range.
#[derive(Clone, Debug)]
pub(crate) struct Recreation {
    pub(crate) loss: Loss,
    pub(crate) region: Region,
    /// The stores that have yet to report that the old region is gone.
    awaited: BTreeSet<StoreId>,
}

/// The replacements in progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recreations(Vec<Recreation>);

impl Recreation {
    /// Returns whether the new peers may be created.
    pub(crate) fn may_create(&self) -> bool {
        self.awaited.is_empty()
    }
}

impl Recreations {
    /// Begins to replace a loss, unless its new peers may exist already. Returns the new region's id.
    pub(crate) fn begin(&mut self, loss: Loss, region: Region) -> GroupId {
        self.0
            .retain(|it| it.may_create() || !it.region.overlaps(&region));
        if let Some(begun) = self.0.iter().find(|it| it.region.overlaps(&region)) {
            // Its stores may have been lost too.
            if begun
                .region
                .peers
                .iter()
                .all(|peer| region.peer_on(peer.store).is_some())
            {
                return begun.region.id;
            }
        }
        self.0.retain(|it| !it.region.overlaps(&region));
        let (id, targets) = (region.id, region.peers.iter().map(|it| &it.store));
        let awaited = targets
            .chain(&loss.damaged)
            .chain(&loss.others)
            .copied()
            .collect();
        self.0.push(Recreation {
            loss,
            region,
            awaited,
        });
        id
    }

    /// Handles a store's heartbeat, and returns its orders. A lost store that returns in time cancels
    /// the replacements of its regions.
    pub(crate) fn on_store_heartbeat(&mut self, store: StoreId, vacated: &[u64]) -> &[Recreation] {
        self.0
            .retain(|it| it.may_create() || !it.loss.silent.contains(&store));
        for recreation in self
            .0
            .iter_mut()
            .filter(|it| vacated.contains(&it.region.id.0))
        {
            recreation.awaited.remove(&store);
        }
        &self.0
    }

    /// Handles the accepted report of a region. It ends the replacements of its keys, unless it is the
    /// region that is given up.
    pub(super) fn on_region(&mut self, region: &Region) {
        self.0
            .retain(|it| it.loss.region == Some(region.id) || !it.region.overlaps(region));
    }
}

#[cfg(test)]
mod tests {
    use tinykv_raft::PeerId;
    use tinykv_replica::Peer;

    use super::*;

    const NEW: u64 = 7;

    /// Gives up region 1, which has replicas on the silent store 1 and the damaged store 2.
    fn begin(recreations: &mut Recreations, id: u64) -> Region {
        let loss = Loss {
            region: Some(GroupId(1)),
            silent: vec![StoreId(1)],
            damaged: vec![StoreId(2)],
            ..Loss::default()
        };
        let region = Region {
            id: GroupId(id),
            peers: vec![Peer::voter(PeerId(id + 1), StoreId(3))],
            ..Region::default()
        };
        let id = recreations.begin(loss, region.clone());
        Region { id, ..region }
    }

    fn orders(recreations: &mut Recreations, store: u64) -> Vec<bool> {
        let orders = recreations.on_store_heartbeat(StoreId(store), &[NEW]);
        orders.iter().map(Recreation::may_create).collect()
    }

    #[test]
    fn the_new_region_is_created_once_and_only_after_the_old_one_is_gone() {
        let recreations = &mut Recreations::default();
        let new = begin(recreations, NEW);
        assert_eq!(orders(recreations, 3), [false]);
        assert_eq!(orders(recreations, 2), [true]);
        assert_eq!(begin(recreations, 20).id, new.id);
        assert_eq!(orders(recreations, 1), [true], "the lost store is too late");
        recreations.on_region(&new);
        assert!(orders(recreations, 3).is_empty());
    }

    #[test]
    fn a_lost_store_that_returns_in_time_keeps_its_region() {
        let recreations = &mut Recreations::default();
        begin(recreations, NEW);
        assert!(orders(recreations, 1).is_empty());
    }
}
