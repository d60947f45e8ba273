//! Groups the stores by location, and sums up the lag of their replicas.

use std::collections::BTreeMap;

use tinykv_proto::placement::Zone;
use tinykv_replica::StoreId;

use crate::schedule::ClusterModel;
use crate::state::{HOST_LEVEL, Level, Settings, StoreLifecycle};

/// Returns the locations by the broadest label in which stores differ; none if they differ in none.
pub(crate) fn zones(view: &ClusterModel, settings: &Settings) -> Vec<Zone> {
    let mut levels = settings
        .location_labels
        .iter()
        .map(|level| stores_by_label(view, level.name()));
    let zones = levels.find(|zones| zones.len() > 1).unwrap_or_default();
    count_majorities(view, zones.into_iter())
}

/// Returns the hosts that have the majority of a replicated region; none if there is only one host.
pub(crate) fn hosts_with_majorities(view: &ClusterModel, settings: &Settings) -> Vec<Zone> {
    let levels = settings.location_labels;
    let names = stores_by_label(view, HOST_LEVEL);
    if !levels.contains(HOST_LEVEL) || names.len() < 2 {
        return Vec::new();
    }
    // Hosts in different racks or zones may have the same name.
    let wider = Vec::from_iter(levels.iter().take_while(|it| it.name() != HOST_LEVEL));
    let mut hosts = BTreeMap::<_, Vec<_>>::new();
    for (name, stores) in &names {
        let label = |store: u64, level: &Level| {
            view.stores[&StoreId(store)].record.labels.get(level.name())
        };
        // A missing label distinguishes no stores.
        let known = wider
            .iter()
            .filter(|level| stores.iter().all(|it| label(*it, level).is_some()));
        for store in stores {
            let place = Vec::from_iter(known.clone().map(|level| label(*store, level)));
            hosts.entry((name, place)).or_default().push(*store);
        }
    }
    let hosts = hosts
        .into_iter()
        .map(|((name, _), stores)| (name.clone(), stores));
    let mut hosts = count_majorities(view, hosts);
    hosts.retain(|it| it.majorities > 0);
    hosts
}

/// Returns the zones, followed by the hosts with majorities that are not among them.
pub(super) fn zones_and_hosts(view: &ClusterModel, settings: &Settings) -> Vec<Zone> {
    let mut zones = zones(view, settings);
    let mut hosts = hosts_with_majorities(view, settings);
    hosts.retain(|it| !zones.contains(it));
    zones.append(&mut hosts);
    zones
}

/// Counts, for each location with its stores, the regions that have most of several voters there.
fn count_majorities(
    view: &ClusterModel,
    locations: impl Iterator<Item = (String, Vec<u64>)>,
) -> Vec<Zone> {
    let mut zones = Vec::from_iter(locations.map(|(name, stores)| Zone {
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tinykv_raft::{GroupId, PeerId};
    use tinykv_replica::{Peer, Region};

    use super::*;
    use crate::state::StoreRecord;
    use crate::view::{ClusterView, RegionView, StoreView};

    /// Returns the hosts with the majority of a region that has a voter on each of the first `voters`
    /// stores. A place is `ZONE/HOST`.
    fn exposed(places: &[&str], voters: u64) -> Vec<String> {
        let peers = (1..=voters).map(|id| Peer::voter(PeerId(id), StoreId(id)));
        let region = Region {
            id: GroupId(9),
            peers: peers.collect(),
            ..Region::default()
        };
        let mut view = ClusterView {
            regions: [RegionView::from_route(region)].into_iter().collect(),
            ..ClusterView::default()
        };
        for (id, place) in (1..).zip(places) {
            let mut record = StoreRecord::serving(id);
            let labels = ["zone", "host"].into_iter().zip(place.split('/'));
            let labels = labels.filter(|(_, value)| !value.is_empty());
            record.labels = labels
                .map(|(level, value)| (level.into(), value.into()))
                .collect();
            view.stores
                .insert(record.id, StoreView::from_record(record, Duration::ZERO));
        }
        let all = zones_and_hosts(&ClusterModel::new(view), &Settings::default());
        let hosts = all
            .into_iter()
            .filter(|it| it.majorities > 0 && it.name.starts_with("host="));
        hosts.map(|it| it.name).collect()
    }

    #[test]
    fn only_a_majority_on_one_of_several_hosts_counts() {
        for (places, voters, expected) in [
            (&["/1", "/1", "/2"][..], 3, &["host=1"][..]),
            (&["/1", "/1", "/1", "/2"], 3, &["host=1"]),
            (&["a/1", "a/1", "b/2"], 3, &["host=1"]),
            (&["a/1", "/1", "b/2"], 3, &["host=1"]),
            (&["/1", "/2", "/3", "/1"], 3, &[]),
            (&["/1", "/1", "/2", "/2", "/3"], 5, &[]),
            (&["/1", "/1", "/1"], 3, &[]),
            (&["/", "/", "/"], 3, &[]),
            (&["/1", "/2"], 1, &[]),
            (&["a/1", "b/1", "c/2"], 3, &[]),
        ] {
            assert_eq!(exposed(places, voters), expected, "{places:?}");
        }
    }
}
