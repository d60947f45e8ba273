//! Several steps on the keys of one region, decided together when they are applied.
//!
//! The steps are taken in order, each on what the earlier ones left. Either all of them are part of
//! the region afterwards, or, if a key is not what it is expected to be, none is. A step that what is
//! stored forbids changes nothing and does not keep the others from being taken.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;

use super::Operation;
use crate::locking::Claim;
use crate::value::{PlacementTime, StoredValue};

/// Steps, and what they rest on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// What must be stored for any step to be taken.
    pub expected: Vec<Expected>,
    /// What to do.
    pub steps: Vec<Step>,
}

/// What a key must be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expected {
    /// The key.
    pub key: Bytes,
    /// Its value and expiry; `None`: it has no value.
    pub value: Option<StoredValue>,
}

/// One change of one key, or a look at it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The key.
    pub key: Bytes,
    /// When the change is made.
    pub when: When,
    /// What to do.
    pub change: Change,
    /// Whether the payload from before the step is part of the answer.
    pub tells_payload: bool,
}

/// When a step makes its change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum When {
    /// Whatever there is.
    Always,
    /// Only if the key has no value.
    IfAbsent,
    /// Only if it has one.
    IfPresent,
    /// Only if it has this one.
    IfIs(Bytes),
}

/// What a step does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Nothing: it only tells what is there.
    Read,
    /// Stores a value.
    Put {
        /// The value.
        payload: Bytes,
        /// When it expires.
        expiry: NextExpiry,
    },
    /// Removes the key.
    Remove,
    /// Gives a key that has a value another expiry.
    Expire {
        /// Which.
        expiry: NextExpiry,
        /// What the present expiry has to be like.
        only: ExpiryCondition,
    },
    /// Adds to a whole number; a missing one counts as 0.
    Add {
        /// What to add.
        delta: i64,
    },
    /// Adds to a decimal number; a missing one counts as 0.
    AddDecimal {
        /// What to add, as text.
        delta: Bytes,
    },
    /// Adds bytes to the end of a value; a missing one counts as empty.
    Append {
        /// What to add.
        suffix: Bytes,
    },
    /// Writes over a part of a value; what lies between its end and the offset becomes zeros.
    Overwrite {
        /// Where, in bytes from the beginning.
        offset: u64,
        /// What to write; if it is empty, nothing is stored.
        bytes: Bytes,
    },
    /// Stores the value with its expiry under another key.
    Copy {
        /// The other key.
        to: Bytes,
        /// Whether a value that is there is replaced.
        replaces: bool,
        /// Whether the first key is removed.
        moves: bool,
    },
}

/// The expiry a key gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextExpiry {
    /// None.
    Never,
    /// So many milliseconds from the moment of applying.
    After(u64),
    /// This moment; if that is over, the key is removed.
    At(PlacementTime),
    /// The one it has.
    Kept,
    /// So many milliseconds later than the one it has; one that has none keeps none.
    Later(u64),
}

/// What the present expiry has to be like for a new one to be set. The default: anything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryCondition {
    /// Whether there has to be one.
    pub exists: Option<bool>,
    /// How the new one has to compare with it: later or earlier. None at all is later than any.
    pub compares: Option<Ordering>,
}

/// What became of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepOutcome {
    /// Whether its condition held and the change was made.
    pub done: bool,
    /// What was there before; without payload unless that was asked for.
    pub previous: Option<StoredValue>,
    /// The new number, or the new length in bytes, where the step has one; for a look at a value that
    /// expires, how many milliseconds it will live.
    pub number: i64,
    /// The new decimal number, where the step has one.
    pub text: Bytes,
}

/// Why what is stored forbids a step. It changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepError {
    /// See [`super::Conflict::NotAnInteger`].
    NotAnInteger,
    /// See [`super::Conflict::Overflow`].
    Overflow,
    /// See [`super::Conflict::TooLong`].
    TooLong,
    /// The value is no decimal number.
    NotADecimal,
    /// The sum has more digits than are counted with.
    DecimalOverflow,
    /// There is no value to copy.
    NotFound,
}

/// What became of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transacted {
    /// All steps were taken; one outcome for each.
    Done(Vec<Result<StepOutcome, StepError>>),
    /// A key is not what was expected: no step was taken.
    Unexpected,
    /// The values it reads or writes take too many bytes: no step was taken.
    TooLong,
}

impl Transaction {
    /// A transaction of one step.
    pub fn one(step: Step) -> Transaction {
        Transaction {
            expected: Vec::new(),
            steps: vec![step],
        }
    }

    /// As a command whose keys are those of the clients, for another store.
    pub fn encode(self) -> Bytes {
        Operation::Transaction(self).encode()
    }

    /// All keys it reads or writes; some perhaps more than once.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let expected = self.expected.iter().map(|expected| &expected.key);
        expected.chain(self.steps.iter().flat_map(Step::keys))
    }

    /// Each of its keys once, ascending.
    pub fn claims(&self) -> Vec<Claim> {
        let mut claims: BTreeMap<&Bytes, bool> = self.keys().map(|key| (key, false)).collect();
        let reading = self.steps.iter().filter(|step| {
            step.tells_payload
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

    /// Gives every key another form.
    pub fn map_keys(mut self, form: impl Fn(&[u8]) -> Bytes) -> Transaction {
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

    /// Whether it changes nothing.
    pub fn only_reads(&self) -> bool {
        let mut steps = self.steps.iter();
        steps.all(|step| step.change == Change::Read)
    }
}

impl ExpiryCondition {
    /// Whether an expiry may be replaced by the next one.
    pub fn allows(self, present: Option<PlacementTime>, next: Option<PlacementTime>) -> bool {
        let end = PlacementTime(u64::MAX);
        let compares = next.unwrap_or(end).cmp(&present.unwrap_or(end));
        let matches = |wanted: Ordering| compares == wanted;
        self.exists.is_none_or(|exists| exists == present.is_some())
            && self.compares.is_none_or(matches)
    }
}

impl Step {
    /// The keys it reads or writes.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let other = match &self.change {
            Change::Copy { to, .. } => Some(to),
            _ => None,
        };
        std::iter::once(&self.key).chain(other)
    }

    /// The keys it may change.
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
    fn a_copy_writes_its_source_only_if_it_moves() {
        for (moves, written) in [(false, &["to"][..]), (true, &["from", "to"])] {
            let step = Step {
                key: Bytes::from_static(b"from"),
                when: When::Always,
                change: Change::Copy {
                    to: Bytes::from_static(b"to"),
                    replaces: false,
                    moves,
                },
                tells_payload: false,
            };
            assert!(step.written_keys().eq(written));
        }
    }
}
