//! Conversions of a store's view of the network.

use tinykv_proto::pdpb;
use tinykv_replica::StoreId;

use super::{TEXT_MAX, UNREACHABLE_MAX};
use crate::view::NetworkStats;

/// Maximum number of links accepted from one heartbeat.
const LINKS_MAX: usize = 256;

pub(super) fn network_from_proto(stats: &pdpb::NetworkStats) -> NetworkStats {
    let short = |text: &String| text.chars().take(TEXT_MAX).collect();
    let links = stats.links.iter().take(LINKS_MAX);
    NetworkStats {
        round_trips_us: links
            .map(|it| (StoreId(it.store_id), it.round_trip_us))
            .collect(),
        relayed: stats
            .relayed
            .iter()
            .take(UNREACHABLE_MAX)
            .map(short)
            .collect(),
        elections: stats.elections,
        not_ready: short(&stats.not_ready),
    }
}

pub(crate) fn network_to_proto(stats: &NetworkStats) -> pdpb::NetworkStats {
    let links = stats.round_trips_us.iter().map(|(store, us)| pdpb::Link {
        store_id: store.0,
        round_trip_us: *us,
    });
    pdpb::NetworkStats {
        links: links.collect(),
        relayed: stats.relayed.clone(),
        elections: stats.elections,
        not_ready: stats.not_ready.clone(),
    }
}
