//! Locks on raw keys: the commands and records that let a [transaction](crate::steps) span
//! regions.
//!
//! Raw keys have no versions, so this is two-phase locking with a two-phase commit. A coordinator:
//!
//! 1. [opens](Locking::Open) the transaction's [`Record`] at a *primary* key, and then locks and reads
//!    the keys of all regions at once. Leaders prevent deadlocks by the ages of transactions, which are
//!    not in the log;
//! 2. executes the steps, and *prepares* each lock with the pending write;
//! 3. [commits](Locking::Commit) the record with the list of its keys, which decides the transaction;
//! 4. finishes the locks, and removes the record.
//!
//! A transaction without a record is over: it was rolled back, or all its locks are finished.
//!
//! Any command may be delivered again, arbitrarily late. Each lock and record therefore has a
//! [`Serial`] that is new for its key, and later commands refer to that serial. As a result, a lock
//! acquired by a late duplicate cannot be prepared, and its record cannot be committed.
//!
//! Reads and writes wait for a locked key. A range deletion cannot search for locks at apply time,
//! so its leader waits for them before it proposes it. The deletion removes any later lock with the
//! values, which makes that transaction fail at step 2. If an older leader did not wait, the deletion
//! is ordered after any transaction that has prepared its lock.
//!
//! Redis commands and scripts discover keys while they run, and repeat the locking for those. A record
//! blocks only a transaction that holds no lock yet, so any key can be the primary. Coordinators of 0.1.5
//! lock in ascending order instead, and [begin](Locking::Begin) a raw transaction with its first locks.
//!
//! Keys in this module are user keys in ascending order. A region processes the leading keys that
//! are within its range.

use bytes::Bytes;

use crate::effects::{Generation, KeyChange, PageChange, PageId, Receipt};
use crate::value::{PlacementTime, StoredValue};

/// Sequence number of the commands that acquired locks in a region. For a given key it only
/// increases, even across splits and merges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial(pub u64);

impl Serial {
    /// Returns the page that holds one [staged](Locking::Stage) part of this lock's intent.
    pub fn staged_page(self, index: u32) -> PageId {
        PageId {
            generation: Generation(self.0),
            number: index.into(),
        }
    }
}

/// The identity of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// The key that holds the transaction's record.
    pub primary: Bytes,
    /// The serial of that record.
    pub serial: Serial,
}

/// A key to lock and read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The key.
    pub key: Bytes,
    /// Whether a step needs the payload, and not only existence and expiry. The head of a
    /// collection is always returned whole.
    pub needs_payload: bool,
}

/// The change that a commit makes to a locked key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Leaves the key unchanged.
    Keep,
    /// Writes this value, given in its stored form.
    Put(Bytes),
    /// Removes the key.
    Delete,
    /// Changes the key and its pages. Only [`Locking::PrepareAt`] may carry this.
    Change {
        /// The new value, and the pages that were not staged.
        change: KeyChange,
        /// The number of [staged](Locking::Stage) parts that are still to be written.
        staged: u32,
    },
}

/// The intent for one lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preparation {
    /// The key.
    pub key: Bytes,
    /// The serial of the lock under which the key was read.
    pub serial: Serial,
    /// The change to make on commit.
    pub intent: Intent,
}

/// An action on a transaction's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Only queries the status.
    Ask,
    /// Commits an open transaction.
    Commit,
    /// Removes the record of an open transaction.
    RollBack,
    /// Removes the record of a committed transaction whose locks are all finished.
    Forget,
}

/// The status of a transaction according to its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The transaction is undecided.
    Open,
    /// The transaction is committed, and its intents take effect.
    Committed,
    /// There is no record. Any remaining locks are released without effect.
    Over,
}

/// A command of the locking protocol; see the module documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Locking {
    /// Writes the record and locks the first keys.
    Begin {
        /// A number chosen by the coordinator, so that a retry finds the existing record.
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
    /// Checks that the locks are still held, and stores their intents.
    Prepare(Vec<Preparation>),
    /// Updates or reads the transaction's record.
    Decide(Owner, Decision),
    /// Removes the locks of a decided transaction. It may stop early after large intents, even before
    /// the first key is finished.
    Finish {
        /// The transaction.
        owner: Owner,
        /// Whether the intents take effect.
        is_committed: bool,
        /// The keys that the transaction may have locked.
        keys: Vec<Bytes>,
    },
    /// Records that the region has no lock or record with this serial or a lower one.
    Clear(Serial),
    /// Writes a record and locks nothing.
    Open {
        /// See [`Locking::Begin`].
        nonce: u64,
        /// The key that holds the record.
        primary: Bytes,
    },
    /// Like `Lock`, but answers [`Answer::LockLost`] instead of waiting for another transaction.
    TryLock {
        /// The transaction.
        owner: Owner,
        /// The keys to lock, or to read again.
        claims: Vec<Claim>,
    },
    /// Stores a part of an intent that is too large for one log entry, if the lock is held and not
    /// prepared yet. Each `Finish` of the committed lock then writes one part.
    Stage {
        /// The locked key.
        key: Bytes,
        /// The lock's serial.
        serial: Serial,
        /// The part's number, from 0.
        index: u32,
        /// The part's pages.
        pages: Vec<PageChange>,
    },
    /// Like `Prepare`, and advances the region's time to that of the transaction.
    PrepareAt(PlacementTime, Vec<Preparation>),
    /// Commits an open transaction and writes its receipts. The transaction stays open if a receipt
    /// exists, has expired or belongs to another region.
    Commit {
        /// The transaction.
        owner: Owner,
        /// All locked keys, or their [span](Record::span_keys).
        keys: Vec<Bytes>,
        /// The receipts of the transaction's calls.
        receipts: Vec<Receipt>,
    },
}

/// The answer to a [`Locking`] command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The leading keys are locked.
    Locked {
        /// The transaction.
        owner: Owner,
        /// The region's time.
        time: PlacementTime,
        /// The lock serial and the value of each key.
        found: Vec<(Serial, Option<StoredValue>)>,
    },
    /// The number of keys that were prepared or finished.
    Served(usize),
    /// The status after a decision.
    Status(Status),
    /// A lock that was to be prepared has been lost, or one that was tried is taken.
    LockLost,
    /// The values exceed the size limit. Nothing was locked.
    TooLong,
}

/// The lock of a raw key, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// Distinguishes this lock from earlier and later locks on the key.
    pub serial: Serial,
    /// The transaction that holds the lock.
    pub owner: Owner,
    /// The pending write; [`Intent::Keep`] until the lock is prepared.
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
    /// All keys of the transaction, so that another store can finish it. After
    /// [`Locking::Open`] this is only the primary, until the commit. A large transaction has only its
    /// [span](Record::span) here.
    pub keys: Vec<Bytes>,
}

impl Record {
    /// Returns the list that stands for all keys from `first` to `last`. It begins with the empty key, which
    /// no other list has.
    pub fn span_keys(first: Bytes, last: Bytes) -> Vec<Bytes> {
        vec![Bytes::new(), first, last]
    }

    /// Returns the first and the last locked key, if the record lists no others.
    pub fn span(&self) -> Option<(&Bytes, &Bytes)> {
        match &self.keys[..] {
            [mark, first, last] if mark.is_empty() => Some((first, last)),
            _ => None,
        }
    }
}

/// A lock or record that a request has to wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocker {
    /// The engine key of the lock or record.
    pub engine_key: Bytes,
    /// The serial of the lock or record.
    pub serial: Serial,
}

impl Locking {
    /// Returns the command's keys. The first key determines the region.
    pub fn keys(&self) -> Vec<&Bytes> {
        match self {
            Locking::Begin { claims, .. }
            | Locking::Lock { claims, .. }
            | Locking::TryLock { claims, .. } => claims.iter().map(|claim| &claim.key).collect(),
            Locking::Prepare(locks) | Locking::PrepareAt(_, locks) => {
                locks.iter().map(|lock| &lock.key).collect()
            }
            Locking::Decide(owner, _) | Locking::Commit { owner, .. } => vec![&owner.primary],
            Locking::Open { primary: key, .. } | Locking::Stage { key, .. } => vec![key],
            Locking::Finish { keys, .. } => keys.iter().collect(),
            Locking::Clear(_) => Vec::new(),
        }
    }

    /// Returns whether the command acquires a record or locks, and waits for them if necessary.
    pub fn acquires(&self) -> bool {
        matches!(
            self,
            Locking::Begin { .. } | Locking::Lock { .. } | Locking::Open { .. }
        )
    }
}
