//! Client workloads. The seed selects one of two generators, which share only this module.
//!
//! * [`mixed`]: each client chooses every operation at random, with weights that depend on the
//!   seed.
//! * [`scripted`]: clients follow scripts, and move through a sequence of phases together.
//!
//! Each key is a register, a list or a counter for the whole run. The set of keys is fixed, so a
//! scan must account for all of them and return no others.

mod mixed;
mod scripted;

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_client::walk::Direction;
use tinykv_env::Prng;

use tinykv_checker::{Action, Operation, Outcome, Value};

use super::report::Report;

/// An operation for a client to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClientOperation {
    /// Atomic operations on keys in any regions.
    Together(BTreeMap<String, Action>),
    One {
        key: String,
        action: Action,
    },
    /// A scan of the half-open range from `from` to `upto`. An empty bound means unbounded.
    Scan {
        from: String,
        upto: String,
        direction: Direction,
        limit: Option<u64>,
    },
    BatchGet(Vec<String>),
    /// A batch of writes, to registers only.
    BatchPut(Vec<(String, Value)>),
    /// A deletion of the registers in the half-open range from `from` to `upto`.
    Remove {
        from: String,
        upto: String,
    },
}

impl ClientOperation {
    pub(super) fn get(key: &str) -> ClientOperation {
        ClientOperation::one(key, Action::Get)
    }

    pub(super) fn one(key: &str, action: Action) -> ClientOperation {
        ClientOperation::One {
            key: key.to_owned(),
            action,
        }
    }

    pub(super) fn writes(&self) -> bool {
        match self {
            ClientOperation::One { action, .. } => *action != Action::Get,
            ClientOperation::Together(actions) => actions.values().any(|it| *it != Action::Get),
            ClientOperation::Scan { .. } | ClientOperation::BatchGet(_) => false,
            ClientOperation::BatchPut(_) | ClientOperation::Remove { .. } => true,
        }
    }

    pub(super) fn scan_all() -> ClientOperation {
        ClientOperation::Scan {
            from: String::new(),
            upto: String::new(),
            direction: Direction::Forward,
            limit: None,
        }
    }
}

/// A generator of client operations.
pub(super) trait Workload {
    /// Enables transactions across regions, which require that stores can call each other.
    fn allow_transactions(&mut self) {}

    /// Returns a client's next operation.
    fn next(&mut self, client: usize, now: Duration) -> ClientOperation;

    /// Returns the pause before a client's next operation.
    fn pause(&mut self, client: usize, now: Duration) -> Duration;

    /// Handles the results of a client's last operation.
    fn on_finished(&mut self, client: usize, operations: &[Operation], report: &mut Report);
}

/// Chooses a random generator.
pub(super) fn generate(keys: &Keys, clients: usize, random: &mut Prng) -> Box<dyn Workload> {
    match random.below(5) {
        0..3 => Box::new(mixed::Mixed::generate(keys.clone(), clients, random.fork())),
        _ => Box::new(scripted::Scripted::generate(
            keys.clone(),
            clients,
            random.fork(),
        )),
    }
}

/// All keys of a run.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    pub(super) registers: Vec<String>,
    pub(super) lists: Vec<String>,
    pub(super) counters: Vec<String>,
}

/// A key that sorts after all registers and before all lists.
const REGISTERS_END: &str = "l";

impl Keys {
    /// Generates between five and ten keys, multiplied by `times`.
    pub(super) fn generate(times: u64, random: &mut Prng) -> Keys {
        let mut some = |first: char, count: u64| -> Vec<String> {
            let count = random.between(count, count * 2) * times;
            (0..count).map(|it| format!("{first}{it:02}")).collect()
        };
        Keys {
            registers: some('k', 3),
            lists: some('l', 1),
            counters: some('m', 1),
        }
    }

    /// Returns all keys in ascending order.
    pub(super) fn all(&self) -> Vec<String> {
        let Keys {
            registers,
            lists,
            counters,
        } = self;
        let mut all = [&registers[..], lists, counters].concat();
        all.sort();
        all
    }
}

/// Returns a write that suits the key's type. `tag` must be unique within the run.
pub(super) fn write_to(key: &str, tag: String) -> ClientOperation {
    let action = match key.as_bytes().first() {
        Some(b'l') => Action::Append(tag + ";"),
        Some(b'm') => Action::Increment(1),
        _ => Action::Put(tag),
    };
    ClientOperation::one(key, action)
}

/// The value that a client last saw in each register, used as the expected value of a
/// compare-and-swap.
#[derive(Debug, Default)]
struct LastSeenValues(BTreeMap<String, Option<Value>>);

impl LastSeenValues {
    fn get(&self, key: &str) -> Option<Value> {
        self.0.get(key).cloned().flatten()
    }

    fn record(&mut self, operation: &Operation) {
        let seen = match (&operation.action, &operation.outcome) {
            (Action::Put(new), Outcome::Done)
            | (Action::CompareAndSwap { new, .. }, Outcome::Swapped { swapped: true, .. }) => {
                Some(new.clone())
            }
            (Action::Delete, Outcome::Done) => None,
            (_, Outcome::Found(found)) => found.clone(),
            (_, Outcome::Swapped { previous, .. }) => previous.clone(),
            _ => return,
        };
        self.0.insert(operation.key.clone(), seen);
    }
}

#[cfg(test)]
mod tests;
