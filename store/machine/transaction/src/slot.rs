//! The stored state that a decision about one key needs.

use bytes::Bytes;
use tinykv_keys::engine;
use tinykv_mutants::{Mutant, planted};

use crate::codec::RecordError;
use crate::record::{Intent, Lock, Newest, Past, Version};
use crate::{Command, Timestamp};

/// The state of a key, as seen by one transaction.
///
/// Records that are collectable at the region's safe point are omitted, even if this replica still
/// has them on disk. All replicas therefore make the same decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    /// The user key.
    pub key: Bytes,
    /// The transaction's start timestamp.
    pub start: Timestamp,
    /// Whether the transaction is older than the region's safe point, so that its outcome may have
    /// been collected.
    pub is_old: bool,
    /// The lock on the key, which may belong to any transaction.
    pub lock: Option<Lock>,
    /// The newest committed version.
    pub newest: Newest,
    /// The transaction's outcome on this key, unless the newest version records it.
    pub past: Option<Past>,
}

/// The outcome of a transaction on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOutcome {
    /// The transaction committed at this timestamp.
    Committed(Timestamp),
    /// The transaction was rolled back.
    RolledBack,
}

impl Slot {
    /// Returns the engine keys of the records that [`Slot::load`] will read.
    pub fn keys_to_read(command: &Command) -> Vec<Bytes> {
        let (start, mut buffer) = (command.start().0, Vec::new());
        let of_key =
            |key: &Bytes| engine::records(key, start, &mut buffer).map(Bytes::copy_from_slice);
        command.keys().flat_map(of_key).collect()
    }

    /// Loads the slots of a command. `read` receives the engine keys of one user key's records and
    /// returns their values.
    ///
    /// # Errors
    /// A record cannot be decoded.
    pub fn load(
        command: &Command,
        safe_point: Timestamp,
        mut read: impl FnMut([&[u8]; 3]) -> [Option<Bytes>; 3],
    ) -> Result<Vec<Slot>, RecordError> {
        let (start, mut buffer) = (command.start(), Vec::new());
        let mut slots = Vec::with_capacity(command.keys().len());
        for key in command.keys() {
            let [lock, newest, past] = read(engine::records(key, start.0, &mut buffer));
            let newest = newest.as_ref().map(Newest::decode).transpose()?;
            let past = past.as_ref().map(Past::decode).transpose()?;
            slots.push(Slot {
                key: key.clone(),
                start,
                is_old: start < safe_point,
                lock: lock.as_ref().map(Lock::decode).transpose()?,
                newest: newest
                    .filter(|newest| !newest.is_garbage(safe_point))
                    .unwrap_or_default(),
                past: past.filter(|past| {
                    !past.is_garbage(start, safe_point) || planted(Mutant::CollectedRecordsSeen)
                }),
            });
        }
        Ok(slots)
    }

    /// Returns the transaction's outcome on this key, or `None` if it is undecided or was
    /// collected.
    pub fn outcome(&self) -> Option<KeyOutcome> {
        let newest = self.newest.version.as_ref();
        if let Some(version) = newest.filter(|version| version.start == self.start) {
            return Some(KeyOutcome::Committed(version.commit));
        }
        match self.past.as_ref()? {
            Past::RolledBack => Some(KeyOutcome::RolledBack),
            Past::LockOnly { commit } | Past::Replaced { commit, .. } => {
                Some(KeyOutcome::Committed(*commit))
            }
        }
    }

    /// Returns the transaction's own lock.
    pub fn own_lock(&self) -> Option<&Lock> {
        self.lock.as_ref().filter(|lock| lock.start == self.start)
    }

    /// Returns the transaction's own lock if a prewrite created it.
    pub fn prewrite_lock(&self) -> Option<&Lock> {
        self.own_lock()
            .filter(|lock| lock.intent != Intent::Pessimistic)
    }

    /// Returns the transaction's own lock if it is pessimistic.
    pub fn pessimistic_lock(&self) -> Option<&Lock> {
        self.own_lock()
            .filter(|lock| lock.intent == Intent::Pessimistic)
    }

    /// Returns the key's lock if another transaction holds it.
    pub fn foreign_lock(&self) -> Option<&Lock> {
        self.lock.as_ref().filter(|lock| lock.start != self.start)
    }

    /// Returns the newest version, or `None` if the key has no value.
    pub fn value(&self) -> Option<&Version> {
        let version = self.newest.version.as_ref();
        version.filter(|version| version.change != crate::record::Change::Delete)
    }

    /// Returns whether the transaction has no record on this key and can never get one. It is older
    /// than the safe point, holds no lock, and may not take one.
    pub fn is_collected(&self) -> bool {
        self.is_old && self.own_lock().is_none() && self.outcome().is_none()
    }
}
