//! Describes an operator and its reason in one sentence.

use super::{Action, Operator, Rule};

impl Operator {
    pub(crate) fn sentence(&self) -> String {
        let action = match &self.action {
            Action::AddReplica { to } => format!("gets a replica on store {to}"),
            Action::ReplaceReplica { from, to, .. } => {
                format!("moves a replica from store {from} to store {to}")
            }
            Action::PromoteLearner { store, .. } => {
                format!("lets its replica on store {store} vote")
            }
            Action::RemovePeer { from, .. } => format!("drops its replica on store {from}"),
            Action::TransferLeader { from, to } => {
                format!("moves its leader from store {from} to store {to}")
            }
            Action::Split { .. } => "splits".to_owned(),
            Action::Merge { target } => format!("merges into region {target}"),
        };
        let because = match self.reason.rule {
            Rule::Manual => "an administrator asked for it",
            Rule::Scatter => "an administrator asked to spread the regions",
            Rule::MissingReplica | Rule::UnfinishedReplica => "it had too few replicas",
            Rule::ExtraReplica | Rule::ExtraLearner => "it had a replica too many",
            Rule::DownReplica => "a replica or its store was down",
            Rule::DamagedReplica => "a replica was damaged",
            Rule::OfflineReplica => "a replica's store was being drained",
            Rule::RequiredLabels => "its placement rule requires other labels",
            Rule::EvictLeaders => "the leader's store was evicted, full or slow",
            Rule::LowSpace => "the first store was low on space",
            Rule::RuleBounds => "a placement rule begins or ends inside it",
            Rule::PreferredLeader | Rule::PreferredReplica => {
                "its placement rule prefers a leader there"
            }
            Rule::PinnedLeader => "its leader is pinned there",
            Rule::BadIsolation => "its replicas were closer together than necessary",
            Rule::BalanceLeaders => "the leaders were spread unevenly",
            Rule::BalanceRegions => "the replicas were spread unevenly",
            Rule::HotRegion => "the load was spread unevenly",
            Rule::MergeSmall => "both were small",
        };
        let fact = |suffix| {
            self.reason
                .facts
                .iter()
                .find_map(|it| Some((it.value, it.name.strip_suffix(suffix)?)))
        };
        let figures = match fact(" there").zip(fact(" at the target")) {
            Some(((source, unit), (target, _))) => format!(": {source} {unit} against {target}"),
            None => String::new(),
        };
        format!(
            "Region {} {action}, because {because}{figures}.",
            self.region
        )
    }
}
