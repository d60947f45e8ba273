//! The first sentence of every report: whether the cluster serves its keys.

use serde::Serialize;
use tinykv_proto::archive::{Record, Role};
use tinykv_proto::placement::{HealthCounts, OverviewResponse};

use super::{Problem, ProblemKind};
use crate::view::StoreState;

/// The health of all regions together.
#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    /// The health of the worst region, or `unknown` if running stores do not report to placement.
    /// It is `closed` instead of `healthy` or `degraded` if the cluster is not a primary.
    pub state: &'static str,
    /// One sentence that begins with whether keys are served.
    pub text: String,
    /// The number of regions that serve with fewer replicas.
    pub degraded: u64,
    /// The number of regions that do not serve, as far as placement knows.
    pub unavailable: u64,
    /// Whether an election may soon change the verdict.
    #[serde(skip)]
    pub is_electing: bool,
}

impl Verdict {
    /// Summarises an overview with the given problems.
    pub fn new(overview: &OverviewResponse, problems: &[Problem]) -> Verdict {
        let mut verdict = Verdict::of_regions(overview, problems);
        let role = match overview.archive.as_ref().map(Record::role) {
            None | Some(Role::Primary) => return verdict,
            Some(Role::SwitchingOver) => "is switching over",
            Some(Role::Standby) => "is a standby",
            Some(Role::Fenced) => "was replaced by its standby",
        };
        verdict.text = format!("all clients are refused: this cluster {role}");
        for (count, health) in [
            (verdict.unavailable, "unavailable"),
            (verdict.degraded, "degraded"),
        ] {
            if count > 0 {
                verdict.text +=
                    &format!("; {count} of {} regions {health}", overview.regions_total);
            }
        }
        if matches!(verdict.state, "healthy" | "degraded") {
            verdict.state = "closed";
        }
        verdict
    }

    fn of_regions(overview: &OverviewResponse, problems: &[Problem]) -> Verdict {
        let HealthCounts {
            degraded,
            unavailable,
            leaderless,
            read_only,
            ..
        } = overview.health.unwrap_or_default();
        let total = overview.regions_total;
        let regions = |count| {
            format!(
                "{count} of {total} regions {}",
                if count == 1 { "is" } else { "are" }
            )
        };
        let is_unheard = problems.iter().any(|it| it.kind == ProblemKind::Unheard)
            || overview
                .stores
                .iter()
                .any(|it| it.regions > 0 && StoreState::from_name(&it.state) == StoreState::Joined);
        let (state, text) = if total == 0 {
            (
                "unavailable",
                "no keys are served: the cluster has no regions yet".to_owned(),
            )
        } else if unavailable > read_only && is_unheard {
            (
                "unknown",
                format!(
                    "keys may still be served: {} not reporting to placement",
                    regions(unavailable)
                ),
            )
        } else if unavailable > read_only {
            let keys = if unavailable - read_only == total {
                "no keys are"
            } else {
                "some keys are not"
            };
            (
                "unavailable",
                format!("{keys} served: {} unavailable", regions(unavailable)),
            )
        } else if overview.gaps > 0 {
            (
                "unavailable",
                "some keys are not served: they have no region".to_owned(),
            )
        } else if read_only > 0 {
            (
                "unavailable",
                format!(
                    "all keys can be read, but {} unavailable for writes",
                    regions(read_only)
                ),
            )
        } else if degraded > 0 {
            (
                "degraded",
                format!("all keys are served, but {} degraded", regions(degraded)),
            )
        } else {
            ("healthy", "all keys are served".to_owned())
        };
        Verdict {
            state,
            text,
            degraded,
            unavailable,
            is_electing: leaderless > 0,
        }
    }
}
