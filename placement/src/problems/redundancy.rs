//! The problems of a cluster that serves all keys, but would not if one host failed.
//!
//! Two cases are choices and no problems: a region with one replica, and stores that are all on one host.

use tinykv_proto::placement::{OverviewResponse, Zone};

use super::{Problem, ProblemKind};
use crate::network::host_named;

/// Returns the problems of too few stores, and of hosts that have the majority of a region.
pub fn redundancy_problems(overview: &OverviewResponse) -> Vec<Problem> {
    let hosts = overview.zones.iter();
    let hosts = hosts.filter_map(|it| host_problem(it, overview.regions_total));
    store_count_problem(overview)
        .into_iter()
        .chain(hosts)
        .collect()
}

fn store_count_problem(overview: &OverviewResponse) -> Option<Problem> {
    let settings = overview.settings?;
    let (stores, count) = (settings.replicas_wanted, settings.replica_count);
    // A cluster without any store has its own problem.
    if stores >= count || overview.stores.is_empty() {
        return None;
    }
    // The count must be odd.
    let possible = stores.saturating_sub(1) | 1;
    let text = format!(
        "there are stores for only {stores} of each region's {count} replicas: start more stores, and \
         check their --placement; a cluster that is this small on purpose sets replica_count to {possible}"
    );
    let arguments = format!("config set replica_count {possible}  # only if no store is missing");
    Some(Problem::new(ProblemKind::Copies, text, &arguments))
}

fn host_problem(location: &Zone, regions: u64) -> Option<Problem> {
    let host = host_named(&location.name).filter(|_| location.majorities > 0)?;
    let text = format!(
        "host {host} has the majority of {} of {regions} regions, which stop if it fails: add a store \
         on another host, unless placement is already moving their replicas apart",
        location.majorities
    );
    Some(Problem::about(
        ProblemKind::Host,
        host,
        text,
        "operator list",
    ))
}
