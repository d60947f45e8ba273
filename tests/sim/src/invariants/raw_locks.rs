//! Checks that a transaction on raw keys holds its locks from its preparation until they are finished.
//!
//! A lost lock rarely shows in a client's history, because it needs a third operation that observes it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tinykv_command::locking::{Intent, Lock, Owner, Record};
use tinykv_keys::engine::{self, Kind};
use tinykv_raft::{GroupId, LogIndex};
use tinykv_replica::{KeyRange, ObservedEntry, Write};

/// The locks of all regions, as the first replica to apply each entry has written them.
#[derive(Debug, Default)]
pub(crate) struct RawLocks {
    applied: BTreeSet<(GroupId, LogIndex)>,
    /// The locks by engine key.
    locks: BTreeMap<Bytes, Lock>,
    committed: BTreeSet<Owner>,
}

impl RawLocks {
    /// Follows the writes of an entry that a replica has applied.
    pub(crate) fn on_applied(&mut self, observed: &ObservedEntry) -> Result<(), String> {
        if !self.applied.insert((observed.group, observed.entry.index)) {
            return Ok(());
        }
        for write in &observed.writes {
            match write {
                Write::Put(key, stored) if Kind::of(key) == Some(Kind::RawLock) => {
                    let lock = Lock::decode(stored).expect("a store wrote it");
                    self.locks.insert(key.clone(), lock);
                }
                Write::Put(key, stored) if Kind::of(key) == Some(Kind::RawRecord) => {
                    let record = Record::decode(stored).expect("a store wrote it");
                    self.on_record(key.slice(1..), &record)?;
                }
                Write::Delete(key) => drop(self.locks.remove(key)),
                Write::DeleteRange(range) => self.on_range_delete(range)?,
                Write::Put(..) | Write::Ingest(_) => {}
            }
        }
        Ok(())
    }

    /// Checks that a transaction that commits has the lock of each key that its record lists (C6).
    fn on_record(&mut self, primary: Bytes, record: &Record) -> Result<(), String> {
        let owner = Owner {
            primary,
            serial: record.serial,
        };
        // A late copy of the first command writes a committed record again.
        if !record.is_committed || record.span().is_some() || !self.committed.insert(owner.clone())
        {
            return Ok(());
        }
        let is_held = |key: &Bytes| {
            let lock = self.locks.get(&engine::raw_lock(key)[..]);
            lock.is_some_and(|it| it.owner == owner)
        };
        match record.keys.iter().find(|key| !is_held(key)) {
            Some(key) => Err(format!(
                "C6: {owner:?} committed without the lock of {key:?}"
            )),
            None => Ok(()),
        }
    }

    /// Checks that a range delete removes no lock with a write, which a watch would miss (W1).
    fn on_range_delete(&mut self, range: &KeyRange) -> Result<(), String> {
        for (key, lock) in self.locks.extract_if(.., |key, _| range.contains(key)) {
            if lock.intent != Intent::Keep {
                return Err(format!(
                    "W1: a range delete removed the prepared lock {key:?}"
                ));
            }
        }
        Ok(())
    }
}
