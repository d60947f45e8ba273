//! A linearizability checker: searches for an order of operations that explains every client's
//! observations.
//!
//! Linearizability (Herlihy and Wing 1990) is a local property, so it is checked key by key. The
//! search is that of Wing and Gong (1993) with Lowe's memoization of visited configurations (2017).
//! A configuration is the set of operations already placed and the register's content after them.
//!
//! * An operation with an unknown outcome stays open: it may be placed anywhere after its start, or
//!   never. An open write whose value was never observed is omitted, because any valid order
//!   remains valid without it.
//! * An operation that definitely failed must not be observed: it is omitted, and a read of its
//!   value fails the check.
//! * A search that exceeds its budget is **undecided**, which counts as a failure.
//! * Operations that claim to have taken effect together (`at_once`) must share an instant.
//!
//! A key is a register, a list or a counter, depending on the operations applied to it (`model`).
//! Mixing these on one key is an error.

mod at_once;
mod history;
mod model;
mod search;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

pub use history::{Action, Operation, Outcome, Value, parse, print};

/// The reason a history was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// No order explains the observed results.
    NotLinearizable {
        /// The register, list or counter.
        key: String,
        /// The operations of the smallest non-linearizable prefix found, ordered by end time.
        operations: Vec<Operation>,
    },
    /// The search exceeded its budget.
    Undecided {
        /// The register.
        key: String,
        /// Configurations visited.
        visited: usize,
    },
    /// A multi-key operation was not atomic, although each key may be linearizable by itself.
    Torn(String),
    /// The history is malformed and cannot be checked.
    Malformed {
        /// The affected key.
        key: String,
        /// A description of the problem.
        problem: String,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::NotLinearizable { key, operations } => {
                writeln!(
                    f,
                    "key {key} is not linearizable; the last operations of it:"
                )?;
                for operation in operations.iter().rev().take(20).rev() {
                    let Operation {
                        client,
                        action,
                        outcome,
                        begin,
                        end,
                        ..
                    } = operation;
                    writeln!(
                        f,
                        "  [{begin} .. {end}] client {client}: {action:?} -> {outcome:?}"
                    )?;
                }
                Ok(())
            }
            Violation::Undecided { key, visited } => {
                write!(f, "key {key}: undecided after {visited} configurations")
            }
            Violation::Torn(what) => f.write_str(what),
            Violation::Malformed { key, problem } => write!(f, "key {key}: {problem}"),
        }
    }
}

/// Statistics of a successful check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckStats {
    /// Number of registers, lists and counters.
    pub keys: usize,
    /// Number of operations that returned a successful response.
    pub succeeded: usize,
    /// Number of operations with an unknown outcome.
    pub unknown: usize,
}

/// Maximum number of configurations that a search visits per key before it is undecided.
pub const SEARCH_STATES_MAX: usize = 2_000_000;

/// Checks a history whose keys are initially empty: first each key, then the multi-key operations.
///
/// # Errors
/// Reports the first key, in key order, for which no valid order was found, or else the first torn
/// scan.
pub fn check(history: &[Operation]) -> Result<CheckStats, Violation> {
    let mut by_key: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    let mut checked = CheckStats::default();
    for operation in history {
        checked.succeeded += usize::from(operation.succeeded());
        checked.unknown += usize::from(operation.outcome == Outcome::Unknown);
        by_key.entry(&operation.key).or_default().push(operation);
    }
    checked.keys = by_key.len();
    for (key, operations) in by_key {
        let key = key.to_owned();
        match check_key(&operations) {
            Ok(search::Verdict::Linearizable) => {}
            Ok(search::Verdict::Undecided { visited }) => {
                return Err(Violation::Undecided { key, visited });
            }
            Ok(search::Verdict::Impossible) => {
                let operations = smallest_bad_prefix(&operations);
                return Err(Violation::NotLinearizable { key, operations });
            }
            Err(problem) => return Err(Violation::Malformed { key, problem }),
        }
    }
    at_once::check(history).map_err(Violation::Torn)?;
    Ok(checked)
}

/// Searches for a valid order of the operations on one key.
fn check_key(operations: &[&Operation]) -> Result<search::Verdict, String> {
    Ok(match model::prepare_steps(operations)? {
        Some(items) => search::search(items, SEARCH_STATES_MAX),
        None => search::Verdict::Impossible,
    })
}

/// Truncates the history at the earliest response that makes it non-linearizable. The last
/// operation of that prefix exposes the fault.
fn smallest_bad_prefix(operations: &[&Operation]) -> Vec<Operation> {
    let mut ends: Vec<u64> = operations
        .iter()
        .filter(|o| o.succeeded())
        .map(|operation| operation.end)
        .collect();
    ends.sort_unstable();
    let prefix = |end: u64| -> Vec<Operation> {
        let mut prefix: Vec<Operation> = operations
            .iter()
            .filter(|operation| operation.begin <= end)
            .map(|operation| {
                if operation.succeeded() && operation.end > end {
                    Operation {
                        outcome: Outcome::Unknown,
                        ..(*operation).clone()
                    }
                } else {
                    (*operation).clone()
                }
            })
            .collect();
        prefix.sort_by_key(|operation| (operation.end, operation.begin));
        prefix
    };
    let is_bad = |end: &u64| {
        let prefix = prefix(*end);
        let prefix: Vec<&Operation> = prefix.iter().collect();
        check_key(&prefix) == Ok(search::Verdict::Impossible)
    };
    let first_bad = ends.partition_point(|end| !is_bad(end));
    ends.get(first_bad)
        .map_or_else(Vec::new, |end| prefix(*end))
}
