//! The bytes of each store, and the conditions under which balancing may change them.
//!
//! A *band* lies around the mean. Large regions move for bytes between stores that differ by more than its
//! width, which reduces the distances from the band. They move for counts only if that increases no such
//! distance. Small regions move only for counts. The two kinds of moves therefore do not undo each other.

use std::collections::BTreeMap;

use tinykv_replica::StoreId;

use super::cluster::Cluster;
use super::merging::lowest_split_thresholds;
use super::store_loads::StoreLoads;
use super::{Step, TINY_BYTES};
use crate::view::{Purpose, RegionView};

/// The band extends by `1 / BAND_DIVISOR` of the mean in both directions, and at least by one full region.
const BAND_DIVISOR: u64 = 20;
/// A region is small up to `1 / SMALL_DIVISOR` of the average size.
const SMALL_DIVISOR: u64 = 4;

/// The bytes of the eligible stores once the running operators have finished.
pub(super) struct StoreBytes {
    bytes: BTreeMap<StoreId, u64>,
    /// The mean of the stores that have room for more.
    mean: u64,
    half_width: u64,
    small_bytes_max: u64,
}

impl StoreBytes {
    pub(super) fn new(cluster: Cluster<'_>, counts: &StoreLoads) -> StoreBytes {
        let view = cluster.view;
        let mut bytes = BTreeMap::from_iter(
            counts
                .counts
                .keys()
                .map(|it| (*it, view.regions.store_bytes(*it))),
        );
        for (id, operator) in view.operators.iter() {
            let Some(known) = view.regions.get(id) else {
                continue;
            };
            let size = known.stats.size_bytes.cast_signed();
            for step in operator.remaining_steps() {
                let (store, change) = match *step {
                    Step::AddLearner { peer, store } if known.region.peer(peer).is_none() => {
                        (store, size)
                    }
                    Step::Remove { peer, store } if known.region.peer(peer).is_some() => {
                        (store, -size)
                    }
                    _ => continue,
                };
                bytes
                    .entry(store)
                    .and_modify(|it| *it = it.saturating_add_signed(change));
            }
        }
        let region_bytes = match lowest_split_thresholds(view).size_bytes {
            0 => cluster.settings.merged_size_max(),
            bytes => bytes,
        };
        let has_room =
            |store| view.stores[store].room(Purpose::Balance) >= region_bytes.cast_signed();
        let roomy = Vec::from_iter(
            bytes
                .iter()
                .filter(|(store, _)| has_room(*store))
                .map(|(_, it)| *it),
        );
        let mean = roomy.iter().sum::<u64>() / roomy.len().max(1) as u64;
        let peers: u64 = counts.counts.values().copied().map(u64::from).sum();
        StoreBytes {
            mean,
            half_width: (mean / BAND_DIVISOR).max(region_bytes),
            small_bytes_max: bytes.values().sum::<u64>() / peers.max(1) / SMALL_DIVISOR,
            bytes,
        }
    }

    /// Returns the stores' loads and the tolerated difference, in MiB.
    pub(super) fn in_mib(&self, counts: &StoreLoads) -> (StoreLoads, u32) {
        let loads = StoreLoads {
            counts: self
                .bytes
                .iter()
                .map(|(store, bytes)| (*store, to_mib(*bytes)))
                .collect(),
            excluded: counts.excluded.clone(),
        };
        (loads, to_mib(2 * self.half_width))
    }

    /// Returns whether the region has next to no data, both in itself and beside the others.
    pub(super) fn is_empty(&self, region: &RegionView) -> bool {
        region.stats.size_bytes < TINY_BYTES && region.stats.size_bytes <= self.small_bytes_max
    }

    /// Returns whether a move for bytes is worth its cost.
    pub(super) fn is_improved_by(&self, region: &RegionView, from: StoreId, to: StoreId) -> bool {
        let size = region.stats.size_bytes;
        size > self.small_bytes_max && self.bytes[&to] + 2 * size <= self.bytes[&from]
    }

    /// Returns whether a move for counts keeps the balance of bytes.
    pub(super) fn allows(&self, region: &RegionView, from: StoreId, to: StoreId) -> bool {
        let (size, from, to) = (region.stats.size_bytes, self.bytes[&from], self.bytes[&to]);
        let stays_in_band =
            to + size <= self.mean + self.half_width && from + self.half_width >= self.mean + size;
        size <= self.small_bytes_max || to + size <= from || stays_in_band
    }

    pub(super) fn on_move(&mut self, region: &RegionView, from: StoreId, to: StoreId) {
        self.bytes
            .entry(from)
            .and_modify(|it| *it = it.saturating_sub(region.stats.size_bytes));
        self.bytes
            .entry(to)
            .and_modify(|it| *it += region.stats.size_bytes);
    }
}

/// Rounds up to whole MiB.
pub(super) fn to_mib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX)
}
