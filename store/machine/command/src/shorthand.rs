//! Five updates that have RPCs and short encodings of their own, and are applied as steps.
//!
//! The set is closed: a new command is a [`Change`].

use std::collections::BTreeSet;
use std::slice;

use bytes::Bytes;

use crate::steps::{Change, ExpiryCondition, NextExpiry, Step, StepList, When};
use crate::value::StoredValue;

/// An update that abbreviates a [`StepList`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shorthand {
    /// Adds to the decimal integer stored under a key and keeps its expiry. A missing value counts
    /// as 0.
    Increment {
        /// The key.
        key: Bytes,
        /// The amount to add.
        delta: i64,
    },
    /// Appends bytes to a value and keeps its expiry. A missing value counts as empty.
    Append {
        /// The key.
        key: Bytes,
        /// The bytes to append.
        suffix: Bytes,
    },
    /// Stores a value if the condition holds.
    PutIf {
        /// The key.
        key: Bytes,
        /// The stored form without expiry, as in [`Write`](crate::Write).
        stored: Bytes,
        /// The condition for storing the value.
        condition: Condition,
        /// The expiry of the new value.
        expiry: NewExpiry,
    },
    /// Removes keys and returns the number that existed. Duplicate keys count once.
    Remove {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// Sets or removes the expiry of an existing key.
    Expire {
        /// The key.
        key: Bytes,
        /// Time to live in milliseconds, as in [`Write`](crate::Write).
        ttl_ms: u64,
    },
}

/// The condition under which a conditional put takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Unconditionally.
    Always,
    /// Only if the key has no value.
    IfAbsent,
    /// Only if the key has a value.
    IfPresent,
}

/// The expiry of a value that replaces another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewExpiry {
    /// The value gets its own time to live.
    After {
        /// Time to live in milliseconds, as in [`Write`](crate::Write).
        ttl_ms: u64,
    },
    /// The value inherits the expiry of the value it replaces, or has none if the key was absent.
    Kept,
}

impl Shorthand {
    /// Returns the keys that the update reads and may write, possibly with duplicates.
    pub fn keys(&self) -> &[Bytes] {
        match self {
            Shorthand::Increment { key, .. }
            | Shorthand::Append { key, .. }
            | Shorthand::PutIf { key, .. }
            | Shorthand::Expire { key, .. } => slice::from_ref(key),
            Shorthand::Remove { keys } => keys,
        }
    }

    /// Returns whether the update may give a key an expiry.
    pub fn sets_expiry(&self) -> bool {
        matches!(
            self,
            Shorthand::Expire { ttl_ms: 1.., .. }
                | Shorthand::PutIf {
                    expiry: NewExpiry::After { ttl_ms: 1.. },
                    ..
                }
        )
    }

    /// Returns the steps: one for each distinct key, in key order.
    ///
    /// # Panics
    /// Panics if a value is not in its stored form.
    pub fn steps(&self) -> StepList {
        let after = |ttl_ms| match ttl_ms {
            0 => NextExpiry::Never,
            ttl_ms => NextExpiry::After(ttl_ms),
        };
        let (when, change) = match self {
            Shorthand::Increment { delta, .. } => (When::Always, Change::Add { delta: *delta }),
            Shorthand::Append { suffix, .. } => {
                let suffix = suffix.clone();
                (When::Always, Change::Append { suffix })
            }
            Shorthand::PutIf {
                stored,
                condition,
                expiry,
                ..
            } => {
                let when = match condition {
                    Condition::Always => When::Always,
                    Condition::IfAbsent => When::IfAbsent,
                    Condition::IfPresent => When::IfPresent,
                };
                let expiry = match expiry {
                    NewExpiry::After { ttl_ms } => after(*ttl_ms),
                    NewExpiry::Kept => NextExpiry::Kept,
                };
                let payload = stored.slice(StoredValue::PLAIN_HEADER_LEN..);
                (when, Change::Put { payload, expiry })
            }
            Shorthand::Remove { .. } => (When::Always, Change::Remove),
            Shorthand::Expire { ttl_ms, .. } => {
                let (expiry, only) = (after(*ttl_ms), ExpiryCondition::default());
                (When::Always, Change::Expire { expiry, only })
            }
        };
        let step = |key: &Bytes| Step {
            key: key.clone(),
            when: when.clone(),
            change: change.clone(),
            returns_payload: false,
        };
        StepList {
            expected: Vec::new(),
            steps: BTreeSet::from_iter(self.keys())
                .into_iter()
                .map(step)
                .collect(),
        }
    }
}
