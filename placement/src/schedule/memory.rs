//! Keeps the regions of each store within their share of its memory.
//!
//! The routes show a new replica only after it exists. Until then, the operator or the permitted split that
//! will create it counts in its place, so that concurrent requests cannot share the same room.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tinykv_proto::placement::StoreStatus;
use tinykv_raft::GroupId;
use tinykv_replica::{Region, StoreId};

use super::cluster::Cluster;
use super::{Action, ClusterModel, Decision, Step};
use crate::network::id_of;
use crate::state::Settings;
use crate::view::{
    Purpose, REGION_MEMORY_REMEDY, RegionMemory, StoreState, replica_memory_bytes,
    split_memory_bytes,
};

/// The time for which a permitted split counts, unless it is reported earlier. A store gives up sooner.
const PERMIT_DURATION: Duration = Duration::from_secs(30);

/// The refusal of new replicas for which a store has no memory. `Display` gives one sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "store {store} has too little memory for more regions (needed: {} KiB, left: {} KiB): {REGION_MEMORY_REMEDY}",
    .needed_bytes.div_ceil(1 << 10),
    .room_bytes >> 10
)]
pub struct NoMemory {
    /// The store.
    pub store: StoreId,
    /// The memory of the new replicas, in bytes.
    pub needed_bytes: u64,
    /// The memory that the store has left for them, in bytes.
    pub room_bytes: u64,
}

impl NoMemory {
    /// Returns the refusal that requested splits would meet if they add `needed_bytes` to a store.
    pub fn for_splits(status: &StoreStatus, needed_bytes: u64) -> Option<NoMemory> {
        let room_bytes = RegionMemory::of(status).room(Purpose::Balance);
        let is_down = StoreState::from_name(&status.state) == StoreState::Down;
        (needed_bytes > room_bytes && !is_down).then(|| NoMemory {
            store: StoreId(id_of(status)),
            needed_bytes,
            room_bytes,
        })
    }
}

/// A split that a store has begun without an operator.
#[derive(Clone, Copy, Debug)]
pub(super) struct SplitPermit {
    /// The region's version before the split.
    version: u64,
    /// The memory that the split adds to each of the region's stores, in bytes.
    bytes: u64,
    expires_at: Duration,
}

/// The memory of the replicas that are about to appear on each store.
pub(super) struct PendingMemory<'a> {
    cluster: Cluster<'a>,
    bytes: BTreeMap<StoreId, u64>,
}

impl<'a> PendingMemory<'a> {
    /// Counts the running operators, the permitted splits and the `planned` decisions.
    pub(super) fn new(cluster: Cluster<'a>, planned: &[Decision]) -> PendingMemory<'a> {
        let view = cluster.view;
        let region = |id: &GroupId| view.regions.get(id).map(|it| &it.region);
        let mut pending = PendingMemory {
            cluster,
            bytes: BTreeMap::new(),
        };
        for (id, operator) in view.operators.iter() {
            if let Some(region) = region(id) {
                pending.add_steps(region, operator.remaining_steps());
            }
        }
        for (id, permit) in &view.split_permits {
            if let Some(region) = region(id).filter(|it| it.epoch.version <= permit.version)
                && cluster.now < permit.expires_at
            {
                pending.add_split(region, permit.bytes);
            }
        }
        for decision in planned {
            let region = &view.regions[&decision.region].region;
            match &decision.action {
                Action::AddReplica { to } | Action::ReplaceReplica { to, .. } => {
                    pending.add_replica(*to, region);
                }
                Action::Split { keys } => pending.add_split(region, split_bytes(keys)),
                _ => {}
            }
        }
        pending
    }

    /// Counts a new replica of the region on the store.
    pub(super) fn add_replica(&mut self, store: StoreId, region: &Region) {
        *self.bytes.entry(store).or_default() += replica_memory_bytes(region);
    }

    /// Counts a split that adds `bytes` to each of the region's stores.
    pub(super) fn add_split(&mut self, region: &Region, bytes: u64) {
        for peer in &region.peers {
            *self.bytes.entry(peer.store).or_default() += bytes;
        }
    }

    /// Checks that the store has memory for `needed_bytes` of further replicas.
    pub(super) fn check(
        &self,
        store: StoreId,
        needed_bytes: u64,
        purpose: Purpose,
    ) -> Result<(), NoMemory> {
        let pending = self.bytes.get(&store).copied().unwrap_or(0);
        let room = self.cluster.view.region_memory(store).room(purpose);
        let room_bytes = room.saturating_sub(pending);
        if needed_bytes > room_bytes {
            return Err(NoMemory {
                store,
                needed_bytes,
                room_bytes,
            });
        }
        Ok(())
    }

    /// Checks that each of the region's stores has memory for a split that adds `bytes`. A store that is
    /// down does not count, because its replicas are being replaced.
    pub(super) fn check_split(
        &self,
        region: &Region,
        bytes: u64,
        purpose: Purpose,
    ) -> Result<(), NoMemory> {
        let stores = region.peers.iter().map(|it| it.store);
        stores
            .filter(|it| self.cluster.state(*it) != StoreState::Down)
            .try_for_each(|it| self.check(it, bytes, purpose))
    }

    /// Counts the replicas that these steps will create and that the routes do not show yet.
    fn add_steps(&mut self, region: &Region, steps: &[Step]) {
        for step in steps {
            match step {
                Step::AddLearner { store, .. } if region.peer_on(*store).is_none() => {
                    self.add_replica(*store, region);
                }
                Step::Split { version, keys } if region.epoch.version <= *version => {
                    self.add_split(region, split_bytes(keys));
                }
                _ => {}
            }
        }
    }
}

impl ClusterModel {
    /// Permits a store to split a region at `keys`, if all the region's stores have the memory.
    pub(crate) fn permit_split(
        &mut self,
        region: &Region,
        keys: &[Bytes],
        purpose: Purpose,
        settings: &Settings,
        now: Duration,
    ) -> Result<(), NoMemory> {
        // An operator was checked at its start, and has counted since.
        if let Some(operator) = self.operators.get(&region.id)
            && let Action::Split { keys: ordered } = &operator.action
            && keys.len() <= ordered.len().max(1)
        {
            return Ok(());
        }

        // A region has one split at a time, so this one replaces an earlier attempt.
        self.split_permits
            .retain(|id, it| *id != region.id && now < it.expires_at);
        let bytes = split_bytes(keys);
        PendingMemory::new(Cluster::new(self, settings, now), &[])
            .check_split(region, bytes, purpose)?;
        let permit = SplitPermit {
            version: region.epoch.version,
            bytes,
            expires_at: now + PERMIT_DURATION,
        };
        self.split_permits.insert(region.id, permit);
        Ok(())
    }
}

/// Returns the memory that a split adds to each store, in bytes. Without keys, it splits in the middle.
pub(super) fn split_bytes(keys: &[Bytes]) -> u64 {
    let bytes: u64 = keys.iter().map(|it| split_memory_bytes(it)).sum();
    bytes.max(split_memory_bytes(&[]))
}
