//! The summary of a cluster's zones and links, for `tinykv-ctl` and the dashboard.

use std::collections::BTreeMap;

use serde::Serialize;
use tinykv_proto::placement::{OverviewResponse, StoreStatus};

use crate::state::HOST_LEVEL;
use crate::view::StoreState;

/// The zones of a cluster, and the links between its stores.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Network {
    /// The stores that have not left, by id.
    pub stores: Vec<StoreLinks>,
    /// One sentence for each zone whose loss would stop regions. Such a host is a problem instead.
    pub zone_warnings: Vec<String>,
    /// One sentence for each store that needs a relay.
    pub link_warnings: Vec<String>,
    /// One sentence for each store that was refused in the last ten minutes.
    pub refusals: Vec<String>,
}

/// One store's place in the network.
#[derive(Clone, Debug, Serialize)]
pub struct StoreLinks {
    /// The store's id.
    pub id: u64,
    /// The broadest label in which the stores differ, as in `zone=a`.
    pub zone: Option<String>,
    /// The round-trip time to each store that answers its pings, in microseconds.
    pub round_trips_us: BTreeMap<u64, u64>,
    /// The stores that it cannot reach.
    pub broken_links: Vec<u64>,
    /// The campaigns of its replicas for a missing leader since it started, if it reports them.
    pub elections: Option<u64>,
    /// The approximate bytes of committed log that its replicas lack.
    pub lag_bytes: u64,
}

impl Network {
    /// Collects the reports of the stores.
    pub fn of(overview: &OverviewResponse) -> Network {
        let present = overview
            .stores
            .iter()
            .filter(|it| StoreState::from_name(&it.state) != StoreState::Tombstone);
        let zones = overview
            .zones
            .iter()
            .filter(|it| host_named(&it.name).is_none());
        let risky = zones.filter(|it| it.majorities > 0).map(|zone| {
            format!(
                "{} has the majority of {} of {} regions, which stop if it is lost: spread the stores over three locations",
                zone.name, zone.majorities, overview.regions_total
            )
        });
        let relayed = present.clone().filter_map(|status| {
            let addresses = status.network.as_ref()?.relayed.join(", ");
            let id = id_of(status);
            (!addresses.is_empty()).then(|| {
                format!(
                    "store {id} reaches {addresses} only through another process: check the network"
                )
            })
        });
        let refused = overview.refused_stores.iter().map(|it| {
            format!(
                "store {} was refused {} s ago: {}",
                it.store_id,
                it.age_ms / 1000,
                it.reason
            )
        });
        Network {
            stores: present.map(|status| links_of(status, overview)).collect(),
            zone_warnings: risky.collect(),
            link_warnings: relayed.collect(),
            refusals: refused.collect(),
        }
    }
}

/// Returns the host of a label such as `host=a`, or `None` for a label of another level.
pub fn host_named(location: &str) -> Option<&str> {
    location.strip_prefix(HOST_LEVEL)?.strip_prefix('=')
}

pub(crate) fn id_of(status: &StoreStatus) -> u64 {
    status.store.as_ref().map_or(0, |store| store.id)
}

fn links_of(status: &StoreStatus, overview: &OverviewResponse) -> StoreLinks {
    let id = id_of(status);
    let zone = overview.zones.iter().find(|it| it.stores.contains(&id));
    let links = status.network.iter().flat_map(|it| &it.links);
    let broken = overview.stores.iter().filter(|it| {
        StoreState::from_name(&it.state) != StoreState::Tombstone
            && it.unreachable_from.contains(&id)
    });
    StoreLinks {
        id,
        zone: zone.map(|it| it.name.clone()),
        round_trips_us: links.map(|it| (it.store_id, it.round_trip_us)).collect(),
        broken_links: broken.map(id_of).collect(),
        elections: status.network.as_ref().map(|it| it.elections),
        lag_bytes: status.lag_bytes,
    }
}
