//! Changes to the access policy, and the reasons for rejecting them.

use std::fmt;

use serde::{Deserialize, Serialize};
use tinykv_keys::KEY_BYTES_MAX;

use crate::{Grant, Level, Policy, Scope, SecretHash, User};

/// Maximum size of the encoded policy, which is sent as one message and stored as one row. Enough
/// for several thousand users.
const POLICY_BYTES_MAX: usize = 2 << 20;
/// Maximum number of grants per user or role, because each request searches all of them.
const GRANTS_MAX: usize = 256;
/// Maximum length of a name, equal to that of a certificate's common name.
const NAME_BYTES_MAX: usize = 64;
/// The prefix of keyspaces' transactional keys, which share one key range with all other
/// transactional keys.
const KEYSPACE_PREFIX: &[u8] = b"x\0";

/// A user or a role, by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Grantee {
    /// The user with this name.
    User(String),
    /// The role with this name.
    Role(String),
}

/// One step of a policy change. Its `Display` output contains no secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Adds a user or a role without grants.
    Add(Grantee),
    /// Removes a user or a role. A removed role is unassigned from its users.
    Remove(Grantee),
    /// Adds a grant.
    Grant(Grantee, Grant),
    /// Removes a grant.
    Revoke(Grantee, Grant),
    /// Assigns a role to a user.
    Assign {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Removes a role from a user.
    Unassign {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Adds a new secret to a user. The current secret remains valid.
    AddSecret(String, SecretHash),
    /// Removes all of a user's secrets except the newest.
    DropOldSecret(String),
    /// Refuses all callers that are not users or processes.
    Enable,
    /// Gives full access to certificates that name no user.
    Disable,
}

/// The reason a policy change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the sentences explain variants and fields")]
pub enum Refusal {
    #[error(
        "{0:?} is not a valid name: use 1 to {NAME_BYTES_MAX} letters, digits, spaces and . _ - @"
    )]
    Name(String),
    #[error("{0} exists already: choose another name, or remove it first")]
    Exists(Grantee),
    #[error("{0} does not exist: add it first")]
    Unknown(Grantee),
    #[error(
        "{holder} has {held}, which overlaps {wanted}: revoke that first, or leave it as it is"
    )]
    Overlap {
        holder: Grantee,
        held: Grant,
        wanted: Grant,
    },
    #[error("{0} does not have {1}: name one exactly as `list` shows it")]
    NotHeld(Grantee, String),
    #[error("{0} would reach into keyspaces: give a longer prefix, --keyspace or --cluster")]
    Keyspaces(Grant),
    #[error("the prefix has {0} bytes, and no key has more than {KEY_BYTES_MAX}")]
    PrefixTooLong(usize),
    #[error("{0} has {GRANTS_MAX} grants, the most allowed: grant a shorter prefix instead")]
    TooManyGrants(Grantee),
    #[error(
        "users and roles would take more than {POLICY_BYTES_MAX} bytes: remove some, or share grants by roles"
    )]
    TooLarge,
    #[error(
        "the cluster would have no administrator: name one first with `tinykv-ctl user add NAME admin \
         --cluster`"
    )]
    NoAdministrator,
    #[error(
        "this cluster is a clone, and its original decides that: change it there, or add a user or role of \
         another name here"
    )]
    DecidedByOriginal,
}

impl Change {
    /// Encodes steps in the form in which they are sent and logged.
    pub fn encode(steps: &[Change]) -> Vec<u8> {
        serde_json::to_vec(steps).expect("all keys are text")
    }

    /// Decodes the output of `encode`. Returns `None` if it is invalid.
    pub fn decode(bytes: &[u8]) -> Option<Vec<Change>> {
        serde_json::from_slice(bytes).ok()
    }

    /// Returns the grant that `user` needs for this step, or `None` if the step only changes that
    /// user's own secret.
    pub fn required_grant(&self, user: &str) -> Option<Grant> {
        match self {
            Change::AddSecret(name, _) | Change::DropOldSecret(name) if name == user => None,
            Change::Grant(_, grant) | Change::Revoke(_, grant) => Some(Grant {
                level: Level::Admin,
                scope: grant.scope.clone(),
            }),
            _ => Some(Grant::EVERYTHING),
        }
    }
}

impl Policy {
    /// Returns the next revision of the policy, with all `steps` applied.
    ///
    /// # Errors
    /// Fails if a step is invalid, or if the resulting policy is.
    pub fn with_changes(&self, steps: &[Change]) -> Result<Policy, Refusal> {
        let mut next = self.clone();
        next.revision += 1;
        steps.iter().try_for_each(|step| next.apply(step))?;
        if next.is_enabled && !next.has_administrator() {
            return Err(Refusal::NoAdministrator);
        }
        next.removed
            .retain(|name| !next.is_enabled && !next.users.contains_key(name));
        if next.encode().len() > POLICY_BYTES_MAX {
            Err(Refusal::TooLarge)
        } else {
            Ok(next)
        }
    }

    fn apply(&mut self, step: &Change) -> Result<(), Refusal> {
        match step {
            Change::Add(holder) if self.grants(holder).is_ok() => {
                return Err(Refusal::Exists(holder.clone()));
            }
            Change::Add(Grantee::User(name) | Grantee::Role(name))
                if !Policy::is_valid_name(name) =>
            {
                return Err(Refusal::Name(name.clone()));
            }
            Change::Add(Grantee::User(name)) => {
                drop(self.users.insert(name.clone(), User::default()))
            }
            Change::Add(Grantee::Role(name)) => drop(self.roles.insert(name.clone(), Vec::new())),
            Change::Remove(holder) if self.grants(holder).is_err() => {
                return Err(Refusal::Unknown(holder.clone()));
            }
            Change::Remove(Grantee::User(name)) => {
                self.users.remove(name);
                self.removed.insert(name.clone());
            }
            Change::Remove(Grantee::Role(name)) => {
                self.roles.remove(name);
                for user in self.users.values_mut() {
                    user.roles.remove(name);
                }
            }
            Change::Grant(holder, grant) => self.grant(holder, grant)?,
            Change::Revoke(holder, grant) => {
                let grants = self.grants(holder)?;
                let at = grants.iter().position(|held| held == grant);
                grants
                    .remove(at.ok_or_else(|| Refusal::NotHeld(holder.clone(), grant.to_string()))?);
            }
            Change::Assign { user, role } => {
                self.grants(&Grantee::Role(role.clone()))?;
                self.user(user)?.roles.insert(role.clone());
            }
            Change::Unassign { user, role } => {
                if !self.user(user)?.roles.remove(role) {
                    return Err(Refusal::NotHeld(
                        Grantee::User(user.clone()),
                        format!("role {role}"),
                    ));
                }
            }
            Change::AddSecret(user, secret) => {
                let secrets = &mut self.user(user)?.secrets;
                secrets.insert(0, *secret);
                secrets.truncate(SecretHash::PER_USER_MAX);
            }
            Change::DropOldSecret(user) => self.user(user)?.secrets.truncate(1),
            Change::Enable => self.is_enabled = true,
            Change::Disable => self.is_enabled = false,
        }
        Ok(())
    }

    /// Returns whether `name` is a valid name for a user or a role.
    pub fn is_valid_name(name: &str) -> bool {
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.trim() == name
            && name
                .chars()
                .all(|it| it.is_alphanumeric() || " ._-@".contains(it))
    }

    /// Adds a grant. Rejects one that includes, or is included in, an existing grant, because
    /// revoking the narrower one would then have no effect. A higher level on part of a scope is
    /// allowed.
    fn grant(&mut self, holder: &Grantee, wanted: &Grant) -> Result<(), Refusal> {
        if let Scope::Prefix(prefix) | Scope::Keyspace { prefix, .. } = &wanted.scope
            && prefix.len() > KEY_BYTES_MAX
        {
            return Err(Refusal::PrefixTooLong(prefix.len()));
        }
        if let Scope::Prefix(prefix) = &wanted.scope
            && (KEYSPACE_PREFIX.starts_with(prefix) || prefix.starts_with(KEYSPACE_PREFIX))
        {
            return Err(Refusal::Keyspaces(wanted.clone()));
        }
        let grants = self.grants(holder)?;
        let (holder, wanted) = (holder.clone(), wanted.clone());
        match grants
            .iter()
            .find(|held| held.includes(&wanted) || wanted.includes(held))
        {
            Some(held) if *held == wanted => {}
            Some(held) => {
                return Err(Refusal::Overlap {
                    holder,
                    held: held.clone(),
                    wanted,
                });
            }
            None if grants.len() >= GRANTS_MAX => return Err(Refusal::TooManyGrants(holder)),
            None => grants.push(wanted),
        }
        Ok(())
    }

    fn user(&mut self, name: &str) -> Result<&mut User, Refusal> {
        self.users
            .get_mut(name)
            .ok_or_else(|| Refusal::Unknown(Grantee::User(name.to_owned())))
    }

    fn grants(&mut self, holder: &Grantee) -> Result<&mut Vec<Grant>, Refusal> {
        match holder {
            Grantee::User(name) => Ok(&mut self.user(name)?.grants),
            Grantee::Role(name) => self
                .roles
                .get_mut(name)
                .ok_or_else(|| Refusal::Unknown(holder.clone())),
        }
    }
}

impl fmt::Display for Grantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Grantee::User(name) => write!(f, "user {name}"),
            Grantee::Role(name) => write!(f, "role {name}"),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::Add(holder) => write!(f, "add {holder}"),
            Change::Remove(holder) => write!(f, "remove {holder}"),
            Change::Grant(holder, grant) => write!(f, "grant {grant} to {holder}"),
            Change::Revoke(holder, grant) => write!(f, "revoke {grant} from {holder}"),
            Change::Assign { user, role } => write!(f, "grant role {role} to user {user}"),
            Change::Unassign { user, role } => write!(f, "revoke role {role} from user {user}"),
            Change::AddSecret(user, _) => write!(f, "set the secret of user {user}"),
            Change::DropOldSecret(user) => write!(f, "drop the old secret of user {user}"),
            Change::Enable => f.write_str("enable authentication"),
            Change::Disable => f.write_str("disable authentication"),
        }
    }
}
