//! The locks whose handles were dropped, and whose releases are still on their way.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

/// The values of a client's dropped locks, by key. A new acquisition removes such a value first, so that it
/// is not refused because of its own predecessor.
#[derive(Debug, Default)]
pub(crate) struct DroppedLocks(Mutex<BTreeMap<Bytes, Bytes>>);

impl DroppedLocks {
    pub(super) fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.0.lock().get(key).cloned()
    }

    pub(super) fn insert(&self, key: Bytes, value: Bytes) {
        self.0.lock().insert(key, value);
    }

    /// Forgets a lock, unless a later one of the same key has been dropped too.
    pub(super) fn remove(&self, key: &Bytes, value: &Bytes) {
        let mut all = self.0.lock();
        if all.get(key) == Some(value) {
            all.remove(key);
        }
    }
}
