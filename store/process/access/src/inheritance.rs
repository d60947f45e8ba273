//! The policy of a clone, which begins as a copy of its original's.
//!
//! A clone keeps an inherited user, role, grant or secret only while the original has it (P8). The
//! clone keeps its own additions, and gets none of the original's. The original's administrators
//! are the exception, so that a removal never leaves the clone without one.

#[cfg(test)]
mod tests;

use crate::{Change, Grant, Grantee, Policy, Refusal};

/// The policy of a clone's original, then and now.
#[derive(Clone, Copy, Debug)]
pub struct Inheritance<'a> {
    /// The policy with which the clone began.
    pub inherited: &'a Policy,
    /// The original's present policy.
    pub original: &'a Policy,
}

impl Inheritance<'_> {
    /// Returns the policy that a clone enforces if it has stored `own`. It has the same revision.
    pub fn enforced(self, own: &Policy) -> Policy {
        let mut policy = self.without_removals(own);
        for (name, user) in &self.original.users {
            if self.original.is_administrator(name) {
                policy.users.insert(name.clone(), user.clone());
                if !policy.is_administrator(name) {
                    let user = policy.users.get_mut(name).expect("just inserted");
                    user.grants.push(Grant::EVERYTHING);
                }
            }
        }
        policy.is_enabled |= self.was_enabled_later();
        if !policy.is_enabled {
            // A certificate that is restricted in the original must not have full access here.
            let known = (self.inherited.users.keys())
                .chain(self.original.users.keys())
                .chain(&self.original.removed);
            policy.removed.extend(known.cloned());
        }
        policy
    }

    /// Returns the policy that a clone stores after a change of its own. It never stores the original's
    /// later additions, because their removal would then not be recognised.
    ///
    /// # Errors
    /// Those of [`Policy::with_changes`], and [`Refusal::DecidedByOriginal`] for a change that would not
    /// be enforced.
    pub fn with_changes(self, own: &Policy, steps: &[Change]) -> Result<Policy, Refusal> {
        if steps.iter().any(|step| self.overrides(step)) {
            return Err(Refusal::DecidedByOriginal);
        }
        let next = self.without_removals(own).with_changes(steps)?;
        if self.without_removals(&next) == next {
            Ok(next)
        } else {
            Err(Refusal::DecidedByOriginal)
        }
    }

    fn overrides(self, step: &Change) -> bool {
        match step {
            Change::Add(Grantee::User(user))
            | Change::Remove(Grantee::User(user))
            | Change::Grant(Grantee::User(user), _)
            | Change::Revoke(Grantee::User(user), _)
            | Change::Assign { user, .. }
            | Change::Unassign { user, .. }
            | Change::AddSecret(user, _)
            | Change::DropOldSecret(user) => self.original.is_administrator(user),
            Change::Disable => self.was_enabled_later(),
            _ => false,
        }
    }

    fn was_enabled_later(self) -> bool {
        self.original.is_enabled && !self.inherited.is_enabled
    }

    fn without_removals(self, own: &Policy) -> Policy {
        let mut policy = own.clone();
        for (name, then) in &self.inherited.roles {
            match (policy.roles.get_mut(name), self.original.roles.get(name)) {
                (Some(grants), Some(now)) => drop_removed(grants, then, now),
                _ => {
                    policy.roles.remove(name);
                }
            }
        }
        for (name, then) in &self.inherited.users {
            match (policy.users.get_mut(name), self.original.users.get(name)) {
                (Some(user), Some(now)) => {
                    drop_removed(&mut user.secrets, &then.secrets, &now.secrets);
                    drop_removed(&mut user.grants, &then.grants, &now.grants);
                    user.roles
                        .retain(|it| now.roles.contains(it) || !then.roles.contains(it));
                }
                _ => {
                    policy.users.remove(name);
                }
            }
        }
        for user in policy.users.values_mut() {
            user.roles.retain(|it| policy.roles.contains_key(it));
        }
        policy
    }
}

/// Drops the items that the original had `then`, and lacks `now`.
fn drop_removed<T: PartialEq>(own: &mut Vec<T>, then: &[T], now: &[T]) {
    own.retain(|it| now.contains(it) || !then.contains(it));
}
