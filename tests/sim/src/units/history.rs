//! Searches for a serial order of all units that respects real time and explains every reply.
//!
//! Units span keys, so the history cannot be checked key by key. The search is depth first, and visits
//! each pair of placed operations and model state once. Operations that definitely failed are not
//! recorded, so any effect of theirs is a violation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use super::model::{Model, READS};

/// Number of unknown outcomes after which clients provoke no more. Each may double the search.
const UNKNOWN_MAX: usize = 4;

/// Number of states after which the search fails.
const STATES_MAX: usize = 5_000_000;

/// A unit or a raw write.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) commands: Vec<String>,
    /// The reply to each command, or `None` if the operation may run at any later time, or never.
    pub(super) replies: Option<Vec<String>>,
    pub(super) begin: Duration,
    pub(super) end: Duration,
    /// Whether this must follow the operation recorded before it, which is of the same call or pipeline.
    pub(super) follows: bool,
}

/// The operations in the order of their ends.
#[derive(Default)]
pub(super) struct History {
    operations: Vec<Operation>,
    /// The number of operations that are in the trace.
    reported: usize,
    unknown: usize,
}

/// The beginning of a serial order. Operations are numbered in the order of their beginnings.
#[derive(Default, Hash)]
struct Prefix<'a> {
    /// All operations below this number are placed or open.
    next: usize,
    /// The operations that real time allows to come next.
    open: Vec<usize>,
    model: Model<'a>,
}

impl History {
    pub(super) fn record(&mut self, operation: Operation) {
        self.unknown += usize::from(operation.replies.is_none());
        self.operations.push(operation);
    }

    pub(super) fn allows_unknown(&self) -> bool {
        self.unknown < UNKNOWN_MAX
    }

    pub(super) fn take_unreported(&mut self) -> &[Operation] {
        &self.operations[std::mem::replace(&mut self.reported, self.operations.len())..]
    }

    pub(super) fn check(&self) -> Result<(), String> {
        // Plain depth-first search tries all combinations of unknown outcomes before it revises an
        // early choice. The second search covers the same states, those with few such outcomes first.
        self.search(false).or_else(|_| self.search(true))
    }

    fn search(&self, defers_unknown: bool) -> Result<(), String> {
        let mut operations = Vec::from_iter(&self.operations);
        operations.sort_by_key(|it| it.begin);
        let words = Vec::from_iter(operations.iter().map(|it| it.words()));
        // The prefixes to visit, by their number of deferred operations.
        let mut stacks = BTreeMap::from([(0, vec![Prefix::default()])]);
        let mut seen = BTreeSet::new();
        let mut furthest: Option<(&Operation, Model<'_>)> = None;
        while seen.len() < STATES_MAX
            && let Some((deferred, mut prefix)) = stacks
                .iter_mut()
                .find_map(|(count, stack)| Some((*count, stack.pop()?)))
        {
            let Some(due) = prefix.open_more(&operations) else {
                return Ok(());
            };
            if !seen.insert(BuildHasherDefault::<DefaultHasher>::new().hash_one(&prefix)) {
                continue;
            }
            for (index, extension) in prefix.extensions(&operations, &words) {
                let is_deferred = defers_unknown && operations[index].replies.is_none();
                stacks
                    .entry(deferred + usize::from(is_deferred))
                    .or_default()
                    .push(extension);
            }
            if furthest
                .as_ref()
                .is_none_or(|(it, _)| (it.end, it.follows) < (due.end, due.follows))
            {
                furthest = Some((due, prefix.model));
            }
        }
        let (due, model) = furthest.expect("an empty history has an order");
        let states = seen.len();
        Err(format!(
            "U1: none of {states} states leads past {due}; one before it is {model:?}"
        ))
    }
}

impl<'a> Prefix<'a> {
    /// Returns each operation that can come next with the longer prefix, the most likely one last.
    fn extensions(
        &self,
        operations: &[&Operation],
        words: &[Vec<Vec<&'a str>>],
    ) -> Vec<(usize, Prefix<'a>)> {
        let mut extensions = Vec::new();
        for &index in self.open.iter().rev() {
            let (operation, words) = (operations[index], &words[index]);
            if operation.follows && self.open.contains(&(index - 1)) {
                continue;
            }
            let models = self.model.after_expiries(words);
            let unchanged = models.len() - 1;
            for (number, mut model) in models.into_iter().enumerate() {
                let replies = Vec::from_iter(words.iter().map(|it| model.execute(it)));
                if operation.replies.as_ref().is_some_and(|it| *it != replies) {
                    continue;
                }
                let open = self
                    .open
                    .iter()
                    .copied()
                    .filter(|it| *it != index)
                    .collect();
                let extension = Prefix {
                    next: self.next,
                    open,
                    model,
                };
                // A read that fits now gains nothing from a later place.
                if number == unchanged && words.iter().all(|it| READS.contains(&it[0])) {
                    return vec![(index, extension)];
                }
                extensions.push((index, extension));
            }
        }
        extensions
    }

    /// Opens the operations that began before any open one ended, and sorts them by their ends. Returns
    /// the first, or `None` if all answered operations are placed.
    fn open_more<'b>(&mut self, operations: &[&'b Operation]) -> Option<&'b Operation> {
        while let Some(next) = operations.get(self.next)
            && self
                .open
                .iter()
                .all(|it| next.begin < operations[*it].latest())
        {
            self.open.push(self.next);
            self.next += 1;
        }
        self.open.sort_by_key(|it| operations[*it].latest());
        Some(operations[*self.open.first()?]).filter(|it| it.replies.is_some())
    }
}

impl Operation {
    fn words(&self) -> Vec<Vec<&str>> {
        self.commands
            .iter()
            .map(|it| it.split(' ').collect())
            .collect()
    }

    /// Returns the latest time at which the operation may take effect.
    fn latest(&self) -> Duration {
        self.replies.as_ref().map_or(Duration::MAX, |_| self.end)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} -> {:?}", self.commands, self.replies)?;
        write!(f, " from {:?} to {:?}", self.begin, self.end)
    }
}

#[cfg(test)]
mod tests;
