//! Sets and removes placement rules, and checks that the stores can meet them.
//!
//! A new rule or a drain is refused if it makes a rule impossible. Other changes, such as a store's
//! new label, are accepted, and the overview then reports the obstacle.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_replica::StoreId;

use super::{PlacementRule, PlacementRules};
use crate::state::labels::count_domains;
use crate::state::{Refusal, Reply, RowChange, Settings, State, StoreRecord};

/// Maximum number of rules. All are stored in one row, and each adds up to eight regions.
const RULES_MAX: usize = 128;

/// Maximum length of a prefix in bytes.
const PREFIX_BYTES_MAX: usize = 256;

/// Maximum number of labels in a selector.
const LABELS_MAX: usize = 32;

impl State {
    /// Returns the placement rules.
    pub fn placement_rules(&self) -> &Arc<PlacementRules> {
        &self.placement_rules
    }

    /// Returns the reason why the serving stores cannot meet a resolved rule, as a clause.
    pub fn rule_obstacle(&self, rule: &PlacementRule) -> Option<String> {
        let stores = self.labelled_stores();
        self.replica_obstacle(rule, stores.iter()).or_else(|| {
            let mut allowed = stores.iter().filter(|it| rule.required.matches(&it.labels));
            (!allowed.any(|it| rule.leaders.matches(&it.labels))).then(|| {
                format!(
                    "none of its stores has the labels {} of its leaders",
                    rule.leaders
                )
            })
        })
    }

    pub(in crate::state) fn set_rule(
        &mut self,
        mut rule: PlacementRule,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        self.check_rule(&rule)?;
        let trial = self.rules_with(rule.clone());
        let changed = trial
            .resolved()
            .iter()
            .filter(|it| !self.placement_rules.resolved().contains(it));
        for changed in changed {
            if let Some(why) = self.rule_obstacle(changed) {
                refuse(format!(
                    "{} could not be met: {why}; see `store list`",
                    changed.name()
                ))?;
            }
        }
        if let Some(replica_count) = rule.replicas.take_if(|_| rule.prefix.is_empty()) {
            self.change_settings(
                Settings {
                    replica_count,
                    ..self.settings
                },
                changes,
            )?;
        }
        Ok(self.replace_rules(self.rules_with(rule), changes))
    }

    pub(in crate::state) fn remove_rule(
        &mut self,
        prefix: &Bytes,
        changes: &mut Vec<RowChange>,
    ) -> Reply {
        let others = self
            .placement_rules
            .declared
            .values()
            .filter(|it| it.prefix != *prefix);
        self.replace_rules(others.cloned().collect(), changes)
    }

    /// Checks that every rule has enough stores without this one, unless it lacks them already.
    pub(in crate::state) fn check_rules_without(&self, store: StoreId) -> Result<(), Refusal> {
        let stores = self.labelled_stores();
        for rule in self.placement_rules.resolved() {
            let others = stores.iter().filter(|it| it.id != store);
            if self.replica_obstacle(rule, stores.iter()).is_none()
                && let Some(why) = self.replica_obstacle(rule, others)
            {
                refuse(format!(
                    "without store {store}, {} could not be met: {why}; add a store first, or change the rule",
                    rule.name()
                ))?;
            }
        }
        Ok(())
    }

    /// Returns the stores whose drain is refused because a rule needs them.
    pub(crate) fn stores_needed_by_rules(&self) -> Vec<StoreId> {
        let mut rules = self.placement_rules.resolved().iter();
        if rules.all(|it| it.replicas.is_none() && it.required.is_empty()) {
            return Vec::new();
        }
        let stores = self.labelled_stores();
        let mut needed = Vec::new();
        for rule in self.placement_rules.resolved() {
            if self.replica_obstacle(rule, stores.iter()).is_none() {
                needed.extend(stores.iter().map(|it| it.id).filter(|id| {
                    let others = stores.iter().filter(|it| it.id != *id);
                    self.replica_obstacle(rule, others).is_some()
                }));
            }
        }
        needed
    }

    /// Checks that no rule needs a split among the keys with this prefix.
    pub(in crate::state) fn check_no_rule_divides(&self, kept: &Bytes) -> Result<(), Refusal> {
        self.placement_rules
            .resolved()
            .iter()
            .try_for_each(|rule| check_undivided(rule, kept))
    }

    fn check_rule(&self, rule: &PlacementRule) -> Result<(), Refusal> {
        self.check_rules_version().or_else(refuse)?;
        let declared = &self.placement_rules.declared;
        if declared.len() >= RULES_MAX && !declared.contains_key(&rule.prefix) {
            return refuse(format!(
                "there are {RULES_MAX} rules already: remove one first"
            ));
        }
        if rule.prefix.len() > PREFIX_BYTES_MAX {
            return refuse(format!(
                "the prefix of a rule must have at most {PREFIX_BYTES_MAX} bytes"
            ));
        }
        if let Some(count) = rule.replicas.filter(|it| ![1, 3, 5, 7].contains(it)) {
            return refuse(format!(
                "a rule must have 1, 3, 5 or 7 replicas, not {count}"
            ));
        }
        for selector in [&rule.leaders, &rule.required] {
            if selector.iter().count() > LABELS_MAX {
                return refuse(format!(
                    "a list in a rule must have at most {LABELS_MAX} labels"
                ));
            }
            self.check_labels(selector.iter())?;
        }
        self.kept_prefixes
            .iter()
            .try_for_each(|kept| check_undivided(rule, kept))
    }

    fn replica_obstacle<'a>(
        &self,
        rule: &PlacementRule,
        stores: impl Iterator<Item = &'a StoreRecord>,
    ) -> Option<String> {
        // A mere preference is not the cause of a lack of stores.
        if rule.replicas.is_none() && rule.required.is_empty() {
            return None;
        }
        let wanted = rule.replicas.unwrap_or_else(|| self.replicas_wanted()) as usize;
        let allowed = stores.filter(|it| rule.required.matches(&it.labels));
        let (found, apart) = match self.settings.isolation_level {
            Some(level) => (
                count_domains(allowed, &self.settings, level),
                format!(" that differ in their {level}"),
            ),
            None => (allowed.count(), String::new()),
        };
        let labels = if rule.required.is_empty() {
            String::new()
        } else {
            format!(" with {}", rule.required)
        };
        (found < wanted)
            .then(|| format!("there are {found} of {wanted} needed stores{labels}{apart}"))
    }

    fn rules_with(&self, rule: PlacementRule) -> PlacementRules {
        self.placement_rules
            .declared
            .values()
            .cloned()
            .chain([rule])
            .collect()
    }

    fn replace_rules(&mut self, rules: PlacementRules, changes: &mut Vec<RowChange>) -> Reply {
        if *self.placement_rules != rules {
            changes.push(RowChange::put_placement_rules(&rules));
            self.placement_rules = Arc::new(rules);
        }
        Reply::Done
    }
}

fn check_undivided(rule: &PlacementRule, kept: &Bytes) -> Result<(), Refusal> {
    if rule
        .ranges()
        .iter()
        .flatten()
        .any(|bound| bound.starts_with(kept) && bound != kept)
    {
        refuse(format!(
            "{} needs a split among the keys of `{}`, which `region keep` forbids",
            rule.name(),
            tinykv_keys::escaped(kept)
        ))
    } else {
        Ok(())
    }
}

fn refuse(what: String) -> Result<(), Refusal> {
    Err(Refusal::BadSettings { what })
}
