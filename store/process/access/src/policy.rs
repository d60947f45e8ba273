//! The set of users and roles, and the permission checks that requests make against it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Family, Grant, Level, SecretHash};

/// All users and roles of a cluster, stored and sent as JSON. A release refuses to decode a policy
/// with an unknown field, because that field might restrict access.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// The revision number, incremented by each change.
    pub revision: u64,
    /// Whether every caller must be a user. Users have only their grants in either case.
    pub is_enabled: bool,
    /// The users, keyed by name.
    pub users: BTreeMap<String, User>,
    /// The roles, keyed by name. A role is a set of grants that several users share.
    pub roles: BTreeMap<String, Vec<Grant>>,
    /// The users that were removed while authentication was disabled. Their certificates would
    /// otherwise name no user, and so gain full access. Empty while authentication is enabled.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub removed: BTreeSet<String>,
}

/// The account of a person or a program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// The current password or token, followed by the previous one while it is still valid. Empty
    /// if the user authenticates only by certificate.
    pub secrets: Vec<SecretHash>,
    /// The user's own grants.
    pub grants: Vec<Grant>,
    /// The roles whose grants the user also has.
    pub roles: BTreeSet<String>,
}

/// The effective grants of one user, including those of its roles.
#[derive(Clone, Copy, Debug)]
pub struct Rights<'a> {
    policy: &'a Policy,
    user: &'a User,
}

impl Policy {
    /// Returns the rights of a user, or `None` if the user does not exist.
    pub fn rights(&self, name: &str) -> Option<Rights<'_>> {
        let user = self.users.get(name)?;
        Some(Rights { policy: self, user })
    }

    /// Returns whether the user is a cluster administrator.
    pub fn is_administrator(&self, name: &str) -> bool {
        self.rights(name)
            .is_some_and(|it| it.includes(&Grant::EVERYTHING))
    }

    /// Returns whether a certificate of this name has full access, by a grant or for lack of a user.
    pub fn gives_full_access(&self, name: &str) -> bool {
        let is_known = self.users.contains_key(name) || self.removed.contains(name);
        self.is_administrator(name) || !(self.is_enabled || is_known)
    }

    /// Returns whether any user is a cluster administrator.
    pub fn has_administrator(&self) -> bool {
        self.users.keys().any(|name| self.is_administrator(name))
    }

    /// Encodes the policy in its stored form.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("all keys are text")
    }

    /// Decodes the stored form. Returns `None` if it is corrupt or was written by a later release.
    pub fn decode(bytes: &[u8]) -> Option<Policy> {
        serde_json::from_slice(bytes).ok()
    }
}

impl<'a> Rights<'a> {
    /// Returns whether one of the user's grants allows everything that `grant` allows.
    pub fn includes(self, grant: &Grant) -> bool {
        self.grants().any(|own| own.includes(grant))
    }

    /// Returns whether the user has access to `key` at `level`.
    pub fn allows_key(self, level: Level, family: Family, key: &[u8]) -> bool {
        self.prefix_of(level, family, key).is_some()
    }

    /// Returns whether the user has access at `level` to all keys in `lower..upper`. An empty
    /// `upper` means unbounded.
    pub fn allows_range(self, level: Level, family: Family, lower: &[u8], upper: &[u8]) -> bool {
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

    /// Returns the prefixes of all keys to which the user has access at `level`.
    pub fn prefixes(self, level: Level, family: Family) -> impl Iterator<Item = Cow<'a, [u8]>> {
        let sufficient = self.grants().filter(move |grant| grant.level >= level);
        sufficient.filter_map(move |grant| grant.scope.prefix(family))
    }

    fn prefix_of(self, level: Level, family: Family, key: &[u8]) -> Option<Cow<'a, [u8]>> {
        self.prefixes(level, family)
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
