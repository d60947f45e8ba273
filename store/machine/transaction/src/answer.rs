//! The results of commands, and the reasons for rejecting a command.

use bytes::Bytes;

use crate::Timestamp;
use crate::command::Assertion;
use crate::record::{Lock, Version};

/// The result of an executed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The command succeeded and returns no data.
    Done,
    /// The transaction is committed at this timestamp, either on the command's keys or as a whole
    /// in one phase.
    Committed(Timestamp),
    /// The keys are locked.
    Prewritten {
        /// The earliest commit timestamp that these locks allow. Zero unless they all belong to an
        /// asynchronous commit.
        min_commit: Timestamp,
    },
    /// The keys are locked pessimistically. Holds the newest value of each.
    Reserved(Vec<Option<Version>>),
    /// The transaction's TTL, in milliseconds from its start.
    Lives(u64),
    /// The transaction's status.
    Status(Status),
    /// The state of the secondary keys of an asynchronous commit.
    Secondaries(Secondaries),
}

/// The status of a transaction, according to its primary key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// The transaction is in progress.
    Open {
        /// The lock on its primary key.
        lock: Lock,
        /// Whether the transaction will commit after the caller's start, so that the caller need
        /// not wait.
        is_pushed: bool,
    },
    /// The transaction committed at this timestamp.
    Committed(Timestamp),
    /// The transaction was rolled back.
    RolledBack(RollbackReason),
}

/// The reason a transaction is reported as rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RollbackReason {
    /// The transaction had already been rolled back.
    Earlier,
    /// The transaction's TTL expired.
    Expired,
    /// The transaction's pessimistic lock expired and was removed. The transaction may still be
    /// running.
    Unlocked,
    /// The transaction had no record on the key. A rollback record was written to block a late
    /// prewrite.
    Missing,
    /// The transaction has no record on the key, and no rollback record was written.
    NoTrace,
    /// The transaction has no record and is older than the safe point. It may have committed, but
    /// its remaining locks will not be committed.
    Forgotten,
}

/// The state of the secondary keys of an asynchronous commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Secondaries {
    /// All the keys are locked.
    Locked(Vec<(Bytes, Lock)>),
    /// The transaction committed at this timestamp.
    Committed(Timestamp),
    /// A lock is missing, so the transaction is rolled back.
    RolledBack,
}

/// The reason a command was rejected. A rejected command writes nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Another transaction holds a lock on the key.
    #[error("the key is locked by transaction {}", .lock.start)]
    Locked {
        /// The locked key.
        key: Bytes,
        /// The other transaction's lock.
        lock: Box<Lock>,
    },
    /// Another transaction committed the key first, or this transaction was rolled back.
    #[error("write conflict: {}", describe_conflict(.reason, .committed))]
    Conflict {
        /// The conflicting key.
        key: Bytes,
        /// The start timestamp of the transaction that wrote the newest version.
        by: Timestamp,
        /// The key's newest commit timestamp.
        committed: Timestamp,
        /// The kind of conflict.
        reason: ConflictReason,
    },
    /// A key that must not exist has a value.
    #[error("the key exists already")]
    AlreadyExists {
        /// The existing key.
        key: Bytes,
    },
    /// The client's assertion about a key is false.
    #[error("the client wrongly asserted that the key {}", describe_assertion(.assertion))]
    AssertionFailed {
        /// The key that the assertion is about.
        key: Bytes,
        /// The failed assertion.
        assertion: Assertion,
        /// The start timestamp of the newest version; zero if there is none.
        start: Timestamp,
        /// The commit timestamp of the newest version; zero if there is none.
        commit: Timestamp,
    },
    /// The commit timestamp is too early. The client must obtain a new one.
    #[error("the transaction commits at {min_commit} or later, not at {commit}")]
    CommitTooEarly {
        /// The key that could not be committed.
        key: Bytes,
        /// The rejected commit timestamp.
        commit: Timestamp,
        /// The earliest acceptable commit timestamp.
        min_commit: Timestamp,
    },
    /// A key to be committed is not locked by the transaction.
    #[error("TxnLockNotFound: the transaction has no lock on the key")]
    LockNotFound {
        /// The key without a lock.
        key: Bytes,
    },
    /// The primary key has no record of the transaction.
    #[error("there is no trace of the transaction on its primary key")]
    NotFound {
        /// The key that was given as the primary.
        primary: Bytes,
    },
    /// The key is not the primary of the transaction.
    #[error("the transaction has a different primary key")]
    PrimaryMismatch {
        /// The key that was given as the primary.
        key: Bytes,
        /// The key's lock, which names the actual primary.
        lock: Box<Lock>,
    },
    /// A pessimistic lock that the client relies on was lost, and the key may have changed.
    #[error("PessimisticLockNotFound: the pessimistic lock on the key was lost")]
    ReservationLost {
        /// The key whose lock was lost.
        key: Bytes,
    },
    /// The transaction cannot take a pessimistic lock, because it has finished or has already
    /// prewritten the key.
    #[error("PessimisticLockRolledBack: the transaction can lock no more keys")]
    CannotReserve {
        /// The key that could not be locked.
        key: Bytes,
    },
    /// The transaction cannot be rolled back, because it committed at this timestamp.
    #[error("the transaction was already committed at {0}")]
    AlreadyCommitted(Timestamp),
    /// The transaction began before the safe point.
    #[error("the transaction is older than the garbage collection safe point")]
    TooOld,
    /// The transaction's outcome is unknown, because its records may have been garbage-collected.
    #[error("the transaction is too old to know whether it was committed")]
    Forgotten,
    /// The start or commit timestamp is invalid.
    #[error("no transaction can begin at {start} and commit at {commit}")]
    Timestamps {
        /// The start timestamp.
        start: Timestamp,
        /// The commit timestamp; [`Timestamp::MAX`] if none was given.
        commit: Timestamp,
    },
}

/// The kind of a write conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConflictReason {
    /// An optimistic transaction has not seen the newest commit.
    Optimistic,
    /// A pessimistic transaction deferred this key's conflict check until commit, and the check
    /// failed.
    Lazy,
    /// A pessimistic transaction must read the key again before it locks it.
    Pessimistic,
    /// The transaction itself was rolled back.
    SelfRolledBack,
}

fn describe_assertion(assertion: &Assertion) -> &'static str {
    match assertion {
        Assertion::Exists => "exists",
        Assertion::NotExists => "does not exist",
    }
}

fn describe_conflict(reason: &ConflictReason, committed: &Timestamp) -> String {
    match reason {
        ConflictReason::SelfRolledBack => "the transaction was rolled back".to_owned(),
        _ => format!("another transaction has committed the key at {committed}"),
    }
}
