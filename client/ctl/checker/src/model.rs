//! The preconditions and effects of operations on one key.
//!
//! Content is represented as a number, so that configurations are cheap to memoize. A register's
//! values are numbered. A counter's content is its value. A list's content is its length in bytes:
//! lists only grow, so every read returns a prefix of the longest one, which fixes the position of
//! each observed append.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{Action, Operation, Outcome, Value};

/// The content of a key; `None` if the key is empty.
pub(super) type Content = Option<i64>;

/// An operation's precondition and effect on the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// A read that returned this content.
    Read(Content),
    /// A write that leaves this content.
    Write(Content),
    /// A completed compare-and-swap, with the content before and after it.
    Swap { found: Content, left: Content },
    /// A compare-and-swap without a response. It swaps if the content matches.
    MaybeSwap { expected: Content, new: Content },
    /// An append or increment, with its starting value and its amount.
    Add { from: StartValue, by: i64 },
}

/// The values from which an append or increment can start. An empty key counts as 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartValue {
    /// Exactly this value.
    Exactly(i64),
    /// This value or a higher one.
    AtLeast(i64),
}

/// An operation that the search must place in the order.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimedStep {
    pub(super) step: Step,
    pub(super) begin: u64,
    /// The end time, or [`OPEN_END`] if the operation may never take effect.
    pub(super) end: u64,
}

/// The end time of an operation with an unknown outcome.
const OPEN_END: u64 = u64::MAX;

impl Step {
    pub(super) fn is_read(self) -> bool {
        matches!(self, Step::Read(_))
    }
}

impl TimedStep {
    pub(super) fn is_open(&self) -> bool {
        self.end == OPEN_END
    }
}

/// Returns the content after a step, or `None` if the step's precondition fails.
pub(super) fn apply(step: Step, content: Content) -> Option<Content> {
    match step {
        Step::Read(found) => (found == content).then_some(content),
        Step::Write(new) => Some(new),
        Step::Swap { found, left } => (found == content).then_some(left),
        Step::MaybeSwap { expected, new } => Some(if content == expected { new } else { content }),
        Step::Add { from, by } => {
            let at = content.unwrap_or(0);
            let fits = match from {
                StartValue::Exactly(from) => at == from,
                StartValue::AtLeast(from) => at >= from,
            };
            let to = at.checked_add(by);
            to.filter(|_| fits).map(Some)
        }
    }
}

/// Returns the operations of a key that the search must place, or `None` if an observed result is
/// impossible in any order.
///
/// # Errors
/// Fails if the history is malformed.
pub(super) fn prepare_steps(operations: &[&Operation]) -> Result<Option<Vec<TimedStep>>, String> {
    let has = |is: fn(&Action) -> bool| operations.iter().any(|it| is(&it.action));
    let is_list = has(|action| matches!(action, Action::Append(_)));
    let is_counter = has(|action| matches!(action, Action::Increment(_)));
    let is_register = has(|action| {
        matches!(
            action,
            Action::Put(_) | Action::Delete | Action::CompareAndSwap { .. }
        )
    });
    match (is_register, is_list, is_counter) {
        (_, false, false) => Ok(register_steps(operations)),
        (false, true, false) => list_steps(operations),
        (false, false, true) => Ok(counter_steps(operations)),
        _ => Err("it is used as more than one of register, list and counter".to_owned()),
    }
}

/// Converts the relevant operations into steps. Returns `None` if one of them is impossible.
fn to_steps(
    operations: &[&Operation],
    mut step: impl FnMut(&Operation) -> Classification,
) -> Option<Vec<TimedStep>> {
    let mut items = Vec::new();
    for operation in operations {
        let Operation { begin, end, .. } = **operation;
        let (step, end) = match (&operation.action, &operation.outcome) {
            (_, Outcome::DefinitelyNot) | (Action::Get, Outcome::Unknown) => continue,
            (_, outcome) => match step(operation) {
                Classification::Step(step) if *outcome == Outcome::Unknown => (step, OPEN_END),
                Classification::Step(step) => (step, end),
                Classification::Irrelevant => continue,
                Classification::Impossible => return None,
            },
        };
        items.push(TimedStep { step, begin, end });
    }
    Some(items)
}

/// The classification of an operation.
enum Classification {
    /// The search must place this step.
    Step(Step),
    /// The operation can be omitted: any valid order remains valid without it.
    Irrelevant,
    /// The response is impossible: it does not match the request's kind, or contradicts itself.
    Impossible,
}

fn register_steps(operations: &[&Operation]) -> Option<Vec<TimedStep>> {
    let seen: BTreeSet<&Value> = operations
        .iter()
        .flat_map(|it| observed_values(it))
        .collect();
    let written = operations.iter().filter_map(|it| written_value(&it.action));
    let numbers: BTreeMap<&Value, i64> = seen.iter().copied().chain(written).zip(0..).collect();
    let number = |value: &Option<Value>| value.as_ref().map(|value| numbers[value]);
    let write = |value: &Value| Some(numbers[value]);
    to_steps(operations, |operation| {
        Classification::Step(match (&operation.action, &operation.outcome) {
            // No client observed the value.
            (Action::Put(new) | Action::CompareAndSwap { new, .. }, Outcome::Unknown)
                if !seen.contains(new) =>
            {
                return Classification::Irrelevant;
            }
            (Action::Get, Outcome::Found(found)) => Step::Read(number(found)),
            (Action::Put(new), Outcome::Done | Outcome::Unknown) => Step::Write(write(new)),
            (Action::Delete, Outcome::Done | Outcome::Unknown) => Step::Write(None),
            (Action::CompareAndSwap { expected, new }, Outcome::Swapped { swapped, previous }) => {
                if (previous == expected) != *swapped {
                    return Classification::Impossible;
                }
                let found = number(previous);
                let left = if *swapped { write(new) } else { found };
                Step::Swap { found, left }
            }
            (Action::CompareAndSwap { expected, new }, Outcome::Unknown) => Step::MaybeSwap {
                expected: number(expected),
                new: write(new),
            },
            _ => return Classification::Impossible,
        })
    })
}

/// Returns the value that an operation may have written.
fn written_value(action: &Action) -> Option<&Value> {
    match action {
        Action::Put(new) | Action::CompareAndSwap { new, .. } => Some(new),
        Action::Get | Action::Delete | Action::Append(_) | Action::Increment(_) => None,
    }
}

/// Returns the values that an operation observed, or that an open compare-and-swap may depend on.
fn observed_values(operation: &Operation) -> impl Iterator<Item = &Value> {
    let told = match &operation.outcome {
        Outcome::Found(found) => found.as_ref(),
        Outcome::Swapped { previous, .. } => previous.as_ref(),
        _ => None,
    };
    let expected = match &operation.action {
        Action::CompareAndSwap { expected, .. } => expected.as_ref(),
        _ => None,
    };
    told.into_iter().chain(expected)
}

fn counter_steps(operations: &[&Operation]) -> Option<Vec<TimedStep>> {
    to_steps(operations, |operation| {
        Classification::Step(match (&operation.action, &operation.outcome) {
            (Action::Get, Outcome::Found(None)) => Step::Read(None),
            (Action::Get, Outcome::Found(Some(text))) => match text.parse() {
                Ok(number) => Step::Read(Some(number)),
                Err(_) => return Classification::Impossible,
            },
            (Action::Increment(by), Outcome::Sum(sum)) => match sum.checked_sub(*by) {
                Some(from) => Step::Add {
                    from: StartValue::Exactly(from),
                    by: *by,
                },
                None => return Classification::Impossible,
            },
            (Action::Increment(by), Outcome::Unknown) => Step::Add {
                from: StartValue::AtLeast(i64::MIN),
                by: *by,
            },
            _ => return Classification::Impossible,
        })
    })
}

/// # Errors
/// Fails if an element cannot be distinguished from the others.
fn list_steps(operations: &[&Operation]) -> Result<Option<Vec<TimedStep>>, String> {
    let elements = appended_elements(operations)?;
    let longest = operations.iter().filter_map(|it| match &it.outcome {
        Outcome::Found(found) => found.as_deref(),
        _ => None,
    });
    let longest = longest.max_by_key(|text| text.len()).unwrap_or("");
    // The offset of each element in the longest list.
    let mut places: BTreeMap<&str, i64> = BTreeMap::new();
    let mut at = 0;
    for element in longest.split_inclusive(';') {
        if !elements.contains(element) || places.insert(element, at).is_some() {
            // The element was never appended, or was appended once and occurs twice.
            return Ok(None);
        }
        at += element.len() as i64;
    }
    let step = |operation: &Operation| {
        Classification::Step(match (&operation.action, &operation.outcome) {
            (Action::Get, Outcome::Found(None)) => Step::Read(None),
            (Action::Get, Outcome::Found(Some(text))) if longest.starts_with(text) => {
                Step::Read(Some(text.len() as i64))
            }
            (Action::Append(element), outcome) => {
                let by = element.len() as i64;
                let seen = places.get(element.as_str()).copied();
                let from = match (outcome, seen) {
                    (Outcome::Unknown, None) => StartValue::AtLeast(longest.len() as i64),
                    (Outcome::Unknown, Some(place)) => StartValue::Exactly(place),
                    (Outcome::Appended(length), seen) => {
                        let from = (*length as i64).saturating_sub(by);
                        let fits = match seen {
                            Some(place) => place == from,
                            None => from >= longest.len() as i64,
                        };
                        if !fits {
                            return Classification::Impossible;
                        }
                        StartValue::Exactly(from)
                    }
                    _ => return Classification::Impossible,
                };
                Step::Add { from, by }
            }
            _ => return Classification::Impossible,
        })
    };
    Ok(to_steps(operations, step))
}

/// Returns the appended elements, excluding rejected appends.
fn appended_elements<'a>(operations: &[&'a Operation]) -> Result<BTreeSet<&'a str>, String> {
    let mut elements = BTreeSet::new();
    for operation in operations {
        let Action::Append(element) = &operation.action else {
            continue;
        };
        if element.find(';') != Some(element.len().wrapping_sub(1)) {
            return Err(format!(
                "the element {element:?} does not end with its only `;`"
            ));
        }
        if operation.outcome != Outcome::DefinitelyNot && !elements.insert(element.as_str()) {
            return Err(format!("the element {element:?} is appended twice"));
        }
    }
    Ok(elements)
}
