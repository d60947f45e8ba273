//! Gives the stores unequal disks, and the regions unequal sizes.
//!
//! The real data of a run is a few KiB. Each of its keys therefore stands for a fixed number of bytes,
//! which a store holds for as long as it has a replica of that key. Heartbeats carry these figures.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use tinykv_env::Prng;
use tinykv_node::options::DISK_RESERVE_BYTES;
use tinykv_node::regions::directory::Directory;
use tinykv_proto::pdpb;
use tinykv_replica::StoreId;

/// The sizes of a run's keys and disks.
#[derive(Debug)]
pub(crate) struct Capacities {
    keys: Vec<(String, u64)>,
    /// The bytes of replicas at which each store would refuse writes.
    stores: BTreeMap<StoreId, AtomicU64>,
}

impl Capacities {
    /// The first three stores can hold all keys, because the cluster begins on them.
    pub(crate) fn generate(
        keys: &[String],
        stores: impl Iterator<Item = StoreId>,
        random: &mut Prng,
    ) -> Capacities {
        let keys = Vec::from_iter(
            keys.iter()
                .map(|key| (key.clone(), 1 << random.between(20, 28))),
        );
        let total: u64 = keys.iter().map(|(_, bytes)| bytes).sum();
        let stores = stores.enumerate().map(|(index, store)| {
            let percent = if index < 3 {
                random.between(108, 200)
            } else {
                random.between(10, 110)
            };
            (store, AtomicU64::new(total * percent / 100))
        });
        Capacities {
            stores: stores.collect(),
            keys,
        }
    }

    pub(crate) fn of_store(&self, store: StoreId) -> u64 {
        self.stores[&store].load(Ordering::Relaxed)
    }

    pub(crate) fn resize(&self, store: StoreId, bytes: u64) {
        self.stores[&store].store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn bytes_between(&self, start: &[u8], end: &[u8]) -> u64 {
        self.sum(|key| start <= key && (end.is_empty() || key < end))
    }

    pub(crate) fn used_bytes(&self, directory: &Directory) -> u64 {
        self.sum(|key| directory.find(key).is_some())
    }

    pub(crate) fn fill_in_store(
        &self,
        heartbeat: &mut pdpb::StoreHeartbeatRequest,
        directory: &Directory,
    ) {
        if let Some(stats) = &mut heartbeat.stats {
            stats.used_size = self.used_bytes(directory);
            stats.capacity = self.of_store(StoreId(stats.store_id)) + DISK_RESERVE_BYTES;
            stats.available = stats.capacity.saturating_sub(stats.used_size);
        }
    }

    pub(crate) fn fill_in_region(&self, heartbeat: &mut pdpb::RegionHeartbeatRequest) {
        if let Some(region) = &heartbeat.region {
            heartbeat.approximate_size = self.bytes_between(&region.start_key, &region.end_key);
        }
    }

    fn sum(&self, is_wanted: impl Fn(&[u8]) -> bool) -> u64 {
        self.keys
            .iter()
            .filter(|(key, _)| is_wanted(key.as_bytes()))
            .map(|(_, bytes)| bytes)
            .sum()
    }
}
