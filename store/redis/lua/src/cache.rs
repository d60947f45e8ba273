//! A cache that is limited in bytes and drops the least recently used values.

use std::collections::BTreeMap;

/// The estimated memory of an entry in both maps.
const ENTRY_BYTES: usize = 256;

/// A map with any number of values for each key.
pub(crate) struct Cache<K, V> {
    /// The values and their sizes, by key and time of last use.
    values: BTreeMap<(K, u64), (V, usize)>,
    /// The keys by time of last use.
    uses: BTreeMap<u64, K>,
    /// The number of insertions so far, which serves as the time.
    time: u64,
    bytes: usize,
    bytes_max: usize,
}

impl<K: Ord + Clone, V> Cache<K, V> {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Cache {
            values: BTreeMap::new(),
            uses: BTreeMap::new(),
            time: 0,
            bytes: 0,
            bytes_max,
        }
    }

    /// Adds a value, and returns those that no longer fit.
    pub(crate) fn insert(&mut self, key: K, value: V, bytes: usize) -> Vec<V> {
        if bytes > self.bytes_max / 2 {
            return vec![value];
        }
        self.time += 1;
        self.bytes += bytes + ENTRY_BYTES;
        self.uses.insert(self.time, key.clone());
        self.values.insert((key, self.time), (value, bytes));
        let mut evicted = Vec::new();
        while self.bytes > self.bytes_max
            && let Some((&time, _)) = self.uses.first_key_value()
        {
            evicted.push(self.remove(time).0);
        }
        evicted
    }

    /// Removes and returns the key's most recently used value.
    pub(crate) fn take(&mut self, key: &K) -> Option<V> {
        Some(self.remove(self.last_use(key)?).0)
    }

    /// Returns the key's most recently used value, and marks it as used.
    pub(crate) fn get(&mut self, key: &K) -> Option<V>
    where
        V: Clone,
    {
        let (value, bytes) = self.remove(self.last_use(key)?);
        self.insert(key.clone(), value.clone(), bytes);
        Some(value)
    }

    fn last_use(&self, key: &K) -> Option<u64> {
        let ((found, time), _) = self.values.range(..(key.clone(), u64::MAX)).next_back()?;
        (found == key).then_some(*time)
    }

    fn remove(&mut self, time: u64) -> (V, usize) {
        let key = self
            .uses
            .remove(&time)
            .expect("the time is that of an entry");
        let entry = self
            .values
            .remove(&(key, time))
            .expect("both maps hold each entry");
        self.bytes -= entry.1 + ENTRY_BYTES;
        entry
    }
}
