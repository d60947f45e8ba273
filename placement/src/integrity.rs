//! The summary of a cluster's searches for damage, for `tinykv-ctl status` and the dashboard.

use std::collections::BTreeSet;

use serde::Serialize;
use tinykv_proto::pdpb;
use tinykv_proto::placement::OverviewResponse;

use crate::convert::pass_from_proto;
use crate::network::id_of;
use crate::view::PassStats;

/// The searches for damage on all stores that report.
#[derive(Clone, Debug, Serialize)]
pub struct Integrity {
    /// The verification of files, with the oldest age and the sum of the counts. `None` if no store
    /// runs it.
    pub verification: Option<PassStats>,
    /// The comparison of replicas, summed up in the same way.
    pub comparison: Option<PassStats>,
    /// The number of replicas that wait to be rebuilt.
    pub damaged_replicas: u64,
    /// The regions whose replicas differ.
    pub different_regions: BTreeSet<u64>,
    /// The stores with a failing disk or an overdue pass, one sentence each.
    pub warnings: Vec<String>,
}

impl Integrity {
    /// Sums up the reports of the stores.
    pub fn of(overview: &OverviewResponse) -> Integrity {
        let reports = || {
            overview
                .stores
                .iter()
                .filter_map(|it| Some((id_of(it), it.integrity.as_ref()?)))
        };
        Integrity {
            verification: sum(reports().filter_map(|(_, it)| it.verification)),
            comparison: sum(reports().filter_map(|(_, it)| it.comparison)),
            damaged_replicas: overview
                .stores
                .iter()
                .map(|it| it.damaged_region_ids.len() as u64)
                .sum(),
            different_regions: reports()
                .flat_map(|(_, it)| &it.different_region_ids)
                .copied()
                .collect(),
            warnings: reports().flat_map(|(id, it)| warnings(id, it)).collect(),
        }
    }
}

fn sum(passes: impl Iterator<Item = pdpb::PassStats>) -> Option<PassStats> {
    passes.map(pass_from_proto).reduce(|all, pass| PassStats {
        age_ms: all.age_ms.zip(pass.age_ms).map(|(a, b)| a.max(b)),
        checked: all.checked.saturating_add(pass.checked),
        found: all.found.saturating_add(pass.found),
        skipped: all.skipped.saturating_add(pass.skipped),
        is_overdue: all.is_overdue || pass.is_overdue,
    })
}

fn warnings(store: u64, stats: &pdpb::IntegrityStats) -> impl Iterator<Item = String> {
    let [files, replicas] = [stats.verification, stats.comparison].map(Option::unwrap_or_default);
    let all = [
        (
            files.found > 0,
            "counted damaged files in its last verification: check its disk",
        ),
        (
            files.is_overdue || replicas.is_overdue,
            "is late with its search for damage: see its log, or raise --verify-mib-per-s",
        ),
    ];
    all.into_iter()
        .filter(|it| it.0)
        .map(move |(_, text)| format!("store {store} {text}"))
}
