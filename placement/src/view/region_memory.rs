//! The memory that stores have for further replicas.
//!
//! A store reports the share of its budget that regions may take, and placement counts their use from the
//! routes. The last eighth of the share is kept for repairs and for the splits of growing regions.

use tinykv_process::memory::region_bytes;
use tinykv_proto::placement::StoreStatus;
use tinykv_replica::{Region, StoreId};

use super::{ClusterView, Purpose, StoreView};

/// The remedies for a store that lacks memory for regions.
pub(crate) const REGION_MEMORY_REMEDY: &str = "raise its --memory, add a store, or merge regions";

/// The memory of one store's regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RegionMemory {
    /// The bytes that they take.
    pub(crate) bytes: u64,
    /// The bytes that they may take; 0 if the store has not reported that.
    pub(crate) bytes_max: u64,
}

impl RegionMemory {
    /// Returns the figures in a store's status.
    pub(crate) fn of(status: &StoreStatus) -> RegionMemory {
        RegionMemory {
            bytes: status.region_memory_bytes,
            bytes_max: status.region_memory_bytes_max,
        }
    }

    /// Returns whether less than a twentieth of the share is left.
    pub(crate) fn is_used_up(self) -> bool {
        self.bytes_max > 0 && self.bytes > self.bytes_max - self.bytes_max / 20
    }

    /// Returns the bytes that are left for new replicas.
    pub(crate) fn room(self, purpose: Purpose) -> u64 {
        let limit = match purpose {
            _ if self.bytes_max == 0 => u64::MAX,
            // Merges free memory, so full stores must not block them.
            Purpose::Merge => u64::MAX,
            Purpose::Required | Purpose::Planned => self.bytes_max,
            Purpose::Relief | Purpose::Balance => self.bytes_max - self.bytes_max / 8,
        };
        limit.saturating_sub(self.bytes)
    }
}

impl ClusterView {
    /// Returns the memory of a store's regions.
    pub(crate) fn region_memory(&self, store: StoreId) -> RegionMemory {
        let known = self.stores.get(&store);
        RegionMemory {
            bytes: self.regions.store_memory_bytes(store),
            bytes_max: known.map_or(0, |it| it.stats.region_memory_bytes_max),
        }
    }

    /// Returns the stores whose regions have used up their share of the memory.
    pub(crate) fn stores_out_of_region_memory(&self) -> impl Iterator<Item = &StoreView> {
        let stores = self.stores.values();
        stores.filter(|it| self.region_memory(it.record.id).is_used_up())
    }
}

/// Returns the memory that one replica of the region takes, in bytes.
pub(crate) fn replica_memory_bytes(region: &Region) -> u64 {
    region_bytes(region.start.len() + region.end.len())
}

/// Returns the memory that a split at `key` adds to each of the region's stores, in bytes. The key ends one
/// part and starts the next.
pub fn split_memory_bytes(key: &[u8]) -> u64 {
    region_bytes(2 * key.len())
}
