//! The answers to commands, and the reasons why a command is refused.

use bytes::Bytes;

use crate::Timestamp;
use crate::command::Assertion;
use crate::record::{Lock, Version};

/// What became of a command that was carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// There is nothing more to say.
    Done,
    /// The transaction is committed at this time: the keys of the command are, or it was one phase.
    Committed(Timestamp),
    /// The keys are locked.
    Prewritten {
        /// The transaction commits no earlier, as far as its locks here are concerned; zero unless all of
        /// them are of an asynchronous commit.
        min_commit: Timestamp,
    },
    /// The keys are reserved; the newest value of each.
    Reserved(Vec<Option<Version>>),
    /// The transaction lives for so many milliseconds from its start.
    Lives(u64),
    /// What became of the transaction.
    Status(Status),
    /// The locks of an asynchronous commit.
    Secondaries(Secondaries),
}

/// What became of a transaction, by its primary key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// It is open.
    Open {
        /// The lock on its primary key.
        lock: Lock,
        /// Whether it will commit later than the asker began, so that the asker need not wait.
        is_pushed: bool,
    },
    /// It was committed.
    Committed(Timestamp),
    /// It is over and changed nothing.
    RolledBack(RolledBack),
}

/// How a transaction came to be rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolledBack {
    /// It had been before.
    Earlier,
    /// Its life was over.
    Expired,
    /// The life of its pessimistic lock was over. The lock is gone, but the transaction may live on.
    Unlocked,
    /// There was no trace of it, and it can't come any more.
    Missing,
    /// There is no trace of it, and none was left.
    NoTrace,
    /// There is no trace of it because it is older than the safe point. It may have been committed; what
    /// is left of it will not be.
    Forgotten,
}

/// What the secondary keys of an asynchronous commit say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Secondaries {
    /// All of them are locked.
    Locked(Vec<(Bytes, Lock)>),
    /// The transaction was committed.
    Committed(Timestamp),
    /// One is missing: the transaction is rolled back.
    RolledBack,
}

/// Why a command was refused. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Another transaction has the key.
    #[error("the key is locked by transaction {}", .lock.start)]
    Locked {
        /// The key.
        key: Bytes,
        /// The lock.
        lock: Box<Lock>,
    },
    /// Somebody else was faster, or the transaction itself is over.
    #[error("write conflict: {}", conflict(.reason, .committed))]
    Conflict {
        /// The key.
        key: Bytes,
        /// The transaction that wrote the newest version.
        by: Timestamp,
        /// The newest commit.
        committed: Timestamp,
        /// What for the newest commit is compared.
        reason: Reason,
    },
    /// A key that must have no value has one.
    #[error("the key exists already")]
    AlreadyExists {
        /// The key.
        key: Bytes,
    },
    /// What the client believed is wrong.
    #[error("the client believes that the key {}, which is wrong", believed(.assertion))]
    AssertionFailed {
        /// The key.
        key: Bytes,
        /// What it believed.
        assertion: Assertion,
        /// The transaction that wrote the newest version; zero if there is none.
        start: Timestamp,
        /// When that was committed.
        commit: Timestamp,
    },
    /// The commit timestamp is too early; the client has to draw another.
    #[error("the transaction commits at {min_commit} or later, not at {commit}")]
    CommitTooEarly {
        /// The key.
        key: Bytes,
        /// The timestamp that was tried.
        commit: Timestamp,
        /// The earliest that would do.
        min_commit: Timestamp,
    },
    /// A key to be committed is not locked by the transaction.
    #[error("TxnLockNotFound: the transaction has no lock on the key")]
    LockNotFound {
        /// The key.
        key: Bytes,
    },
    /// There is no trace of a transaction.
    #[error("there is no trace of the transaction on its primary key")]
    NotFound {
        /// The key that should be its primary.
        primary: Bytes,
    },
    /// The key is not the primary of the transaction.
    #[error("the primary key of the transaction is another one")]
    PrimaryMismatch {
        /// The key.
        key: Bytes,
        /// Its lock, which names the primary.
        lock: Box<Lock>,
    },
    /// A pessimistic lock that a client relies on is lost, and the key may have changed.
    #[error("PessimisticLockNotFound: the pessimistic lock on the key was lost")]
    ReservationLost {
        /// The key.
        key: Bytes,
    },
    /// The transaction is over, or has gone further.
    #[error("PessimisticLockRolledBack: the transaction can lock no more keys")]
    CannotReserve {
        /// The key.
        key: Bytes,
    },
    /// The transaction cannot be rolled back.
    #[error("the transaction was already committed at {0}")]
    AlreadyCommitted(Timestamp),
    /// The transaction began before the safe point.
    #[error("the transaction is older than the garbage collection safe point")]
    TooOld,
    /// Nobody knows any more whether it was committed.
    #[error("the transaction is too old to know whether it was committed")]
    Forgotten,
    /// A start or commit timestamp that none can be.
    #[error("no transaction can begin at {start} and commit at {commit}")]
    Timestamps {
        /// The start.
        start: Timestamp,
        /// The commit; [`Timestamp::MAX`] if none was given.
        commit: Timestamp,
    },
}

/// What a conflict is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// An optimistic transaction has not seen the newest commit.
    Optimistic,
    /// A pessimistic transaction checks this key only when it commits.
    Lazy,
    /// A pessimistic transaction has to look at the key again before it locks it.
    Pessimistic,
    /// The transaction itself was rolled back.
    SelfRolledBack,
}

fn believed(assertion: &Assertion) -> &'static str {
    match assertion {
        Assertion::Exists => "exists",
        Assertion::NotExists => "does not exist",
    }
}

fn conflict(reason: &Reason, committed: &Timestamp) -> String {
    match reason {
        Reason::SelfRolledBack => "the transaction was rolled back".to_owned(),
        _ => format!("another transaction has committed the key at {committed}"),
    }
}
