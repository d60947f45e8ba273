//! All that a decision about one key needs.

use bytes::Bytes;
use tinykv_keys::engine;
use tinykv_mutants::{Mutant, planted};

use crate::codec::RecordError;
use crate::record::{Intent, Lock, Newest, Past, Version};
use crate::{Command, Timestamp};

/// A key as one transaction finds it.
///
/// What may have been collected, by the region's safe point, is missing here, whether this replica still
/// has it on disk or not: all replicas decide alike.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    /// The key.
    pub key: Bytes,
    /// The transaction.
    pub start: Timestamp,
    /// Whether the transaction is older than the region's safe point, so that what became of it may have
    /// been collected.
    pub is_old: bool,
    /// The lock on the key, whoever has it.
    pub lock: Option<Lock>,
    /// The newest committed version.
    pub newest: Newest,
    /// What became of the transaction here, if the newest version does not say it.
    pub past: Option<Past>,
}

/// What became of a transaction on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It was committed.
    Committed(Timestamp),
    /// It was rolled back.
    RolledBack,
}

impl Slot {
    /// Where the records stand that [`Slot::load`] will ask for.
    pub fn wanted(command: &Command) -> Vec<Bytes> {
        let (start, mut buffer) = (command.start().0, Vec::new());
        let of_key =
            |key: &Bytes| engine::records(key, start, &mut buffer).map(Bytes::copy_from_slice);
        command.keys().flat_map(of_key).collect()
    }

    /// The slots of a command. `read` is told where the records of one key stand, and returns them.
    ///
    /// # Errors
    /// A record that cannot be decoded.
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

    /// What became of the transaction here; `None`: nothing yet, or it has been collected.
    pub fn fate(&self) -> Option<Fate> {
        let newest = self.newest.version.as_ref();
        if let Some(version) = newest.filter(|version| version.start == self.start) {
            return Some(Fate::Committed(version.commit));
        }
        match self.past.as_ref()? {
            Past::RolledBack => Some(Fate::RolledBack),
            Past::LockOnly { commit } | Past::Replaced { commit, .. } => {
                Some(Fate::Committed(*commit))
            }
        }
    }

    /// The transaction's own lock.
    pub fn own_lock(&self) -> Option<&Lock> {
        self.lock.as_ref().filter(|lock| lock.start == self.start)
    }

    /// The transaction's own lock, if it says what the transaction does.
    pub fn prewritten(&self) -> Option<&Lock> {
        self.own_lock()
            .filter(|lock| lock.intent != Intent::Pessimistic)
    }

    /// The transaction's own lock, if it only reserves the key.
    pub fn reserved(&self) -> Option<&Lock> {
        self.own_lock()
            .filter(|lock| lock.intent == Intent::Pessimistic)
    }

    /// The lock of another transaction.
    pub fn foreign_lock(&self) -> Option<&Lock> {
        self.lock.as_ref().filter(|lock| lock.start != self.start)
    }

    /// The newest value, as a version; `None` if the key has none.
    pub fn value(&self) -> Option<&Version> {
        let version = self.newest.version.as_ref();
        version.filter(|version| version.change != crate::record::Change::Delete)
    }

    /// Whether nothing is known of the transaction here, and nothing can come any more: it is older than
    /// the safe point, has no lock, and may not lock.
    pub fn is_collected(&self) -> bool {
        self.is_old && self.own_lock().is_none() && self.fate().is_none()
    }
}
