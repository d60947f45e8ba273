//! Users and settings in backups: their rows, and the commands that apply them to another cluster.
//!
//! A restore only adds and replaces. It removes no user, role, rule or kept prefix, never disables
//! authentication, and never locks out its caller (B4).

use std::collections::BTreeMap;
use std::sync::Arc;

use tinykv_access::Policy;

use super::{Command, Reply, RowChange, Settings, State};

/// The changes of a restore.
#[derive(Debug, Default)]
pub(crate) struct Restoration {
    /// The commands, in order. Together they are valid in the state for which they were planned.
    pub(crate) commands: Vec<Command>,
    /// Descriptions of the changes that replace nothing but defaults, and remove no replica.
    pub(crate) additions: Vec<String>,
    /// Descriptions of the other changes.
    pub(crate) overwrites: Vec<String>,
    pub(crate) enables_authentication: bool,
}

impl State {
    /// Returns the rows of users, and those of settings.
    pub(crate) fn configuration_rows(&self) -> [Vec<RowChange>; 2] {
        // Every field is named, so that a new one cannot be left out of backups by accident.
        let State {
            policy,
            settings,
            kept_prefixes,
            placement_rules,
            cluster_id: _,
            next_id: _,
            timestamp_bound_ms: _,
            clock_lag_ms: _,
            bootstrapped: _,
            cluster_version: _,
            stores: _,
            forgotten: _,
            evicted: _,
            replaced: _,
            history: _,
            backups: _,
            archive: _,
            primary_configuration: _,
            members: _,
            removed_members: _,
            routes: _,
            // Pins name this cluster's bounds and stores.
            pins: _,
            rows: _,
            revision: _,
            lineage: _,
        } = self;
        [
            vec![RowChange::put_policy(policy)],
            vec![
                RowChange::put_settings(settings),
                RowChange::put_kept_prefixes(kept_prefixes),
                RowChange::put_placement_rules(placement_rules),
            ],
        ]
    }

    /// Returns the configured number of replicas for a key that equals `prefix`.
    fn replicas_of(&self, prefix: &[u8]) -> u32 {
        let mut rules = self.placement_rules.resolved().iter();
        let innermost = rules.rfind(|it| prefix.starts_with(&it.prefix));
        innermost
            .and_then(|it| it.replicas)
            .unwrap_or(self.settings.replica_count)
    }

    /// Plans a restore by the user `caller`. The error is a sentence for that user.
    pub(crate) fn plan_restoration(
        &self,
        users: Option<&Policy>,
        settings: Option<&State>,
        caller: Option<&str>,
    ) -> Result<Restoration, String> {
        let mut plan = Restoration::default();
        if let Some(saved) = settings {
            plan.add_settings(self, saved);
        }
        if let Some(saved) = users {
            plan.add_users(&self.policy, saved, caller)?;
        }
        let mut trial = self.clone();
        for command in &plan.commands {
            if let Reply::Refused(refusal) = trial.apply(command.clone(), &mut Vec::new()) {
                return Err(format!(
                    "the backup's settings do not fit this cluster: {refusal}"
                ));
            }
        }
        Ok(plan)
    }
}

impl Restoration {
    fn add_settings(&mut self, current: &State, saved: &State) {
        let mut defaults = Settings::default().list().to_vec();
        if saved.settings.replica_count < current.settings.replica_count {
            defaults.retain(|(name, _)| *name != "replica_count");
        }
        for (old, (name, new)) in current
            .settings
            .list()
            .into_iter()
            .zip(saved.settings.list())
        {
            let change = format!("set {name} from {} to {new}", old.1);
            match defaults.contains(&old) {
                _ if old.1 == new => {}
                true => self.additions.push(change),
                false => self.overwrites.push(change),
            }
        }
        if current.settings != saved.settings {
            self.commands.push(Command::ChangeSettings(saved.settings));
        }
        for prefix in saved.kept_prefixes.iter().cloned() {
            if !current.kept_prefixes.iter().any(|it| *it == prefix) {
                self.additions
                    .push(format!("keep prefix `{}`", tinykv_keys::escaped(&prefix)));
                self.commands.push(Command::KeepPrefix { prefix });
            }
        }
        for (prefix, rule) in saved.placement_rules.declared() {
            match current.placement_rules.declared().get(prefix) {
                Some(old) if old == rule => continue,
                Some(_) => self.overwrites.push(format!("replace {}", rule.name())),
                None if rule
                    .replicas
                    .is_some_and(|it| it < current.replicas_of(prefix)) =>
                {
                    self.overwrites
                        .push(format!("add {} ({rule})", rule.name()));
                }
                None => self.additions.push(format!("add {}", rule.name())),
            }
            self.commands.push(Command::SetRule(rule.clone()));
        }
    }

    fn add_users(
        &mut self,
        current: &Policy,
        saved: &Policy,
        caller: Option<&str>,
    ) -> Result<(), String> {
        let (mut next, mut users) = (current.clone(), saved.users.clone());
        // The rest of the restore needs the caller's present secret and grants.
        users.retain(|name, _| Some(name.as_str()) != caller || !current.users.contains_key(name));
        self.merge("role", &mut next.roles, &saved.roles);
        self.merge("user", &mut next.users, &users);
        if saved.is_enabled && !current.is_enabled {
            (next.is_enabled, self.enables_authentication) = (true, true);
            self.additions.push("enable authentication".to_owned());
        }
        let is_administrator =
            |policy: &Policy| caller.is_some_and(|it| policy.is_administrator(it));
        let loses_access =
            caller.is_some_and(|it| current.gives_full_access(it) && !next.gives_full_access(it));
        let must_administer = self.enables_authentication || loses_access;
        if must_administer && !is_administrator(&next) {
            return Err("the backup's users would lock this caller out: connect over TLS as one of its \
                administrators, or first run `tinykv-ctl user add NAME admin --cluster` for yourself".to_owned());
        }
        if next != *current {
            let next = next.with_changes(&[]).map_err(|it| it.to_string())?;
            self.commands.push(Command::SetPolicy(Arc::new(next)));
        }
        Ok(())
    }

    fn merge<T: Clone + PartialEq>(
        &mut self,
        kind: &str,
        current: &mut BTreeMap<String, T>,
        saved: &BTreeMap<String, T>,
    ) {
        for (name, new) in saved {
            match current.insert(name.clone(), new.clone()) {
                None => self.additions.push(format!("add {kind} {name}")),
                Some(old) if old != *new => self.overwrites.push(format!("replace {kind} {name}")),
                Some(_) => {}
            }
        }
    }
}
