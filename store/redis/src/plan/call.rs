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

    /// Returns whether a call that is no job only reads, and takes a time that grows with its keys or with the
    /// stored ones.
    pub(crate) fn is_long_read(&self) -> bool {
        match self {
            Call::GetMany(keys) | Call::Exists(keys) => keys.len() > 1,
            Call::Keys(..) | Call::Count(_) | Call::Script(ScriptCall::Exists(_)) => true,
            _ => false,
        }
    }
}
