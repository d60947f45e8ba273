//! Changes of the policy, and why one is refused.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Grant, Level, Policy, Scope, Secret, User};

/// The policy travels as one message and is one row. This is room for several thousand users.
const POLICY_BYTES_MAX: usize = 2 << 20;
/// Grants of one user or role: a request looks through all of them.
const GRANTS_MAX: usize = 256;
/// The length of a common name in a certificate.
const NAME_BYTES_MAX: usize = 64;
/// The start of the transactional keys of keyspaces, which stand among all other transactional keys.
const KEYSPACES: &[u8] = b"x\0";

/// A user or a role, by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// A user.
    User(String),
    /// A role.
    Role(String),
}

/// One step of a change. `Display` shows no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Adds a user or a role without grants.
    Add(Holder),
    /// Removes one; the users of a role lose it.
    Remove(Holder),
    /// Adds a grant.
    Grant(Holder, Grant),
    /// Removes a grant.
    Revoke(Holder, Grant),
    /// Gives a user a role.
    Assign {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Takes a role from a user.
    Unassign {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Gives a user a new secret; the present one stays valid beside it.
    AddSecret(String, Secret),
    /// Leaves a user only its newest secret.
    DropOldSecret(String),
    /// Enforces grants.
    Enable,
    /// Stops enforcing grants.
    Disable,
}

/// Why the policy stays as it is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the sentences explain variants and fields")]
pub enum Refusal {
    #[error("{0:?} is no name: use 1 to {NAME_BYTES_MAX} letters, digits, spaces and . _ - @")]
    Name(String),
    #[error("{0} exists already: choose another name, or remove it first")]
    Exists(Holder),
    #[error("{0} does not exist: add it first")]
    Unknown(Holder),
    #[error(
        "{holder} has {held}, which overlaps {wanted}: revoke that first, or leave it as it is"
    )]
    Overlap {
        holder: Holder,
        held: Grant,
        wanted: Grant,
    },
    #[error("{0} does not have {1}: name one exactly as `list` shows it")]
    NotHeld(Holder, String),
    #[error("{0} would reach into keyspaces: give a longer prefix, --keyspace or --cluster")]
    Keyspaces(Grant),
    #[error("{0} has {GRANTS_MAX} grants, the most allowed: grant a shorter prefix instead")]
    TooManyGrants(Holder),
    #[error(
        "users and roles would take more than {POLICY_BYTES_MAX} bytes: remove some, or share grants by roles"
    )]
    TooLarge,
    #[error(
        "the cluster would have no administrator: name one first with `tinykv-ctl user add NAME admin \
         --cluster`"
    )]
    NoAdministrator,
}

impl Change {
    /// The form in which steps are sent and logged.
    pub fn encode(steps: &[Change]) -> Vec<u8> {
        serde_json::to_vec(steps).expect("all keys are text")
    }

    /// Reads that form.
    pub fn decode(bytes: &[u8]) -> Option<Vec<Change>> {
        serde_json::from_slice(bytes).ok()
    }

    /// The grant that a user needs for this step; `None`: it changes the user's own secret.
    pub fn needs(&self, user: &str) -> Option<Grant> {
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
    /// The next revision, with all steps made.
    ///
    /// # Errors
    /// One step is refused, or their result is.
    pub fn with(&self, steps: &[Change]) -> Result<Policy, Refusal> {
        let mut next = self.clone();
        next.revision += 1;
        steps.iter().try_for_each(|step| next.apply(step))?;
        if next.is_enabled && !next.users.keys().any(|name| next.is_administrator(name)) {
            return Err(Refusal::NoAdministrator);
        }
        match next.encode().len() > POLICY_BYTES_MAX {
            true => Err(Refusal::TooLarge),
            false => Ok(next),
        }
    }

    fn apply(&mut self, step: &Change) -> Result<(), Refusal> {
        match step {
            Change::Add(holder) if self.grants(holder).is_ok() => {
                return Err(Refusal::Exists(holder.clone()));
            }
            Change::Add(Holder::User(name) | Holder::Role(name)) if !Policy::is_name(name) => {
                return Err(Refusal::Name(name.clone()));
            }
            Change::Add(Holder::User(name)) => {
                drop(self.users.insert(name.clone(), User::default()))
            }
            Change::Add(Holder::Role(name)) => drop(self.roles.insert(name.clone(), Vec::new())),
            Change::Remove(holder) if self.grants(holder).is_err() => {
                return Err(Refusal::Unknown(holder.clone()));
            }
            Change::Remove(Holder::User(name)) => drop(self.users.remove(name)),
            Change::Remove(Holder::Role(name)) => {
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
                self.grants(&Holder::Role(role.clone()))?;
                self.user(user)?.roles.insert(role.clone());
            }
            Change::Unassign { user, role } => {
                if !self.user(user)?.roles.remove(role) {
                    return Err(Refusal::NotHeld(
                        Holder::User(user.clone()),
                        format!("role {role}"),
                    ));
                }
            }
            Change::AddSecret(user, secret) => {
                let secrets = &mut self.user(user)?.secrets;
                secrets.insert(0, *secret);
                secrets.truncate(Secret::PER_USER_MAX);
            }
            Change::DropOldSecret(user) => self.user(user)?.secrets.truncate(1),
            Change::Enable => self.is_enabled = true,
            Change::Disable => self.is_enabled = false,
        }
        Ok(())
    }

    /// Whether a user or a role may be called so.
    pub fn is_name(name: &str) -> bool {
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.trim() == name
            && name
                .chars()
                .all(|it| it.is_alphanumeric() || " ._-@".contains(it))
    }

    /// Refuses a grant that includes another one or is included: revoking the lesser would then seem to forbid
    /// something and would not. A higher level on a part of a scope is no such case.
    fn grant(&mut self, holder: &Holder, wanted: &Grant) -> Result<(), Refusal> {
        if let Scope::Prefix(prefix) = &wanted.scope
            && (KEYSPACES.starts_with(prefix) || prefix.starts_with(KEYSPACES))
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
            .ok_or_else(|| Refusal::Unknown(Holder::User(name.to_owned())))
    }

    fn grants(&mut self, holder: &Holder) -> Result<&mut Vec<Grant>, Refusal> {
        match holder {
            Holder::User(name) => Ok(&mut self.user(name)?.grants),
            Holder::Role(name) => self
                .roles
                .get_mut(name)
                .ok_or_else(|| Refusal::Unknown(holder.clone())),
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::User(name) => write!(f, "user {name}"),
            Holder::Role(name) => write!(f, "role {name}"),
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
