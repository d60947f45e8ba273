//! Steps: operations on the raw keys of one region that are evaluated together at apply time.
//!
//! The steps execute in order, and each sees the effects of the earlier ones. They take effect
//! atomically, or not at all if a key does not have its expected value. A step that cannot be
//! applied to the stored value changes nothing, and the other steps still execute.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::Operation;
use crate::locking::Claim;
use crate::value::{PlacementTime, StoredValue};

/// The expiry of an [`Expected`] value that matches every expiry, and none. No live value has it.
const ANY_EXPIRY: Option<PlacementTime> = Some(PlacementTime(0));

/// A list of steps and their preconditions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepList {
    /// The values that keys must have for any step to execute.
    pub expected: Vec<Expected>,
    /// The steps, in execution order.
    pub steps: Vec<Step>,
}

/// The expected state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expected {
    /// The key.
    pub key: Bytes,
    /// The expected value and expiry, or `None` if the key must have no value.
    pub value: Option<StoredValue>,
}

/// A change to one key, or a read of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The key.
    pub key: Bytes,
    /// The condition for making the change.
    pub when: When,
    /// The change to make.
    pub change: Change,
    /// Whether the outcome includes the payload from before the step.
    pub returns_payload: bool,
}

/// The condition under which a step makes its change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum When {
    /// Unconditionally.
    Always,
    /// Only if the key has no value.
    IfAbsent,
    /// Only if the key has a value.
    IfPresent,
    /// Only if the key has this value.
    IfIs(Bytes),
}

/// The action of a step.
///
/// Nothing builds the variants that are *replay only*. Old logs contain them, so their encodings and
/// effects must not change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Only reads the key.
    Read,
    /// Stores a value.
    Put {
        /// The value.
        payload: Bytes,
        /// The expiry of the value.
        expiry: NextExpiry,
    },
    /// Removes the key.
    Remove,
    /// Changes the expiry of an existing key.
    Expire {
        /// The new expiry.
        expiry: NextExpiry,
        /// The condition on the current expiry.
        only: ExpiryCondition,
    },
    /// Adds to an integer. A missing value counts as 0.
    Add {
        /// The amount to add.
        delta: i64,
    },
    /// Replay only. Adds to a decimal number. A missing value counts as 0.
    AddDecimal {
        /// The amount to add, as text.
        delta: Bytes,
    },
    /// Appends bytes to a value. A missing value counts as empty.
    Append {
        /// The bytes to append.
        suffix: Bytes,
    },
    /// Replay only. Overwrites part of a value. A gap between the value's end and the offset is
    /// filled with zeros.
    Overwrite {
        /// Offset from the start of the value, in bytes.
        offset: u64,
        /// The bytes to write. If empty, nothing is stored.
        bytes: Bytes,
    },
    /// Replay only. Copies the value and its expiry to another key.
    Copy {
        /// The destination key.
        to: Bytes,
        /// Whether to replace an existing value at the destination.
        replaces: bool,
        /// Whether to remove the source key.
        moves: bool,
    },
}

/// The new expiry of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextExpiry {
    /// No expiry.
    Never,
    /// Expires this many milliseconds after the step is applied.
    After(u64),
    /// Expires at this time. If the time has passed, the key is removed.
    At(PlacementTime),
    /// Keeps the current expiry.
    Kept,
    /// Replay only. Extends the current expiry by this many milliseconds. A key without an expiry
    /// stays without one.
    Later(u64),
}

/// A condition on the current expiry that must hold for a new one to be set. The default always
/// holds, and all others are replay only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryCondition {
    /// Whether the key must have an expiry, or must not have one.
    pub exists: Option<bool>,
    /// Whether the new expiry must be later or earlier than the current one. No expiry counts as
    /// later than any time.
    pub compares: Option<Ordering>,
}

/// The outcome of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepOutcome {
    /// Whether the step's condition held and the change was made.
    pub done: bool,
    /// The value before the step. The payload is empty unless it was requested.
    pub previous: Option<StoredValue>,
    /// The new integer or the new length in bytes, for steps that produce one. For a read of an
    /// expiring value, the remaining time to live in milliseconds.
    pub number: i64,
    /// The new decimal number, for steps that produce one.
    pub text: Bytes,
}

/// The reason a step cannot be applied to the stored value. The step changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepError {
    /// See [`crate::Conflict::NotAnInteger`].
    NotAnInteger,
    /// See [`crate::Conflict::Overflow`].
    Overflow,
    /// See [`crate::Conflict::TooLong`].
    TooLong,
    /// The value is not a decimal number.
    NotADecimal,
    /// The sum has more digits than are supported.
    DecimalOverflow,
    /// There is no value to copy.
    NotFound,
}

/// The outcome of a step list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepsOutcome {
    /// All steps were executed. Holds one outcome per step.
    Done(Vec<Result<StepOutcome, StepError>>),
    /// A key did not have its expected value. No step was executed.
    Unexpected,
    /// The values read or written exceed the size limit. No step took effect.
    TooLong,
}

impl Expected {
    /// Lets the key match whatever its expiry.
    pub fn ignore_expiry(&mut self) {
        if let Some(value) = &mut self.value {
            value.expires_at = ANY_EXPIRY;
        }
    }

    /// Returns whether the key is as expected, given its live value.
    pub fn is_met_by(&self, found: Option<&StoredValue>) -> bool {
        match (&self.value, found) {
            (Some(value), Some(found)) if value.expires_at == ANY_EXPIRY => {
                value.payload == found.payload
                    && (value.collection, value.paged) == (found.collection, found.paged)
            }
            (value, found) => value.as_ref() == found,
        }
    }
}

impl StepList {
    /// Creates a step list with a single step.
    pub fn one(step: Step) -> StepList {
        StepList {
            expected: Vec::new(),
            steps: vec![step],
        }
    }

    /// Encodes the step list as a command with user keys, for sending to another store.
    pub fn encode(self) -> Bytes {
        Operation::Steps(self).encode()
    }

    /// Returns all keys that the step list reads or writes, possibly with duplicates.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let expected = self.expected.iter().map(|expected| &expected.key);
        expected.chain(self.steps.iter().flat_map(Step::keys))
    }

    /// Returns one claim per distinct key, in ascending order.
    pub fn claims(&self) -> Vec<Claim> {
        let mut claims: BTreeMap<&Bytes, bool> = self.keys().map(|key| (key, false)).collect();
        let reading = self.steps.iter().filter(|step| {
            step.returns_payload
                || matches!(step.when, When::IfIs(_))
                || !matches!(
                    step.change,
                    Change::Read | Change::Put { .. } | Change::Remove
                )
        });
        claims.extend(reading.map(|step| (&step.key, true)));
        claims.extend(self.expected.iter().map(|it| (&it.key, true)));
        let claim = |(key, needs_payload): (&Bytes, bool)| Claim {
            key: key.clone(),
            needs_payload,
        };
        claims.into_iter().map(claim).collect()
    }

    /// Transforms every key with `form`.
    pub fn map_keys(mut self, form: impl Fn(&[u8]) -> Bytes) -> StepList {
        for expected in &mut self.expected {
            expected.key = form(&expected.key);
        }
        for step in &mut self.steps {
            step.key = form(&step.key);
            if let Change::Copy { to, .. } = &mut step.change {
                *to = form(to);
            }
        }
        self
    }

    /// Lets the expected values match whatever their expiries.
    pub fn ignore_expiries(&mut self) {
        self.expected.iter_mut().for_each(Expected::ignore_expiry);
    }

    /// Returns whether the step list is read-only.
    pub fn only_reads(&self) -> bool {
        let mut steps = self.steps.iter();
        steps.all(|step| step.change == Change::Read)
    }
}

impl Change {
    /// Returns whether the change may give a key a new expiry, which depends on the region's time.
    pub fn sets_expiry(&self) -> bool {
        match self {
            Change::Put { expiry, .. } | Change::Expire { expiry, .. } => {
                !matches!(expiry, NextExpiry::Never | NextExpiry::Kept)
            }
            _ => false,
        }
    }
}

impl ExpiryCondition {
    /// Returns whether the expiry `present` may be replaced by `next`.
    pub fn allows(self, present: Option<PlacementTime>, next: Option<PlacementTime>) -> bool {
        let end = PlacementTime(u64::MAX);
        let compares = next.unwrap_or(end).cmp(&present.unwrap_or(end));
        let matches = |wanted: Ordering| compares == wanted;
        self.exists.is_none_or(|exists| exists == present.is_some())
            && self.compares.is_none_or(matches)
    }
}

impl Step {
    /// Returns the keys that the step reads or writes.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let other = match &self.change {
            Change::Copy { to, .. } => Some(to),
            _ => None,
        };
        std::iter::once(&self.key).chain(other)
    }

    /// Returns the keys that the step may change.
    pub fn written_keys(&self) -> impl Iterator<Item = &Bytes> {
        let is_read_only = matches!(
            self.change,
            Change::Read | Change::Copy { moves: false, .. }
        );
        self.keys().skip(usize::from(is_read_only))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_step_writes_its_source_key_only_when_moving() {
        for (moves, written) in [(false, &["to"][..]), (true, &["from", "to"])] {
            let step = Step {
                key: Bytes::from_static(b"from"),
                when: When::Always,
                change: Change::Copy {
                    to: Bytes::from_static(b"to"),
                    replaces: false,
                    moves,
                },
                returns_payload: false,
            };
            assert!(step.written_keys().eq(written));
        }
    }
}
