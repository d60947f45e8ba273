//! The summary of placement rules, for both `tinykv-ctl` and the dashboard.

use serde::Serialize;
use tinykv_proto::placement::{OverviewResponse, PlacementRuleStatus};

use crate::convert::rules::{rule_from_proto, usage_from_proto};
use crate::view::Usage;

/// A rule with its inherited parts, and how far it is met.
#[derive(Clone, Debug, Serialize)]
pub struct RuleSummary {
    /// The rule's name in messages.
    #[serde(skip)]
    pub name: String,
    /// The prefix with escapes; empty for the cluster.
    pub prefix: String,
    /// The number of replicas.
    pub replicas: u32,
    /// The labels of the stores that lead if they can.
    pub leaders: String,
    /// The labels of the stores that may have replicas.
    pub required: String,
    /// The number of regions.
    pub regions: u64,
    /// Whether all replicas and leaders are in place.
    pub is_met: bool,
    /// Whether the cluster has the stores that the rule needs.
    pub is_possible: bool,
    /// `met`, or a clause that describes the difference.
    pub state: String,
    /// The use of its keys, once it is known.
    pub usage: Option<Usage>,
}

impl RuleSummary {
    /// Summarizes all rules of an overview, by prefix.
    pub fn all(overview: &OverviewResponse) -> Vec<RuleSummary> {
        overview.rules.iter().map(RuleSummary::of).collect()
    }

    fn of(status: &PlacementRuleStatus) -> RuleSummary {
        let (rule, regions) = (
            rule_from_proto(status.rule.clone().unwrap_or_default()),
            status.regions,
        );
        let difference = match (status.regions_pending, status.leaders_elsewhere) {
            _ if !status.obstacle.is_empty() => Some(status.obstacle.clone()),
            (0, 0) => None,
            (0, count) => Some(format!("{count} of {regions} leaders are elsewhere")),
            (count, _) => Some(format!(
                "{count} of {regions} regions wait for a split or a move"
            )),
        };
        RuleSummary {
            name: rule.name(),
            prefix: tinykv_keys::escaped(&rule.prefix),
            replicas: rule.replicas.unwrap_or(0),
            leaders: rule.leaders.to_string(),
            required: rule.required.to_string(),
            regions,
            is_met: difference.is_none(),
            is_possible: status.obstacle.is_empty(),
            state: difference.unwrap_or_else(|| "met".to_owned()),
            usage: status.usage.map(usage_from_proto),
        }
    }
}
