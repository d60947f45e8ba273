//! The writes that a decision produces.

use bytes::Bytes;
use tinykv_keys::engine;
use tinykv_mutants::{Mutant, planted};

use crate::Timestamp;
use crate::record::{Change, Gone, Intent, Lock, Newest, Past, Version};
use crate::slot::{KeyOutcome, Slot};

/// A change of the region's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Stores a record or a body.
    Put {
        /// The engine key.
        key: Bytes,
        /// The encoded record or the body.
        value: Bytes,
    },
    /// Removes a record or a body.
    Delete {
        /// The engine key.
        key: Bytes,
    },
}

/// The writes of one command, in order.
#[derive(Debug, Default)]
pub(crate) struct Writes(pub(crate) Vec<Write>);

impl Writes {
    /// Commits the transaction's intent on a key, which makes it visible from `commit` on.
    pub(crate) fn commit(&mut self, slot: &Slot, commit: Timestamp, intent: &Intent) {
        let change = match intent {
            Intent::Change(change) => change,
            Intent::LockOnly | Intent::Pessimistic => return self.commit_lock(slot, commit),
        };
        if let Some(replaced) = &slot.newest.version {
            self.replace(slot, replaced, commit);
        }
        let newest = Newest {
            version: Some(Version {
                commit,
                start: slot.start,
                change: change.clone(),
            }),
            touched: Timestamp::ZERO,
        };
        self.put(engine::newest(&slot.key), newest.encode());
        self.unlock(slot);
    }

    /// Records that the transaction committed a lock on the key without changing its value.
    fn commit_lock(&mut self, slot: &Slot, commit: Timestamp) {
        self.put_past(slot, slot.start, &Past::LockOnly { commit });
        let newest = Newest {
            touched: commit,
            ..slot.newest.clone()
        };
        self.put(engine::newest(&slot.key), newest.encode());
        self.unlock(slot);
    }

    /// Moves the newest version to a `Past` record, for reads at earlier timestamps.
    fn replace(&mut self, slot: &Slot, replaced: &Version, until: Timestamp) {
        if replaced.change.has_body() {
            let gone = engine::gone(&slot.key, replaced.start.0);
            self.put(gone, Gone { until }.encode());
            if planted(Mutant::BodyDroppedEarly) {
                self.delete(engine::body(&slot.key, replaced.start.0));
            }
        }
        let past = Past::Replaced {
            commit: replaced.commit,
            until,
            change: replaced.change.clone(),
        };
        self.put_past(slot, replaced.start, &past);
    }

    /// Removes the transaction's lock and body, and writes a rollback record that blocks late
    /// prewrites.
    pub(crate) fn roll_back(&mut self, slot: &Slot) {
        if let Some(Intent::Change(change)) = slot.own_lock().map(|lock| &lock.intent)
            && change.has_body()
        {
            self.delete(engine::body(&slot.key, slot.start.0));
        }
        self.unlock(slot);
        if slot.outcome() != Some(KeyOutcome::RolledBack) {
            self.put_past(slot, slot.start, &Past::RolledBack);
        }
    }

    /// Locks a key.
    pub(crate) fn lock(&mut self, slot: &Slot, lock: &Lock) {
        self.put(engine::lock(&slot.key), lock.encode());
    }

    /// Removes the transaction's own lock, if there is one.
    pub(crate) fn unlock(&mut self, slot: &Slot) {
        if slot.own_lock().is_some() {
            self.delete(engine::lock(&slot.key));
        }
    }

    /// Stores a long value.
    pub(crate) fn put_body(&mut self, slot: &Slot, value: Bytes) {
        self.put(engine::body(&slot.key, slot.start.0), value);
    }

    fn put_past(&mut self, slot: &Slot, start: Timestamp, past: &Past) {
        self.put(engine::past(&slot.key, start.0), past.encode());
    }

    fn put(&mut self, key: Vec<u8>, value: Bytes) {
        let key = Bytes::from(key);
        self.0.push(Write::Put { key, value });
    }

    fn delete(&mut self, key: Vec<u8>) {
        let key = Bytes::from(key);
        self.0.push(Write::Delete { key });
    }
}

impl Intent {
    /// Returns the change to the key's value, or `None` if the lock changes nothing.
    pub fn change(&self) -> Option<&Change> {
        match self {
            Intent::Change(change) => Some(change),
            Intent::LockOnly | Intent::Pessimistic => None,
        }
    }
}
