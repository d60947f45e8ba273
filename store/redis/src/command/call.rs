//! The requests that commands make to the stores.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::PutOptions;
use tinykv_command::steps::{Step, StepList};
use tinykv_types::lcs::Wanted;

use super::legacy::{Form, Queue};
use super::{ChannelQuery, Job, Watched};
use crate::keyspace::Keyspace;
use crate::library::ScriptCall;
use crate::notifications::ConfigCall;

/// A request to the stores. Its keys are raw keys, and all lengths are already validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// Reads a value.
    Get(Bytes),
    /// Reads several values, in the given order.
    GetMany(Vec<Bytes>),
    /// Reads the length of a value.
    Length(Bytes),
    /// Reads the type of a value.
    Kind(Bytes),
    /// Counts the keys that exist. A key listed twice counts twice.
    Exists(Vec<Bytes>),
    /// Stores a value.
    Set {
        key: Bytes,
        value: Bytes,
        /// The write condition and the time to live.
        options: PutOptions,
        /// Whether the reply is 1 or 0, rather than `OK` or null.
        counted: bool,
    },
    /// Stores several values.
    SetMany(Vec<(Bytes, Bytes)>),
    /// Reads a key's remaining time to live.
    TimeLeft {
        key: Bytes,
        /// The unit of the reply.
        unit: Unit,
    },
    /// Reads a page of keys and returns the next cursor.
    Scan(Page),
    /// Counts all keys.
    Count(Keyspace),
    /// Appends the keyspace section of `INFO` to this text.
    CountBehind(String),
    /// Lists all keys that match a pattern.
    Keys(Keyspace, Bytes),
    /// Picks a random key.
    RandomKey(Keyspace),
    /// Removes all keys.
    Flush(Keyspace),
    /// Reads a byte range of a value. Negative offsets count from the end.
    Part {
        key: Bytes,
        /// The offset of the first byte.
        start: i64,
        /// The offset of the last byte, inclusive.
        end: i64,
    },
    /// Reports a property of a value as Redis would, for `OBJECT` and `MEMORY USAGE`.
    About {
        key: Bytes,
        /// The property to report.
        about: About,
    },
    /// Manages the stored scripts.
    Script(ScriptCall),
    /// Reads or changes the setting of keyspace notifications.
    Config(ConfigCall),
    /// Asks all stores about their subscriptions.
    Channels(ChannelQuery),
    /// Executes a job.
    Job(Arc<Job>),

    // Only `legacy` plans the remaining calls.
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
        wanted: Wanted,
    },
    /// Executes steps atomically.
    Transact {
        transaction: StepList,
        /// The form of the reply.
        form: Form,
    },
    /// Records the current values of keys, for `WATCH`.
    Watch {
        keys: Vec<Bytes>,
        /// The shared set in which the values are recorded.
        watched: Watched,
    },
    /// Executes the queued commands.
    Execute {
        queue: Queue,
        /// The watched keys, which must be unchanged for the commands to run.
        watched: Option<Watched>,
    },
}

/// A request for one page of a `SCAN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page {
    /// The cursor from the previous reply, or 0 to start a scan.
    pub(crate) cursor: u64,
    /// The pattern that keys must match.
    pub(crate) pattern: Option<Bytes>,
    /// Number of keys to examine.
    pub(crate) count: u64,
    /// The type that keys must have, in lowercase.
    pub(crate) kind: Option<Bytes>,
    pub(crate) keyspace: Keyspace,
}

/// A property of a value that `OBJECT` or `MEMORY` reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum About {
    /// The name of the value's encoding.
    Encoding,
    /// The reference count.
    References,
    /// Seconds since the last access.
    IdleTime,
    /// The access frequency.
    Frequency,
    /// Memory usage in bytes.
    Memory,
}

/// The unit of a time in a command or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Seconds,
    Milliseconds,
}

/// The keys that a call accesses, used to order the calls of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reads these keys.
    Read(Vec<Bytes>),
    /// Writes these keys.
    Write(Vec<Bytes>),
    /// May access any key.
    Everything,
}

impl Access {
    /// Returns whether the reply may be as large as the stored data.
    pub(crate) fn reads(&self) -> bool {
        !matches!(self, Access::Write(_))
    }
}

impl Call {
    /// Creates a transaction with a single step.
    pub(crate) fn one(step: Step, form: Form) -> Call {
        let transaction = StepList::one(step);
        Call::Transact { transaction, form }
    }

    /// Returns the keys of a call that only looks up values or expiries, and `None` for any other.
    pub(crate) fn point_reads(&self) -> Option<&[Bytes]> {
        match self {
            Call::Get(key)
            | Call::Length(key)
            | Call::Kind(key)
            | Call::Part { key, .. }
            | Call::About { key, .. }
            | Call::TimeLeft { key, .. } => Some(std::slice::from_ref(key)),
            Call::GetMany(keys) | Call::Exists(keys) => Some(keys),
            _ => None,
        }
    }

    /// Returns the keys that the call accesses.
    pub(crate) fn access(&self) -> Access {
        match self {
            Call::Get(key)
            | Call::Length(key)
            | Call::Kind(key)
            | Call::Part { key, .. }
            | Call::About { key, .. }
            | Call::TimeLeft { key, .. } => Access::Read(vec![key.clone()]),
            Call::CommonSubsequence { keys, .. } => Access::Read(keys.to_vec()),
            Call::Transact { transaction, .. } => {
                let keys = transaction.keys().cloned().collect();
                match transaction.only_reads() {
                    true => Access::Read(keys),
                    false => Access::Write(keys),
                }
            }
            Call::GetMany(keys) | Call::Exists(keys) => Access::Read(keys.clone()),
            Call::Set { key, .. }
            | Call::Increment { key, .. }
            | Call::Append { key, .. }
            | Call::Expire { key, .. }
            | Call::Persist(key) => Access::Write(vec![key.clone()]),
            Call::SetMany(pairs) => {
                Access::Write(pairs.iter().map(|(key, _)| key.clone()).collect())
            }
            Call::Remove(keys) => Access::Write(keys.clone()),
            Call::Scan(_)
            | Call::Count(_)
            | Call::CountBehind(_)
            | Call::Keys(..)
            | Call::Script(_)
            | Call::Config(_)
            | Call::Channels(_)
            | Call::Job(_)
            | Call::RandomKey(_)
            | Call::Flush(_)
            | Call::Watch { .. }
            | Call::Execute {
                watched: Some(_), ..
            } => Access::Everything,
            Call::Execute { queue, .. } => Access::Write(queue.keys().cloned().collect()),
        }
    }
}
