//! What clients ask for, as it stands in the log of a region.

use bytes::Bytes;

use crate::Timestamp;

/// A command on keys of one region. Its keys are those of the users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Locks the keys of a transaction together with their new values; the first half of a commit, or
    /// all of it.
    Prewrite(Prewrite),
    /// Makes visible what is locked.
    Commit {
        /// The transaction.
        start: Timestamp,
        /// When it is committed.
        commit: Timestamp,
        /// Its keys.
        keys: Vec<Bytes>,
    },
    /// Takes back what is locked, and keeps out what may still come.
    RollBack {
        /// The transaction.
        start: Timestamp,
        /// Its keys.
        keys: Vec<Bytes>,
    },
    /// Reserves keys for a pessimistic transaction.
    LockKeys(LockKeys),
    /// Gives reserved keys back. The transaction goes on.
    UnlockKeys {
        /// The transaction.
        start: Timestamp,
        /// Locks that were renewed later than this stay.
        for_update: Timestamp,
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// Prolongs the life of a transaction.
    Heartbeat {
        /// The transaction.
        start: Timestamp,
        /// Its primary key.
        primary: Bytes,
        /// The life it needs, in milliseconds from its start.
        ttl_ms: u64,
    },
    /// Asks what became of a transaction, and ends it if its life is over.
    CheckStatus(CheckStatus),
    /// Asks for the locks of an asynchronous commit; a missing one ends the transaction.
    CheckSecondaries {
        /// The transaction.
        start: Timestamp,
        /// Its keys, without the primary.
        keys: Vec<Bytes>,
    },
    /// Carries out the fate of a transaction that its primary has decided.
    Resolve {
        /// The transaction.
        start: Timestamp,
        /// When it was committed; `None`: it was rolled back.
        commit: Option<Timestamp>,
        /// The keys.
        keys: Vec<Bytes>,
    },
}

/// The first half of a commit, or all of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Prewrite {
    /// The transaction.
    pub start: Timestamp,
    /// The key whose fate is that of the transaction.
    pub primary: Bytes,
    /// Life in milliseconds, counted from the start.
    pub ttl_ms: u64,
    /// How many keys the transaction has.
    pub size: u64,
    /// Up to where a pessimistic transaction has seen its keys; zero for an optimistic one.
    pub for_update: Timestamp,
    /// The transaction must not commit earlier. Zero: its client does not say.
    pub min_commit: Timestamp,
    /// The transaction must not commit later without a timestamp of its own. Zero: no limit.
    pub max_commit: Timestamp,
    /// The commit timestamp that the leader chose for a commit in one phase or an asynchronous one. Zero:
    /// the client commits in two phases.
    pub chosen: Timestamp,
    /// Whether this is the whole transaction, to be committed at once if that is possible.
    pub is_one_phase: bool,
    /// Whether the transaction is committed as soon as all its locks are there.
    pub is_async: bool,
    /// The other keys of an asynchronous commit.
    pub secondaries: Vec<Bytes>,
    /// What to do.
    pub mutations: Vec<Mutation>,
}

/// What a transaction does with a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutation {
    /// The key.
    pub key: Bytes,
    /// What to do.
    pub action: Action,
    /// What must be checked before.
    pub check: Check,
    /// What the client believes about the key.
    pub assertion: Option<Assertion>,
}

/// What a mutation does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Stores a value.
    Put(Bytes),
    /// Stores a value; the key must have none.
    Insert(Bytes),
    /// Removes the value.
    Delete,
    /// Only locks the key.
    Lock,
    /// Only locks the key; it must have no value.
    CheckNotExists,
}

/// What keeps a mutation from overwriting what its transaction has not seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// Nobody may have committed since the start.
    Conflicts,
    /// The key is locked by the transaction already; if that lock was lost, nobody may have committed.
    Locked,
    /// Nothing: a pessimistic transaction that writes blindly.
    Nothing,
}

/// What a client believes about a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assertion {
    /// It has a value.
    Exists,
    /// It has none.
    NotExists,
}

/// Reserves keys for a pessimistic transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockKeys {
    /// The transaction.
    pub start: Timestamp,
    /// The key whose fate is that of the transaction.
    pub primary: Bytes,
    /// Life in milliseconds, counted from the start.
    pub ttl_ms: u64,
    /// What is committed up to here has been seen.
    pub for_update: Timestamp,
    /// The transaction must not commit earlier; zero: its client does not say.
    pub min_commit: Timestamp,
    /// Whether a key without a value stays free.
    pub only_if_exists: bool,
    /// The keys, and what is believed about them.
    pub keys: Vec<(Bytes, Option<Assertion>)>,
}

/// Asks what became of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckStatus {
    /// The transaction.
    pub start: Timestamp,
    /// Its primary key, as the lock says that was met.
    pub primary: Bytes,
    /// When the asker's transaction began: the commit is pushed beyond it. Zero: it is not to be pushed;
    /// [`Timestamp::MAX`]: the asker reads the newest.
    pub caller: Timestamp,
    /// The present; [`Timestamp::MAX`]: every life is over.
    pub now: Timestamp,
    /// Whether a transaction without a trace is rolled back, so that it can't come any more.
    pub rolls_back_missing: bool,
    /// Whether an asynchronous commit counts as an ordinary one.
    pub is_forced_sync: bool,
    /// Whether the lock that was met is pessimistic: an expired one goes, and leaves no trace.
    pub is_about_pessimistic: bool,
    /// Whether the asker understands that the key is not the primary.
    pub verifies_primary: bool,
}

impl Prewrite {
    /// Whether a refusal may tell whether a key has a value.
    pub fn tells_values(&self) -> bool {
        let tells = |it: &Mutation| {
            it.assertion.is_some()
                || matches!(it.action, Action::Insert(_) | Action::CheckNotExists)
        };
        self.mutations.iter().any(tells)
    }
}

impl Command {
    /// The transaction it is about.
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

    /// When it says that the transaction is committed.
    pub fn commit(&self) -> Option<Timestamp> {
        match self {
            Command::Commit { commit, .. } => Some(*commit),
            Command::Resolve { commit, .. } => *commit,
            _ => None,
        }
    }

    /// The timestamps in it that its client has drawn from placement, zeros where there are fewer.
    pub fn drawn(&self) -> [Timestamp; 3] {
        let (second, third) = match self {
            Command::Prewrite(prewrite) => (prewrite.for_update, Timestamp::ZERO),
            Command::LockKeys(lock) => (lock.for_update, Timestamp::ZERO),
            Command::CheckStatus(check) => (check.caller, check.now),
            Command::UnlockKeys { for_update, .. } => (*for_update, Timestamp::ZERO),
            _ => (Timestamp::ZERO, Timestamp::ZERO),
        };
        [self.start(), second, third]
    }

    /// The timestamp in it that its client may have computed from one that was drawn, and that may be one
    /// above it; zero if there is none.
    pub fn computed(&self) -> Timestamp {
        match self {
            Command::Prewrite(prewrite) => prewrite.min_commit,
            Command::LockKeys(lock) => lock.min_commit,
            _ => self.commit().unwrap_or_default(),
        }
    }

    /// Whether locks may be gone after it.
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

    /// The keys it decides about, in the order of the slots that [`crate::decide()`] takes.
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
