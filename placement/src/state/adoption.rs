//! Plans the commands that give a promoted standby its primary's users and settings (B13).
//!
//! Unlike a restore, a promotion also removes what the primary lacks. It leaves out the settings and rules
//! that this cluster cannot meet, never disables authentication, and never locks out its caller.

use std::collections::BTreeMap;
use std::sync::Arc;

use tinykv_access::{Grant, Policy};

use super::{Command, Refusal, State};

/// The identity that must be able to administer the cluster afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller<'a> {
    /// A connection without a certificate or a login.
    Anonymous,
    /// A process of the cluster, which needs no user.
    Process,
    User(&'a str),
}

/// Applies a command to a copy of the state, or leaves it unchanged if the cluster cannot meet it.
pub(crate) type Trial<'a> = dyn FnMut(&Command) -> Result<(), Refusal> + 'a;

/// The changes of a promotion.
#[derive(Debug, Default)]
pub(crate) struct Adoption {
    /// The commands in order, each with its description.
    pub(crate) steps: Vec<(Command, String)>,
    /// Descriptions of the changes that are left out, and of the exceptions for the caller.
    pub(crate) warnings: Vec<String>,
    pub(crate) enables_authentication: bool,
}

impl Adoption {
    /// Adds the changes of settings, kept prefixes and placement rules.
    pub(crate) fn add_settings(&mut self, own: &State, primary: &State, trial: &mut Trial<'_>) {
        let mut wanted = Vec::new();
        let (own_rules, rules) = (
            own.placement_rules.declared(),
            primary.placement_rules.declared(),
        );
        for (prefix, rule) in own_rules.iter().filter(|it| !rules.contains_key(it.0)) {
            let prefix = prefix.clone();
            wanted.push((
                Command::RemoveRule { prefix },
                format!("remove {}", rule.name()),
            ));
        }
        for prefix in missing_prefixes(own, primary) {
            let text = format!("release prefix `{}`", tinykv_keys::escaped(&prefix));
            wanted.push((Command::ReleasePrefix { prefix }, text));
        }
        for ((name, old), (_, value)) in
            own.settings.list().into_iter().zip(primary.settings.list())
        {
            if old != value {
                let (text, name) = (format!("set {name} from {old} to {value}"), name.to_owned());
                wanted.push((Command::ChangeSetting { name, value }, text));
            }
        }
        for prefix in missing_prefixes(primary, own) {
            let text = format!("keep prefix `{}`", tinykv_keys::escaped(&prefix));
            wanted.push((Command::KeepPrefix { prefix }, text));
        }
        for (prefix, rule) in rules.iter().filter(|it| own_rules.get(it.0) != Some(it.1)) {
            let verb = if own_rules.contains_key(prefix) {
                "replace"
            } else {
                "add"
            };
            wanted.push((
                Command::SetRule(rule.clone()),
                format!("{verb} {}", rule.name()),
            ));
        }

        // One change may depend on a later one, so those that fail are tried again after all others.
        let (done, failed): (Vec<_>, Vec<_>) =
            wanted.into_iter().partition(|it| trial(&it.0).is_ok());
        self.steps.extend(done);
        for (command, text) in failed {
            match trial(&command) {
                Ok(()) => self.steps.push((command, text)),
                Err(refusal) => self
                    .warnings
                    .push(format!("cannot {text}, which is skipped: {refusal}")),
            }
        }
    }

    /// Adds the change of users and roles. The error is a sentence for the caller.
    pub(crate) fn add_users(
        &mut self,
        own: &Policy,
        primary: &Policy,
        caller: Caller<'_>,
    ) -> Result<(), String> {
        let mut next = Policy {
            revision: own.revision,
            is_enabled: own.is_enabled || primary.is_enabled,
            ..primary.clone()
        };
        match caller {
            Caller::Anonymous if next.is_enabled => {
                return Err("the primary requires authentication, which needs TLS: give this cluster and its caller certificates".to_owned());
            }
            Caller::User(name) => self.keep_caller(own, &mut next, name),
            Caller::Anonymous | Caller::Process => {}
        }
        if own.is_enabled && !primary.is_enabled {
            let text = "authentication stays enabled, although the primary has it disabled";
            self.warnings.push(text.to_owned());
        }
        self.enables_authentication = next.is_enabled && !own.is_enabled;
        let mut changes = differences("role", &own.roles, &next.roles);
        changes.extend(differences("user", &own.users, &next.users));
        changes.extend(
            self.enables_authentication
                .then(|| "enable authentication".to_owned()),
        );
        if !changes.is_empty() {
            let next = next.with_changes(&[]).map_err(|it| it.to_string())?;
            self.steps
                .push((Command::SetPolicy(Arc::new(next)), changes.join("; ")));
        }
        Ok(())
    }

    /// Lets the caller log in as before, and administer the cluster.
    fn keep_caller(&mut self, own: &Policy, next: &mut Policy, name: &str) {
        let has_secret = own.users.get(name).is_some_and(|it| !it.secrets.is_empty());
        if !has_secret && !next.users.contains_key(name) && next.gives_full_access(name) {
            return;
        }
        let secrets = own.users.get(name).map(|it| &it.secrets);
        let (is_administrator, user) = (
            next.is_administrator(name),
            next.users.entry(name.to_owned()).or_default(),
        );
        if let Some(secrets) = secrets.filter(|it| !it.is_empty() && **it != user.secrets) {
            user.secrets.clone_from(secrets);
            self.warnings.push(format!(
                "user {name}, the caller, keeps its present password or token"
            ));
        }
        if !is_administrator {
            user.grants.push(Grant::EVERYTHING);
            self.warnings.push(format!(
                "user {name}, the caller, is a cluster administrator here, unlike in the primary"
            ));
        }
    }
}

/// Returns the kept prefixes of `state` that `other` lacks.
fn missing_prefixes(state: &State, other: &State) -> Vec<bytes::Bytes> {
    let all = state.kept_prefixes.iter().cloned();
    Vec::from_iter(all.filter(|it| other.kept_prefixes.iter().all(|kept| kept != it)))
}

fn differences<T: PartialEq>(
    kind: &str,
    own: &BTreeMap<String, T>,
    next: &BTreeMap<String, T>,
) -> Vec<String> {
    let removed = own.keys().filter(|it| !next.contains_key(*it));
    let mut changes = Vec::from_iter(removed.map(|name| format!("remove {kind} {name}")));
    for (name, new) in next {
        match own.get(name) {
            None => changes.push(format!("add {kind} {name}")),
            Some(old) if old != new => changes.push(format!("replace {kind} {name}")),
            Some(_) => {}
        }
    }
    changes
}
