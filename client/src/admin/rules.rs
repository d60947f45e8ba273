//! Placement rules.

use bytes::Bytes;
use tinykv_proto::metapb::StoreLabel;
use tinykv_proto::placement::change_rule_request::Change;
use tinykv_proto::placement::{ChangeRuleRequest, PlacementRule, PlacementRuleStatus};

use super::{Admin, AdminError};

/// The number and the stores of the replicas of all keys with a prefix, of every kind. A part that is left out
/// is inherited from the rule of a shorter prefix.
///
/// Labels are pairs of a level and a value. Those of one level are alternatives, and all levels must match.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rule {
    /// Empty for the whole cluster.
    pub prefix: Bytes,
    /// The number of replicas: 1, 3, 5 or 7.
    pub replicas: Option<u32>,
    /// The labels of the stores that lead whenever they can.
    pub leaders: Vec<(String, String)>,
    /// The labels of the only stores that may have replicas.
    pub required: Vec<(String, String)>,
}

/// A rule, and how far it is met.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RuleStatus {
    /// The rule, including its inherited parts.
    pub rule: Rule,
    /// Whether all replicas and leaders are in place.
    pub is_met: bool,
    /// The reason why the cluster's stores cannot meet the rule, if there is one.
    pub obstacle: Option<String>,
}

impl Rule {
    /// Creates a rule without parts.
    pub fn new(prefix: impl Into<Bytes>) -> Rule {
        Rule {
            prefix: prefix.into(),
            ..Rule::default()
        }
    }

    /// Sets the number of replicas.
    #[must_use]
    pub fn replicas(mut self, replicas: u32) -> Rule {
        self.replicas = Some(replicas);
        self
    }

    /// Adds a label of the stores that lead whenever they can.
    #[must_use]
    pub fn leaders(mut self, level: impl Into<String>, value: impl Into<String>) -> Rule {
        self.leaders.push((level.into(), value.into()));
        self
    }

    /// Adds a label of the only stores that may have replicas.
    #[must_use]
    pub fn require(mut self, level: impl Into<String>, value: impl Into<String>) -> Rule {
        self.required.push((level.into(), value.into()));
        self
    }

    /// Converts a rule from its message.
    #[doc(hidden)]
    pub fn from_proto(rule: PlacementRule) -> Rule {
        let pairs = |labels: Vec<StoreLabel>| {
            Vec::from_iter(labels.into_iter().map(|it| (it.key, it.value)))
        };
        Rule {
            prefix: rule.prefix,
            replicas: Some(rule.replicas).filter(|it| *it > 0),
            leaders: pairs(rule.leaders),
            required: pairs(rule.required),
        }
    }

    fn into_proto(self) -> PlacementRule {
        let labels = |pairs: Vec<(String, String)>| {
            Vec::from_iter(
                pairs
                    .into_iter()
                    .map(|(key, value)| StoreLabel { key, value }),
            )
        };
        PlacementRule {
            prefix: self.prefix,
            replicas: self.replicas.unwrap_or(0),
            leaders: labels(self.leaders),
            required: labels(self.required),
        }
    }
}

impl RuleStatus {
    fn from_proto(status: PlacementRuleStatus) -> RuleStatus {
        let obstacle = Some(status.obstacle).filter(|it| !it.is_empty());
        RuleStatus {
            rule: Rule::from_proto(status.rule.unwrap_or_default()),
            is_met: obstacle.is_none() && status.regions_pending + status.leaders_elsewhere == 0,
            obstacle,
        }
    }
}

impl Admin {
    /// Adds a rule, or replaces the one with the same prefix. It is in force when the call returns, and
    /// [`Admin::rules`] shows when its splits and moves are done.
    ///
    /// A rule without parts only makes placement measure the prefix, so it replaces no rule. The result is
    /// false in that case.
    pub async fn set_rule(&self, rule: Rule) -> Result<bool, AdminError> {
        // The message has no other way to say "unset".
        if rule.replicas == Some(0) {
            return Err(AdminError::refused("a rule needs 1, 3, 5 or 7 replicas"));
        }
        if rule == Rule::new(rule.prefix.clone()) && self.has_rule(&rule.prefix).await? {
            return Ok(false);
        }
        self.change_rule(Change::Set(rule.into_proto())).await?;
        Ok(true)
    }

    /// Removes the rule with this prefix. Returns whether there was one.
    pub async fn remove_rule(&self, prefix: impl Into<Bytes>) -> Result<bool, AdminError> {
        let prefix = prefix.into();
        let exists = self.has_rule(&prefix).await?;
        if exists {
            self.change_rule(Change::Remove(prefix)).await?;
        }
        Ok(exists)
    }

    /// Returns all rules, by prefix.
    pub async fn rules(&self) -> Result<Vec<RuleStatus>, AdminError> {
        let rules = self.overview().await?.rules;
        Ok(rules.into_iter().map(RuleStatus::from_proto).collect())
    }

    /// Returns whether a rule has exactly this prefix.
    #[doc(hidden)]
    pub async fn has_rule(&self, prefix: &[u8]) -> Result<bool, AdminError> {
        let rules = self.rules().await?;
        Ok(rules.iter().any(|it| it.rule.prefix == prefix))
    }

    async fn change_rule(&self, change: Change) -> Result<(), AdminError> {
        let request = ChangeRuleRequest {
            header: None,
            change: Some(change),
        };
        self.link.call_until_answered(request).await?;
        Ok(())
    }
}
