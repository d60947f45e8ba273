//! Locks on raw keys: the commands and records by which one [transaction](crate::transaction) spans regions.
//!
//! Raw keys have no versions, so this is two-phase locking with a two-phase commit. A coordinator:
//!
//! 1. locks all keys in ascending order, so that no two transactions wait for each other, and reads them. The
//!    lowest key is the *primary*, and gets the transaction's [`Record`];
//! 2. takes the steps, and *prepares* each lock with what is to be written;
//! 3. commits the record, which decides the transaction;
//! 4. finishes the locks, and removes the record.
//!
//! A transaction without a record is over: it was rolled back, or all its locks are finished.
//!
//! Every command may arrive again, however late. Locks and records therefore have a [`Serial`] that their key
//! never had before, and later commands name it: a lock that a late copy has taken cannot be prepared, and its
//! record cannot be committed.
//!
//! Reads and writes wait for a locked key. The removal of a range cannot search for locks while it is applied, so
//! it removes them with the values. It then counts as later than a transaction that has prepared the lock, and
//! makes any other one fail at step 2.
//!
//! Keys here are those of the users, ascending. A region serves the first ones, as far as it has them.

use bytes::Bytes;

use crate::value::{PlacementTime, StoredValue};

/// Numbers the commands that took locks in a region. For each key it only rises, also over splits and merges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial(pub u64);

/// The name of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// The key that has its record.
    pub primary: Bytes,
    /// The serial of that record.
    pub serial: Serial,
}

/// A key to lock and read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The key.
    pub key: Bytes,
    /// Whether a step needs the payload, and not only existence and expiry.
    pub needs_payload: bool,
}

/// What the commit does to a locked key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Nothing.
    Keep,
    /// Stores this stored form.
    Put(Bytes),
    /// Removes the key.
    Delete,
}

/// The intent for one lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preparation {
    /// The key.
    pub key: Bytes,
    /// The lock under which the key was read.
    pub serial: Serial,
    /// What the commit does.
    pub intent: Intent,
}

/// What a command does to a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Nothing: it only asks for the status.
    Ask,
    /// Commits an open transaction.
    Commit,
    /// Removes the record of an open transaction.
    RollBack,
    /// Removes the record of a committed transaction whose locks are all finished.
    Forget,
}

/// What the record says of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It is not decided.
    Open,
    /// Its intents take effect.
    Committed,
    /// There is no record. Locks that are left change nothing.
    Over,
}

/// One command; see the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Locking {
    /// Writes the record and locks the first keys.
    Begin {
        /// Drawn by the coordinator, so that a repetition finds its record.
        nonce: u64,
        /// All keys of the transaction.
        claims: Vec<Claim>,
    },
    /// Locks further keys.
    Lock {
        /// The transaction.
        owner: Owner,
        /// The keys that are not locked yet.
        claims: Vec<Claim>,
    },
    /// Checks that locks are still there, and gives them their intents.
    Prepare(Vec<Preparation>),
    /// Changes or reads the record.
    Decide(Owner, Decision),
    /// Removes the locks of a decided transaction.
    Finish {
        /// The transaction.
        owner: Owner,
        /// Whether the intents take effect.
        is_committed: bool,
        /// The keys that it may have locked.
        keys: Vec<Bytes>,
    },
    /// Notes that the region has no lock or record with this serial or a lower one.
    Clear(Serial),
}

/// The answer to a [`Locking`] command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The first keys are locked.
    Locked {
        /// The transaction.
        owner: Owner,
        /// The region's time.
        time: PlacementTime,
        /// The lock and the value of each key.
        found: Vec<(Serial, Option<StoredValue>)>,
    },
    /// So many keys are prepared or finished.
    Served(usize),
    /// The status after a decision.
    Status(Status),
    /// A lock to be prepared is gone.
    LockLost,
    /// The values take too many bytes; nothing was locked.
    TooLong,
}

/// The lock of a raw key, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// Tells it from earlier and later locks of the key.
    pub serial: Serial,
    /// The transaction.
    pub owner: Owner,
    /// [`Intent::Keep`] until it is prepared.
    pub intent: Intent,
}

/// The record of a transaction, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// See [`Owner::serial`].
    pub serial: Serial,
    /// See [`Locking::Begin`].
    pub nonce: u64,
    /// Whether the transaction is committed; otherwise it is open.
    pub is_committed: bool,
    /// All its keys, for a store that has to finish it.
    pub keys: Vec<Bytes>,
}

/// A lock or record that a request has to wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocker {
    /// Where it stands in the engine.
    pub engine_key: Bytes,
    /// Its serial.
    pub serial: Serial,
}

impl Locking {
    /// Its keys; the first one names the region.
    pub fn keys(&self) -> Vec<&Bytes> {
        match self {
            Locking::Begin { claims, .. } | Locking::Lock { claims, .. } => {
                claims.iter().map(|claim| &claim.key).collect()
            }
            Locking::Prepare(locks) => locks.iter().map(|lock| &lock.key).collect(),
            Locking::Decide(owner, _) => vec![&owner.primary],
            Locking::Finish { keys, .. } => keys.iter().collect(),
            Locking::Clear(_) => Vec::new(),
        }
    }

    /// Whether it takes new locks.
    pub fn acquires(&self) -> bool {
        matches!(self, Locking::Begin { .. } | Locking::Lock { .. })
    }
}
