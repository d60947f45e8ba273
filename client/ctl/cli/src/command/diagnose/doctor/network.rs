//! The checks of zones, links and replication.

use std::collections::BTreeSet;

use tinykv_console::output::{format_count, format_size};
use tinykv_placement::network::host_named;
use tinykv_placement::view::StoreState;

use super::{Finding, new_finding, warning_findings};
use crate::status::Overview;

/// The longest round trip for which the timeouts of elections are made, with some margin.
const ROUND_TRIP_US_MAX: u64 = 350_000;

/// The lag of one store's replicas that is worth a warning.
const LAG_BYTES_MAX: u64 = 8 << 20;

pub(super) fn findings(overview: &Overview) -> Vec<Finding> {
    let network = &overview.network;
    let zones: BTreeSet<&str> = network
        .stores
        .iter()
        .filter_map(|it| it.zone.as_deref())
        .filter(|it| host_named(it).is_none())
        .collect();
    let spread = if zones.is_empty() {
        "the stores' labels name no separate zones or racks".to_owned()
    } else {
        format!(
            "no replicated region has its majority in {}",
            Vec::from_iter(zones).join(" or ")
        )
    };
    let unreachable = overview
        .stores
        .iter()
        .filter(|it| StoreState::from_name(&it.state) != StoreState::Tombstone);
    let broken = unreachable.flat_map(|to| {
        let from = to.unreachable_from.iter();
        from.map(|from| {
            format!(
                "store {from} cannot reach store {}: {}",
                to.id, to.unreachable_reason
            )
        })
    });
    let lagging = network
        .stores
        .iter()
        .filter(|it| it.lag_bytes > LAG_BYTES_MAX);
    let lagging = lagging.map(|it| {
        format!(
            "store {} lacks {} of its regions' logs: stop no other store now",
            it.id,
            format_size(it.lag_bytes)
        )
    });
    let elections = format_count(
        network.stores.iter().filter_map(|it| it.elections).sum(),
        "election",
    );
    let mut findings = warning_findings("zones", network.zone_warnings.clone(), &spread);
    findings.extend(warning_findings(
        "links",
        broken.chain(network.link_warnings.clone()).collect(),
        "none is broken",
    ));
    let links = network.stores.iter().flat_map(|from| {
        from.round_trips_us
            .iter()
            .map(|(to, us)| (*us, from.id, *to))
    });
    findings.extend(links.max().map(|(us, from, to)| {
        let found = format!(
            "up to {:.1} ms, from store {from} to store {to}",
            us as f64 / 1e3
        );
        new_finding(
            "round trips",
            us <= ROUND_TRIP_US_MAX,
            found,
            "elections may fail; use closer hosts",
        )
    }));
    findings.extend(warning_findings(
        "replicas",
        lagging.collect(),
        &format!("none lags far; {elections} since the stores started"),
    ));
    findings.extend(warning_findings(
        "registrations",
        network.refusals.clone(),
        "no store was refused in the last ten minutes",
    ));
    findings
}
