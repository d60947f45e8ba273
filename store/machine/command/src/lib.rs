//! The commands that a store writes to a region's Raft log, and the replies to them.
//!
//! A command is encoded once, by the service that received the request, and shared as [`Bytes`]
//! from the log entry to the memtable. It holds keys as *engine keys* and values in their *stored
//! form*, so applying a plain put copies nothing. Everything that depends on stored data
//! (compare-and-swap) or on time (expiry) is decided at apply time, from the state that all
//! replicas share, never at proposal time. The exception is [`effects`], which are
//! computed earlier, and checked at apply time.
//!
//! The encoding includes a format version. Operation numbers are never reused. A new operation may
//! be proposed only once the cluster version allows it, because a store must stop when it
//! encounters an unknown operation.

pub mod archive;
pub mod decimal;
pub mod draft;
pub mod effects;
pub mod journal;
pub mod limits;
pub mod paged;
pub mod stamp;
pub mod steps;
pub mod value;

mod codec;
pub mod locking;
mod shorthand;

use bytes::{Bytes, BytesMut};
use tinykv_transaction::Timestamp;
use tinykv_transaction::answer::{Answer, Refusal};

use crate::value::{CollectionKind, PlacementTime, ValueError};
use archive::ArchiveCommand;
use draft::DraftChange;
use effects::{Effects, Garbage, Verdict};
use journal::JournalCommand;
use locking::{Blocker, Locking};
use steps::{StepList, StepsOutcome};

pub use tinykv_transaction::Command as Percolator;

pub use codec::CommandError;
pub use shorthand::{Condition, NewExpiry, Shorthand};

/// One command of a region's state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// Placement time as known to the proposer, or zero if unknown. Applying the command advances
    /// the region's replicated time to this value; that time never decreases.
    pub now: PlacementTime,
    /// The operation to execute.
    pub operation: Operation,
}

/// The operation of a command. All keys belong to one region and are engine keys unless stated
/// otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Only advances the region's time. A reader proposes this when it finds a value that has
    /// expired by its own time but not yet by the region's.
    AdvanceTime,
    /// Stores one value.
    Put(Write),
    /// Removes one key, if it exists.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Stores several values atomically. If a key appears twice, the later write wins.
    BatchPut(Vec<Write>),
    /// Removes several keys atomically.
    BatchDelete {
        /// The keys to remove. Missing keys are ignored.
        keys: Vec<Bytes>,
    },
    /// Removes every key from `start` up to but not including `end`.
    DeleteRange {
        /// Start of the range, inclusive.
        start: Bytes,
        /// End of the range, exclusive. Must be greater than `start`.
        end: Bytes,
    },
    /// Replaces a key's value if it equals the expected value.
    CompareAndSwap {
        /// The key.
        key: Bytes,
        /// The expected payload, or `None` if the key is expected to have no value.
        expected: Option<Bytes>,
        /// The change to make if the comparison succeeds.
        swap: Swap,
    },
    /// Executes steps that have a short encoding of their own.
    Shorthand(Shorthand),
    /// Executes several steps atomically.
    Steps(StepList),
    /// Executes one command of an MVCC transaction. Its keys are user keys.
    Percolator(Percolator),
    /// Executes one command of a raw transaction.
    Locking(Locking),
    /// Raises the region's safe point. Data that no reader at or after the safe point needs may
    /// then be removed.
    RaiseSafePoint(Timestamp),
    /// Removes all transactional keys in a range, with their history and their locks. The bounds
    /// are user keys; an empty bound means unbounded. Keys beyond the region's end are not
    /// affected.
    Destroy {
        /// Start of the range, inclusive.
        start: Bytes,
        /// End of the range, exclusive.
        end: Bytes,
    },
    /// Removes long values that are obsolete at the region's safe point, together with the records
    /// that mark them as obsolete. The keys are those of the records.
    DropBodies(Vec<Bytes>),
    /// Ingests prebuilt engine tables atomically and replies with [`Reply::Stored`]. Ingests
    /// nothing if the region is watched, if raw keys may be locked, or if a transactional key has a
    /// lock or a version.
    Ingest(Vec<Bytes>),
    /// Like `Ingest`, but also ingests nothing if one of the raw keys has a value.
    IngestNew(Vec<Bytes>),
    /// Writes the effects of Redis commands if their checks hold. Its keys are user keys.
    Effects(Box<Effects>),
    /// Removes the pages of collections that no longer exist. Its keys are user keys.
    DropPages(Vec<Garbage>),
    /// Starts, trims or ends the journals of a watched region.
    Journal(Box<JournalCommand>),
    /// Writes pages of a collection that is being built, and finally its head.
    Draft(Box<DraftChange>),
    /// Maintains the journal of an archive, or replays an archive.
    Archive(Box<ArchiveCommand>),
}

impl Operation {
    /// Encodes the operation as a command without a time, for sending to another store.
    pub fn encode(self) -> Bytes {
        let command = Command {
            now: PlacementTime(0),
            operation: self,
        };
        let mut encoded = BytesMut::with_capacity(command.encoded_len());
        command.encode_into(&mut encoded);
        encoded.freeze()
    }

    /// Returns the engine keys of raw values that the operation names.
    pub fn raw_keys(&self) -> Vec<&Bytes> {
        match self {
            Operation::Put(Write { key, .. })
            | Operation::Delete { key }
            | Operation::CompareAndSwap { key, .. } => vec![key],
            Operation::BatchPut(writes) => writes.iter().map(|write| &write.key).collect(),
            Operation::BatchDelete { keys } => keys.iter().collect(),
            Operation::Shorthand(update) => update.keys().iter().collect(),
            Operation::Steps(list) => list.keys().collect(),
            Operation::Draft(change) => change.publication.iter().map(|_| &change.key).collect(),
            Operation::AdvanceTime
            | Operation::DeleteRange { .. }
            | Operation::Percolator(_)
            | Operation::Locking(_)
            | Operation::RaiseSafePoint(_)
            | Operation::Destroy { .. }
            | Operation::Ingest(_)
            | Operation::IngestNew(_)
            | Operation::Effects(_)
            | Operation::DropPages(_)
            | Operation::Journal(_)
            | Operation::Archive(_)
            | Operation::DropBodies(_) => Vec::new(),
        }
    }

    /// Returns whether the operation is a no-op: an empty batch or an empty range.
    pub fn is_nothing(&self) -> bool {
        match self {
            Operation::BatchPut(writes) => writes.is_empty(),
            Operation::BatchDelete { keys } => keys.is_empty(),
            Operation::Shorthand(update) => update.keys().is_empty(),
            Operation::DeleteRange { start, end } => start == end,
            _ => false,
        }
    }
}

/// One value to be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The engine key.
    pub key: Bytes,
    /// The stored form without expiry (see [`crate::value::StoredValue`]): a flags byte, then the
    /// payload. These bytes reach the memtable unchanged when `ttl_ms` is 0.
    pub stored: Bytes,
    /// Time to live in milliseconds, measured in the region's time from when the command is
    /// applied. Zero means no expiry.
    pub ttl_ms: u64,
}

/// The change that a successful compare-and-swap makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Swap {
    /// Stores a new value.
    Put {
        /// The stored form without expiry, as in [`Write`].
        stored: Bytes,
        /// Time to live in milliseconds, as in [`Write`].
        ttl_ms: u64,
    },
    /// Removes the key.
    Delete,
}

/// The reason an update cannot be applied to the stored value. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// The value is not a signed 64-bit integer in canonical form: an optional minus sign, then
    /// digits without leading zeros.
    #[error("the value is not a signed 64-bit integer")]
    NotAnInteger,
    /// The sum would overflow a signed 64-bit integer.
    #[error("the sum would overflow a signed 64-bit integer")]
    Overflow,
    /// The resulting value would exceed the maximum value size.
    #[error("the value would have {0} bytes, {max} are allowed", max = tinykv_keys::VALUE_BYTES_MAX)]
    TooLong(usize),
}

/// The result of applying a command, returned to its proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The command succeeded and has no result.
    Done,
    /// The outcome of a compare-and-swap.
    Swapped {
        /// Whether the value matched the expected one and was replaced.
        succeeded: bool,
        /// The payload before the operation, or `None` if the key had no value.
        previous: Option<Bytes>,
    },
    /// The number after an increment.
    Sum(i64),
    /// The length of the value in bytes after an append.
    Length(u64),
    /// The increment or append cannot be applied to the stored value.
    Conflict(Conflict),
    /// The outcome of a conditional put or an ingest: whether the condition held and the data was stored.
    Stored(bool),
    /// The number of keys that existed and were removed.
    Removed(u64),
    /// The outcome of changing a key's expiry.
    Expiry(Expiry),
    /// The outcome of steps.
    Steps(StepsOutcome),
    /// The outcome of a Percolator command, or the reasons it was rejected without effect.
    Percolated(Result<Answer, Vec<Refusal>>),
    /// The outcome of a locking command on raw keys.
    Locking(locking::Answer),
    /// The outcome of effects.
    Effects(Verdict),
    /// The command needs a string, and the key holds a collection. Nothing was changed.
    WrongType(CollectionKind),
    /// A key is locked; nothing was changed. The operation can be proposed again when the lock is gone.
    Blocked(Box<(Blocker, Operation)>),
    /// The part of the range inside the region was destroyed. Holds the key at which the range
    /// continues, or is empty if the range is complete.
    Destroyed(Bytes),
    /// A stored value that the command needs cannot be decoded. Nothing was changed.
    Unreadable(ValueError),
    /// The region is [closed](archive::Mode::is_closed) to clients. Nothing was changed.
    Closed,
}

/// The outcome of changing a key's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The key has no value.
    NotFound,
    /// The expiry was set or removed as requested.
    Changed {
        /// Whether the value previously had an expiry.
        had_expiry: bool,
    },
}

#[cfg(test)]
mod tests;
