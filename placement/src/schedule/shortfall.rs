//! Checks whether the stores have the labels, the room and the memory for the replicas that regions still need.
//!
//! Each missing replica is assigned to the allowed store with the most room. A store that is only briefly
//! silent or busy counts as available, so the result changes with the cluster and not with the moment.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use tinykv_raft::PeerId;
use tinykv_replica::{Peer, StoreId};

use super::cluster::Cluster;
use super::locations::Locations;
use super::store_bytes::to_mib;
use crate::state::StoreLifecycle;
use crate::view::{Purpose, RegionView, StoreState, replica_memory_bytes};

/// The new replicas that no store can take. `Display` gives a clause with the figures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shortfall {
    /// The number that every remaining store has already.
    without_store: u64,
    /// The number that labels exclude from the remaining stores.
    without_labels: u64,
    /// The number for which the allowed stores have no room, on their disks or in their memory.
    pub(crate) without_room: u64,
    /// The part of `without_room` for which they have no memory.
    without_memory: u64,
    /// The size of the new replicas that labels allow, and the part of it that fits.
    needed_bytes: u64,
    placed_bytes: u64,
}

impl Cluster<'_> {
    /// Returns the shortfall of these regions, if they also lost their peers on the store `without`.
    pub(crate) fn shortfall<'r>(
        self,
        regions: impl Iterator<Item = &'r RegionView>,
        without: Option<StoreId>,
        purpose: Purpose,
    ) -> Shortfall {
        let stays = |id| {
            Some(id) != without
                && self.state(id) != StoreState::Down
                && self
                    .view
                    .stores
                    .get(&id)
                    .is_some_and(|it| it.record.life == StoreLifecycle::Serving)
        };
        let staying = self.view.stores.iter().filter(|(id, _)| stays(**id));
        let mut rooms = BTreeSet::from_iter(staying.map(|(id, it)| {
            (
                if it.stats.is_out_of_space {
                    -1
                } else {
                    it.room(purpose)
                },
                *id,
            )
        }));
        let memory_room = |id: StoreId| (id, self.view.region_memory(id).room(purpose));
        let mut memory = BTreeMap::from_iter(rooms.iter().map(|(_, id)| memory_room(*id)));
        let (locations, mut shortfall) = (Locations::new(self), Shortfall::default());
        for region in regions {
            let (mut peers, size) = (region.region.peers.clone(), region.stats.size_bytes);
            peers.retain(|it| stays(it.store) && self.is_allowed(region, it.store));
            let memory_bytes = replica_memory_bytes(&region.region);
            for _ in peers.len()..self.view.voters_wanted(region) as usize {
                let mut allowed = rooms.iter().copied().rev().filter(|(_, store)| {
                    peers.iter().all(|it| it.store != *store)
                        && self.is_allowed(region, *store)
                        && !locations.is_too_close(*store, peers.iter().copied())
                });
                let has_memory = |store: &StoreId| memory[store] >= memory_bytes;
                let best = allowed.clone().find(|(_, store)| has_memory(store));
                let Some((room, store)) = best.or_else(|| allowed.next()) else {
                    if rooms.len() > peers.len() {
                        shortfall.without_labels += 1;
                    } else {
                        shortfall.without_store += 1;
                    }
                    continue;
                };
                peers.push(Peer::voter(PeerId(0), store));
                shortfall.needed_bytes += size;
                if best.is_none() {
                    shortfall.without_room += 1;
                    shortfall.without_memory += 1;
                } else if room < size.cast_signed() {
                    shortfall.without_room += 1;
                } else {
                    memory.entry(store).and_modify(|it| *it -= memory_bytes);
                    shortfall.placed_bytes += size;
                    rooms.remove(&(room, store));
                    rooms.insert((room.saturating_sub_unsigned(size), store));
                }
            }
        }
        shortfall
    }

    /// Returns the reason why no store has room for replicas that regions lack, or an empty string.
    pub(crate) fn repair_obstacle(self) -> String {
        let regions = self.view.regions.values();
        let incomplete = regions.filter(|it| !self.is_complete(it) && !self.lacks_majority(it));
        let shortfall = self.shortfall(incomplete, None, Purpose::Required);
        if shortfall.without_room == 0 {
            return String::new();
        }
        let of_room = Shortfall {
            without_store: 0,
            without_labels: 0,
            ..shortfall
        };
        of_room.to_string()
    }

    /// Returns the shortfall of a store's regions without that store.
    pub(crate) fn shortfall_without(self, store: StoreId, purpose: Purpose) -> Shortfall {
        self.shortfall(self.view.regions.on_store(store), Some(store), purpose)
    }
}

impl Shortfall {
    /// Returns the number of replicas that no store can take.
    pub(crate) fn replicas(self) -> u64 {
        self.without_store + self.without_labels + self.without_room
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.without_store, self.without_labels, self.without_room) {
            (0, 0, 0) => Ok(()),
            (0, 0, _) if self.without_memory > 0 => write!(
                f,
                "no allowed store has enough --memory for {} of the new replicas",
                self.without_memory
            ),
            (0, 0, _) => write!(
                f,
                "the new replicas need {} MiB, and the stores that may take them have room for {} MiB",
                to_mib(self.needed_bytes),
                self.placed_bytes >> 20
            ),
            (0, count, _) => write!(
                f,
                "isolation_level or the labels of a rule allow no store for {count} of the new replicas"
            ),
            (count, ..) => write!(
                f,
                "no running store is left for {count} of the new replicas"
            ),
        }
    }
}
