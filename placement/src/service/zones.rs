//! Groups the stores by location, and sums up the lag of their replicas.

use std::collections::BTreeMap;

use tinykv_proto::placement::Zone;
use tinykv_replica::StoreId;

use crate::schedule::ClusterModel;
use crate::state::{Settings, StoreLifecycle};

/// Returns the locations by the broadest label in which stores differ; none if they differ in none.
pub(crate) fn zones(view: &ClusterModel, settings: &Settings) -> Vec<Zone> {
    let mut levels = settings
        .location_labels
        .iter()
        .map(|level| stores_by_label(view, level.name()));
    let zones = levels.find(|zones| zones.len() > 1).unwrap_or_default();
    let mut zones = Vec::from_iter(zones.into_iter().map(|(name, stores)| Zone {
        name,
        stores,
        majorities: 0,
    }));
    let mut positions = BTreeMap::new();
    for (position, zone) in zones.iter().enumerate() {
        positions.extend(zone.stores.iter().map(|it| (StoreId(*it), position)));
    }
    let mut located = Vec::new();
    for region in view.regions.values() {
        located.clear();
        located.extend(region.voters().map(|it| positions.get(&it.store).copied()));
        located.sort_unstable();
        let mut groups = located.chunk_by(PartialEq::eq);
        if let Some([Some(position), _, ..]) = groups.find(|it| 2 * it.len() > located.len()) {
            zones[*position].majorities += 1;
        }
    }
    zones
}

/// Returns the approximate bytes of committed log that the replicas of each store lack.
pub(crate) fn lag_bytes(view: &ClusterModel) -> BTreeMap<StoreId, u64> {
    let mut sums: BTreeMap<_, u64> = view.stores.keys().map(|id| (*id, 0)).collect();
    for (store, bytes) in view.regions.values().filter_map(|it| it.stats.lag) {
        sums.entry(store)
            .and_modify(|sum| *sum = sum.saturating_add(bytes));
    }
    sums
}

fn stores_by_label(view: &ClusterModel, key: &str) -> BTreeMap<String, Vec<u64>> {
    let mut zones = BTreeMap::<_, Vec<_>>::new();
    for record in view.stores.values().map(|it| &it.record) {
        if let Some(value) = record
            .labels
            .get(key)
            .filter(|_| record.life != StoreLifecycle::Tombstone)
        {
            zones
                .entry(format!("{key}={value}"))
                .or_default()
                .push(record.id.0);
        }
    }
    zones
}
