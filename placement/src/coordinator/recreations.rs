//! Replaces the regions that an administrator has given up by empty ones (D11).
//!
//! First every running store reports that it has no replica of the keys, so that no two regions serve a
//! key (M3). Only the stores that the plan has named destroy one for that. Any other replica stops the
//! replacement, and the next plan names its store.
//!
//! Then the new peers are created, and their leader's first heartbeat replaces the route. Nothing is
//! replicated before that: if placement's leader changes, the keys are still listed as lost, and the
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
    /// The stores that have yet to report that they have no replica of the keys.
    awaited: BTreeSet<StoreId>,
    /// The stores that have a replica which the plan did not name.
    occupied: BTreeSet<StoreId>,
}

/// The replacements in progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recreations(Vec<Recreation>);

impl Recreation {
    /// Returns whether the new peers may be created.
    pub(crate) fn may_create(&self) -> bool {
        self.awaited.is_empty()
    }

    /// Returns whether the plan has named a store's replica.
    pub(crate) fn may_destroy(&self, store: StoreId) -> bool {
        self.loss.damaged.contains(&store) || self.loss.others.contains(&store)
    }
}

impl Recreations {
    /// Adds the stores that have reported a replica of the keys to a loss.
    pub(crate) fn complete(&self, loss: &mut Loss) {
        let earlier = self
            .0
            .iter()
            .filter(|it| (&it.loss.start, &it.loss.end) == (&loss.start, &loss.end));
        let mut others: BTreeSet<StoreId> = earlier
            .flat_map(|it| it.occupied.iter().chain(&it.loss.others))
            .copied()
            .collect();
        others.retain(|it| !loss.silent.contains(it) && !loss.damaged.contains(it));
        others.extend(&loss.others);
        loss.others = others.into_iter().collect();
    }

    /// Begins to replace a loss, and returns the new region's id. `present` are the stores that have
    /// survived. A repeated command continues the earlier one.
    pub(crate) fn begin(
        &mut self,
        loss: Loss,
        region: Region,
        present: &BTreeSet<StoreId>,
    ) -> GroupId {
        let is_same = |it: &&mut Recreation| {
            it.loss == loss && it.region.peers.iter().all(|it| present.contains(&it.store))
        };
        if let Some(begun) = self.0.iter_mut().find(is_same) {
            begun.awaited.retain(|it| present.contains(it));
            return begun.region.id;
        }
        self.0.retain(|it| !it.region.overlaps(&region));
        let id = region.id;
        self.0.push(Recreation {
            loss,
            region,
            awaited: present.clone(),
            occupied: BTreeSet::new(),
        });
        id
    }

    /// Handles a store's heartbeat, and returns its orders. A lost store that returns in time cancels
    /// the replacements of its regions.
    pub(crate) fn on_store_heartbeat(
        &mut self,
        store: StoreId,
        vacated: &[u64],
        occupied: &[u64],
    ) -> &[Recreation] {
        self.0
            .retain(|it| it.may_create() || !it.loss.silent.contains(&store));
        for recreation in &mut self.0 {
            if vacated.contains(&recreation.region.id.0) {
                recreation.awaited.remove(&store);
            } else if occupied.contains(&recreation.region.id.0) {
                recreation.occupied.insert(store);
            }
        }
        &self.0
    }

    /// Handles the accepted report of a leader. It ends the replacements of its keys, unless its replica is
    /// being destroyed.
    pub(super) fn on_region(&mut self, region: &Region, leader: StoreId) {
        let is_given_up =
            |it: &Recreation| it.loss.region == Some(region.id) && it.may_destroy(leader);
        self.0
            .retain(|it| is_given_up(it) || !it.region.overlaps(region));
        for recreation in self
            .0
            .iter_mut()
            .filter(|it| is_given_up(it) && !it.may_create())
        {
            let version = &mut recreation.region.epoch.version;
            *version = (*version).max(region.epoch.version + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use tinykv_raft::PeerId;
    use tinykv_replica::Peer;

    use super::*;

    const NEW: u64 = 7;

    /// Returns region 1, which has replicas on the silent store 1 and the damaged store 2.
    fn loss() -> Loss {
        Loss {
            region: Some(GroupId(1)),
            silent: vec![StoreId(1)],
            damaged: vec![StoreId(2)],
            ..Loss::default()
        }
    }

    fn begin(recreations: &mut Recreations, loss: Loss, id: u64) -> Region {
        let region = Region {
            id: GroupId(id),
            peers: vec![Peer::voter(PeerId(id + 1), StoreId(3))],
            ..Region::default()
        };
        let id = recreations.begin(loss, region.clone(), &[2, 3].map(StoreId).into());
        Region { id, ..region }
    }

    fn orders(recreations: &mut Recreations, store: u64) -> Vec<bool> {
        let orders = recreations.on_store_heartbeat(StoreId(store), &[NEW], &[]);
        orders.iter().map(Recreation::may_create).collect()
    }

    #[test]
    fn the_new_region_is_created_once_and_only_after_the_old_one_is_gone() {
        let recreations = &mut Recreations::default();
        let new = begin(recreations, loss(), NEW);
        assert_eq!(orders(recreations, 3), [false]);
        assert_eq!(begin(recreations, loss(), 20).id, new.id);
        assert_eq!(orders(recreations, 2), [true]);
        assert_eq!(orders(recreations, 1), [true], "the lost store is too late");
        recreations.on_region(&new, StoreId(3));
        assert!(orders(recreations, 3).is_empty());
    }

    #[test]
    fn a_lost_store_that_returns_in_time_keeps_its_region() {
        let recreations = &mut Recreations::default();
        begin(recreations, loss(), NEW);
        assert!(orders(recreations, 1).is_empty());
    }

    #[test]
    fn a_replica_is_destroyed_only_after_a_plan_has_named_it() {
        let (recreations, store) = (&mut Recreations::default(), StoreId(3));
        begin(recreations, loss(), NEW);
        assert!(!recreations.on_store_heartbeat(store, &[], &[NEW])[0].may_destroy(store));
        let mut next = loss();
        recreations.complete(&mut next);
        assert_eq!(next.others, [store]);
        begin(recreations, next, 20);
        assert!(recreations.on_store_heartbeat(store, &[], &[])[0].may_destroy(store));
    }
}
