//! The requests that commands make to the stores.

use std::sync::Arc;

use bytes::Bytes;

use super::{ChannelQuery, Job};
use crate::clients::Query;
use crate::cluster::keyspace::Keyspace;
use crate::cluster::scripts::ScriptCall;
use crate::discovery;
use crate::notifications::ConfigCall;

/// A request to the stores. Its keys are raw keys, and all lengths are already validated.
#[derive(Clone, Debug, PartialEq)]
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
    Set { key: Bytes, value: Bytes },
    /// Stores several values.
    SetMany(Vec<(Bytes, Bytes)>),
    /// Reads a key's remaining time to live.
    TimeLeft {
        key: Bytes,
        /// The unit of the reply.
        unit: TimeUnit,
    },
    /// Reads a page of keys and returns the next cursor.
    Scan(Page),
    /// Counts all keys.
    Count(Keyspace),
    /// Appends the keyspace section of `INFO` to this text.
    InfoKeyspace(String),
    /// Lists all keys that match a pattern.
    Keys(Keyspace, Bytes),
    /// Picks a random key.
    RandomKey(Keyspace),
    /// Removes all keys.
    Flush(Keyspace),
    /// Reads a byte range of a value. Negative offsets count from the end.
    GetRange {
        key: Bytes,
        /// The offset of the first byte.
        start: i64,
        /// The offset of the last byte, inclusive.
        end: i64,
    },
    /// Reports the encoding that Redis would use for a value.
    Encoding(Bytes),
    /// Executes the words of a `FUNCTION` command.
    Function(Vec<Bytes>),
    /// Asks which stores serve clients.
    Discover(discovery::Query),
    /// Manages the stored scripts.
    Script(ScriptCall),
    /// Reads or changes the setting of keyspace notifications.
    Config(ConfigCall),
    /// Asks all stores about their subscriptions.
    Channels(ChannelQuery),
    /// Asks all stores about their connections.
    Clients(Query),
    /// Waits until the changes of tracked keys are reported.
    Track,
    /// Executes a job.
    Job(Arc<Job>),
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

/// The unit of a time in a command or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeUnit {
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
    pub(crate) fn may_reply_with_data(&self) -> bool {
        !matches!(self, Access::Write(_))
    }
}

impl Call {
    /// Returns the keys of a call that only looks up values or expiries, and `None` for any other.
    pub(crate) fn point_reads(&self) -> Option<&[Bytes]> {
        match self {
            Call::Get(key)
            | Call::Length(key)
            | Call::Kind(key)
            | Call::GetRange { key, .. }
            | Call::Encoding(key)
            | Call::TimeLeft { key, .. } => Some(std::slice::from_ref(key)),
            Call::GetMany(keys) | Call::Exists(keys) => Some(keys),
            _ => None,
        }
    }

    /// Returns whether the call only reads, and makes a number of requests that grows with its keys or
    /// with the stored ones.
    pub(crate) fn is_long_read(&self) -> bool {
        match self {
            Call::GetMany(keys) | Call::Exists(keys) => keys.len() > 1,
            Call::Keys(..) | Call::Count(_) | Call::Script(ScriptCall::Exists(_)) => true,
            _ => false,
        }
    }

    pub(super) fn has_several_keys(&self) -> bool {
        matches!(self.access(), Access::Read(keys) | Access::Write(keys) if keys.len() > 1)
    }

    /// Returns the keys that the call accesses.
    pub(crate) fn access(&self) -> Access {
        match self {
            Call::Get(key)
            | Call::Length(key)
            | Call::Kind(key)
            | Call::GetRange { key, .. }
            | Call::Encoding(key)
            | Call::TimeLeft { key, .. } => Access::Read(vec![key.clone()]),
            Call::GetMany(keys) | Call::Exists(keys) => Access::Read(keys.clone()),
            Call::Set { key, .. } => Access::Write(vec![key.clone()]),
            Call::SetMany(pairs) => {
                Access::Write(pairs.iter().map(|(key, _)| key.clone()).collect())
            }
            Call::Scan(_)
            | Call::Count(_)
            | Call::Discover(_)
            | Call::InfoKeyspace(_)
            | Call::Keys(..)
            | Call::Function(_)
            | Call::Script(_)
            | Call::Config(_)
            | Call::Channels(_)
            | Call::Clients(_)
            | Call::Track
            | Call::Job(_)
            | Call::RandomKey(_)
            | Call::Flush(_) => Access::Everything,
        }
    }
}
