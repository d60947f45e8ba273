//! The requests that only clusters below version 6 make.

use std::time::Duration;

use bytes::Bytes;
use tinykv_command::steps::{Step, StepList};
use tinykv_types::lcs::LcsOptions;

use super::{Action, Call, Queue, ReplyFormat};
use crate::plan::{Access, WatchedKeys};

/// A raw call or a list of steps, where later cluster versions use a unit.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LegacyCall {
    /// Removes keys and counts those that existed.
    Remove(Vec<Bytes>),
    /// Adds to an integer value.
    Increment {
        key: Bytes,
        /// The amount to add.
        delta: i64,
    },
    /// Appends to a value.
    Append {
        key: Bytes,
        /// The bytes to append.
        value: Bytes,
    },
    /// Sets a key's time to live.
    Expire {
        key: Bytes,
        /// The time to live, measured from now.
        ttl: Duration,
    },
    /// Removes a key's expiry.
    Persist(Bytes),
    /// Computes the longest common subsequence of two values.
    CommonSubsequence {
        keys: [Bytes; 2],
        /// The parts of the result to return.
        wanted: LcsOptions,
    },
    /// Executes steps atomically.
    Transact {
        transaction: StepList,
        /// The form of the reply.
        form: ReplyFormat,
    },
    /// Records the current values of keys, for `WATCH`.
    Watch {
        keys: Vec<Bytes>,
        /// The shared set in which the values are recorded.
        watched: WatchedKeys,
    },
    /// Executes the queued commands.
    Execute {
        queue: Queue,
        /// The watched keys, which must be unchanged for the commands to run.
        watched: Option<WatchedKeys>,
    },
}

impl LegacyCall {
    /// Creates a transaction with a single step.
    pub(crate) fn single_step(step: Step, form: ReplyFormat) -> LegacyCall {
        let transaction = StepList::one(step);
        LegacyCall::Transact { transaction, form }
    }

    /// Returns the keys that the call accesses.
    pub(crate) fn access(&self) -> Access {
        match self {
            LegacyCall::CommonSubsequence { keys, .. } => Access::Read(keys.to_vec()),
            LegacyCall::Transact { transaction, .. } => {
                let keys = transaction.keys().cloned().collect();
                if transaction.only_reads() {
                    Access::Read(keys)
                } else {
                    Access::Write(keys)
                }
            }
            LegacyCall::Increment { key, .. }
            | LegacyCall::Append { key, .. }
            | LegacyCall::Expire { key, .. }
            | LegacyCall::Persist(key) => Access::Write(vec![key.clone()]),
            LegacyCall::Remove(keys) => Access::Write(keys.clone()),
            LegacyCall::Watch { .. }
            | LegacyCall::Execute {
                watched: Some(_), ..
            } => Access::Everything,
            LegacyCall::Execute { queue, .. } => Access::Write(queue.keys().cloned().collect()),
        }
    }

    /// Returns the keys that need a grant to read, and those that need a grant to write.
    pub(crate) fn granted_keys(&self) -> [Vec<Bytes>; 2] {
        match self {
            LegacyCall::CommonSubsequence { keys, .. } => [keys.to_vec(), Vec::new()],
            LegacyCall::Watch { keys, .. } => [keys.clone(), Vec::new()],
            LegacyCall::Increment { key, .. }
            | LegacyCall::Append { key, .. }
            | LegacyCall::Expire { key, .. }
            | LegacyCall::Persist(key) => [Vec::new(), vec![key.clone()]],
            LegacyCall::Remove(keys) => [Vec::new(), keys.clone()],
            LegacyCall::Transact { transaction, .. } => {
                let written = transaction.steps.iter().flat_map(Step::written_keys);
                [
                    transaction.keys().cloned().collect(),
                    written.cloned().collect(),
                ]
            }
            LegacyCall::Execute { queue, watched } => {
                let mut read = Vec::new();
                if let Some(watched) = watched {
                    read.extend(watched.0.lock().expected.iter().map(|it| it.key.clone()));
                }
                read.extend(queue.keys().cloned());
                let written = queue.steps().flat_map(Step::written_keys);
                [read, written.cloned().collect()]
            }
        }
    }
}

impl From<LegacyCall> for Action {
    fn from(call: LegacyCall) -> Action {
        Action::Call(Call::Legacy(call))
    }
}
