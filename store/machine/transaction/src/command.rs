//! Transactional commands, as they are stored in a region's log.

use bytes::Bytes;

use crate::Timestamp;

/// A command on keys of one region. The keys are user keys, not engine keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Locks a transaction's keys and stores their new values. This is the first phase of a commit,
    /// or all of a one-phase commit.
    Prewrite(Prewrite),
    /// Commits the prewritten keys, which makes their new values visible.
    Commit {
        /// The transaction's start timestamp.
        start: Timestamp,
        /// The commit timestamp.
        commit: Timestamp,
        /// The keys to commit.
        keys: Vec<Bytes>,
    },
    /// Removes a transaction's locks, and blocks prewrites that arrive later.
    RollBack {
        /// The transaction's start timestamp.
        start: Timestamp,
        /// The keys to roll back.
        keys: Vec<Bytes>,
    },
    /// Acquires pessimistic locks.
    LockKeys(LockKeys),
    /// Releases pessimistic locks without ending the transaction.
    UnlockKeys {
        /// The transaction's start timestamp.
        start: Timestamp,
        /// Locks with a later `for_update` timestamp than this are kept.
        for_update: Timestamp,
        /// The keys to unlock.
        keys: Vec<Bytes>,
    },
    /// Extends a transaction's TTL.
    Heartbeat {
        /// The transaction's start timestamp.
        start: Timestamp,
        /// The transaction's primary key.
        primary: Bytes,
        /// The requested TTL, in milliseconds from the transaction's start.
        ttl_ms: u64,
    },
    /// Returns a transaction's status, and rolls it back if it has expired.
    CheckStatus(CheckStatus),
    /// Returns the secondary locks of an asynchronous commit. A missing lock rolls the transaction
    /// back.
    CheckSecondaries {
        /// The transaction's start timestamp.
        start: Timestamp,
        /// The secondary keys to check.
        keys: Vec<Bytes>,
    },
    /// Commits or rolls back a transaction's locks, as decided at its primary key.
    Resolve {
        /// The transaction's start timestamp.
        start: Timestamp,
        /// The commit timestamp, or `None` if the transaction was rolled back.
        commit: Option<Timestamp>,
        /// The keys whose locks are resolved.
        keys: Vec<Bytes>,
    },
}

/// The first phase of a commit, or all of a one-phase commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Prewrite {
    /// The transaction's start timestamp.
    pub start: Timestamp,
    /// The primary key, whose state decides the transaction's outcome.
    pub primary: Bytes,
    /// The TTL of the locks, in milliseconds from the transaction's start.
    pub ttl_ms: u64,
    /// The number of keys in the transaction.
    pub size: u64,
    /// The timestamp at which a pessimistic transaction read its keys; zero for an optimistic one.
    pub for_update: Timestamp,
    /// The earliest allowed commit timestamp; zero if the client gives none.
    pub min_commit: Timestamp,
    /// The latest commit timestamp that may be chosen for the client; zero means no limit. Beyond
    /// it, the client must obtain its own.
    pub max_commit: Timestamp,
    /// The commit timestamp that the leader chose for a one-phase or asynchronous commit; zero if
    /// the client commits in two phases.
    pub chosen: Timestamp,
    /// Whether this is the whole transaction and should be committed immediately if possible.
    pub is_one_phase: bool,
    /// Whether the transaction counts as committed as soon as all its locks are written.
    pub is_async: bool,
    /// The secondary keys of an asynchronous commit.
    pub secondaries: Vec<Bytes>,
    /// The operations on the keys.
    pub mutations: Vec<Mutation>,
}

/// A transaction's operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutation {
    /// The user key.
    pub key: Bytes,
    /// The operation to perform.
    pub action: Action,
    /// The conflict check to perform first.
    pub check: Check,
    /// The client's assertion about whether the key exists.
    pub assertion: Option<Assertion>,
}

/// The operation that a mutation performs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Stores a value.
    Put(Bytes),
    /// Stores a value; the key must not exist.
    Insert(Bytes),
    /// Removes the value.
    Delete,
    /// Only locks the key.
    Lock,
    /// Only locks the key; the key must not exist.
    CheckNotExists,
}

/// The check that keeps a mutation from overwriting a commit that its transaction has not seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// No other transaction may have committed the key since this one started.
    Conflicts,
    /// The transaction already holds a pessimistic lock on the key. If that lock was lost, no other
    /// transaction may have committed the key since this one started.
    Locked,
    /// No conflict check, for a blind write of a pessimistic transaction.
    Nothing,
}

/// A client's assertion about whether a key exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assertion {
    /// The key has a value.
    Exists,
    /// The key has no value.
    NotExists,
}

/// A request to acquire pessimistic locks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockKeys {
    /// The transaction's start timestamp.
    pub start: Timestamp,
    /// The primary key, whose state decides the transaction's outcome.
    pub primary: Bytes,
    /// The TTL of the locks, in milliseconds from the transaction's start.
    pub ttl_ms: u64,
    /// The timestamp up to which the transaction has seen all commits.
    pub for_update: Timestamp,
    /// The earliest allowed commit timestamp; zero if the client gives none.
    pub min_commit: Timestamp,
    /// Whether keys without a value are left unlocked.
    pub only_if_exists: bool,
    /// The keys to lock, each with an optional assertion.
    pub keys: Vec<(Bytes, Option<Assertion>)>,
}

/// A request for a transaction's status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckStatus {
    /// The transaction's start timestamp.
    pub start: Timestamp,
    /// The transaction's primary key, according to the lock that the caller found.
    pub primary: Bytes,
    /// The caller's start timestamp, beyond which the commit is pushed. Zero means no push;
    /// [`Timestamp::MAX`] means that the caller reads the newest version.
    pub caller: Timestamp,
    /// The current time. With [`Timestamp::MAX`], every lock counts as expired.
    pub now: Timestamp,
    /// Whether to roll back a transaction that has no record, which blocks a late prewrite.
    pub rolls_back_missing: bool,
    /// Whether to treat an asynchronous commit as an ordinary two-phase commit.
    pub is_forced_sync: bool,
    /// Whether the lock that the caller found is pessimistic. An expired pessimistic lock is then
    /// removed without a rollback record.
    pub is_about_pessimistic: bool,
    /// Whether the caller can handle the error that the key is not the primary.
    pub verifies_primary: bool,
}

impl Prewrite {
    /// Returns whether a rejection may reveal whether a key has a value.
    pub fn reveals_existence(&self) -> bool {
        let tells = |it: &Mutation| {
            it.assertion.is_some()
                || matches!(it.action, Action::Insert(_) | Action::CheckNotExists)
        };
        self.mutations.iter().any(tells)
    }
}

impl Command {
    /// Returns the start timestamp of the command's transaction.
    pub fn start(&self) -> Timestamp {
        match self {
            Command::Prewrite(prewrite) => prewrite.start,
            Command::LockKeys(lock) => lock.start,
            Command::CheckStatus(check) => check.start,
            Command::Commit { start, .. }
            | Command::RollBack { start, .. }
            | Command::UnlockKeys { start, .. }
            | Command::Heartbeat { start, .. }
            | Command::CheckSecondaries { start, .. }
            | Command::Resolve { start, .. } => *start,
        }
    }

    /// Returns the commit timestamp that the command specifies, if any.
    pub fn commit(&self) -> Option<Timestamp> {
        match self {
            Command::Commit { commit, .. } => Some(*commit),
            Command::Resolve { commit, .. } => *commit,
            _ => None,
        }
    }

    /// Returns the command's timestamps that the client obtained from placement, padded with zeros.
    pub fn allocated_timestamps(&self) -> [Timestamp; 3] {
        let (second, third) = match self {
            Command::Prewrite(prewrite) => (prewrite.for_update, Timestamp::ZERO),
            Command::LockKeys(lock) => (lock.for_update, Timestamp::ZERO),
            Command::CheckStatus(check) => (check.caller, check.now),
            Command::UnlockKeys { for_update, .. } => (*for_update, Timestamp::ZERO),
            _ => (Timestamp::ZERO, Timestamp::ZERO),
        };
        [self.start(), second, third]
    }

    /// Returns the timestamp that the client may have derived from one it obtained, or zero if
    /// there is none. It may exceed the obtained timestamp by one.
    pub fn derived_timestamp(&self) -> Timestamp {
        match self {
            Command::Prewrite(prewrite) => prewrite.min_commit,
            Command::LockKeys(lock) => lock.min_commit,
            _ => self.commit().unwrap_or_default(),
        }
    }

    /// Returns whether the command may release locks.
    pub fn may_release(&self) -> bool {
        match self {
            Command::Commit { .. }
            | Command::RollBack { .. }
            | Command::UnlockKeys { .. }
            | Command::CheckStatus(_)
            | Command::CheckSecondaries { .. }
            | Command::Resolve { .. } => true,
            Command::Prewrite(_) | Command::LockKeys(_) | Command::Heartbeat { .. } => false,
        }
    }

    /// Returns the command's keys, in the order of the slots that [`crate::decide()`] takes.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        let count = match self {
            Command::Prewrite(prewrite) => prewrite.mutations.len(),
            Command::LockKeys(lock) => lock.keys.len(),
            Command::CheckStatus(_) | Command::Heartbeat { .. } => 1,
            Command::Commit { keys, .. }
            | Command::RollBack { keys, .. }
            | Command::UnlockKeys { keys, .. }
            | Command::CheckSecondaries { keys, .. }
            | Command::Resolve { keys, .. } => keys.len(),
        };
        (0..count).map(move |at| match self {
            Command::Prewrite(prewrite) => &prewrite.mutations[at].key,
            Command::LockKeys(lock) => &lock.keys[at].0,
            Command::CheckStatus(check) => &check.primary,
            Command::Heartbeat { primary, .. } => primary,
            Command::Commit { keys, .. }
            | Command::RollBack { keys, .. }
            | Command::UnlockKeys { keys, .. }
            | Command::CheckSecondaries { keys, .. }
            | Command::Resolve { keys, .. } => &keys[at],
        })
    }
}
