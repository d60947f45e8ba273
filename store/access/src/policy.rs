//! All users and roles, and the questions that requests ask of them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Family, Grant, Level, Secret};

/// All users and roles of a cluster. It is stored and sent as JSON; a field that a release does not know makes
/// it unreadable there, since the field might forbid something.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// Grows by one with each change.
    pub revision: u64,
    /// Whether grants are enforced.
    pub is_enabled: bool,
    /// By name.
    pub users: BTreeMap<String, User>,
    /// Grants that several users share, by name.
    pub roles: BTreeMap<String, Vec<Grant>>,
}

/// A person or a program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// The present password or token, then the former one while it is still valid. None: certificates only.
    pub secrets: Vec<Secret>,
    /// Its own grants.
    pub grants: Vec<Grant>,
    /// Roles whose grants it has, too.
    pub roles: BTreeSet<String>,
}

/// The grants of one user, its roles' included.
#[derive(Clone, Copy, Debug)]
pub struct Rights<'a> {
    policy: &'a Policy,
    user: &'a User,
}

impl Policy {
    /// The rights of a user, if it exists.
    pub fn rights(&self, name: &str) -> Option<Rights<'_>> {
        let user = self.users.get(name)?;
        Some(Rights { policy: self, user })
    }

    /// Whether a user administers the cluster.
    pub fn is_administrator(&self, name: &str) -> bool {
        self.rights(name)
            .is_some_and(|it| it.includes(&Grant::EVERYTHING))
    }

    /// The stored form.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("all keys are text")
    }

    /// Reads the stored form; `None` if it is damaged or of a later release.
    pub fn decode(bytes: &[u8]) -> Option<Policy> {
        serde_json::from_slice(bytes).ok()
    }
}

impl<'a> Rights<'a> {
    /// Whether one of the grants allows all that this one does.
    pub fn includes(self, grant: &Grant) -> bool {
        self.grants().any(|own| own.includes(grant))
    }

    /// Whether a key is granted.
    pub fn has_key(self, level: Level, family: Family, key: &[u8]) -> bool {
        self.prefix_of(level, family, key).is_some()
    }

    /// Whether all keys from `lower` up to and without `upper` are granted. An empty `upper` is no bound.
    pub fn has_range(self, level: Level, family: Family, lower: &[u8], upper: &[u8]) -> bool {
        let mut next = lower.to_vec();
        while let Some(prefix) = self.prefix_of(level, family, &next) {
            let Some(last) = prefix.iter().rposition(|byte| *byte != u8::MAX) else {
                return true;
            };
            next = prefix[..=last].to_vec();
            next[last] += 1;
            if !upper.is_empty() && *upper <= *next {
                return true;
            }
        }
        false
    }

    fn prefix_of(self, level: Level, family: Family, key: &[u8]) -> Option<Cow<'a, [u8]>> {
        let sufficient = self.grants().filter(|grant| grant.level >= level);
        sufficient
            .filter_map(|grant| grant.scope.prefix(family))
            .find(|prefix| key.starts_with(prefix))
    }

    fn grants(self) -> impl Iterator<Item = &'a Grant> {
        let roles = self
            .user
            .roles
            .iter()
            .filter_map(|role| self.policy.roles.get(role));
        self.user.grants.iter().chain(roles.flatten())
    }
}
