//! Remembers the keys that a read at once did not find in memory.
//!
//! The caller of such a read makes an ordinary call next, which arrives through the store's own client.
//! That call can then go to the disk without searching the caches again. This is only a hint: a key that
//! is forgotten, or taken for another one, changes where a read runs but not its result.

use std::sync::atomic::{AtomicU64, Ordering};

use xxhash_rust::xxh3::xxh3_64;

use super::FirstAttempt;

/// Number of keys that are remembered at most. A new one replaces the one in its slot.
const SLOTS: usize = 256;

/// The hashes of the keys whose ordinary call has yet to arrive. An empty slot holds 0.
pub(crate) struct CacheMisses([AtomicU64; SLOTS]);

impl Default for CacheMisses {
    fn default() -> CacheMisses {
        CacheMisses([const { AtomicU64::new(0) }; SLOTS])
    }
}

impl CacheMisses {
    pub(super) fn insert(&self, key: &[u8]) {
        let (slot, hash) = self.slot(key);
        slot.store(hash, Ordering::Relaxed);
    }

    /// Returns the way to attempt a read that begins with `key`, and forgets the key.
    pub(crate) fn take(&self, key: &[u8]) -> FirstAttempt {
        let (slot, hash) = self.slot(key);
        if slot.load(Ordering::Relaxed) != hash {
            return FirstAttempt::Memory;
        }
        slot.store(0, Ordering::Relaxed);
        FirstAttempt::Disk
    }

    fn slot(&self, key: &[u8]) -> (&AtomicU64, u64) {
        let hash = xxh3_64(key);
        (&self.0[hash as usize % SLOTS], hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_next_read_of_a_missed_key_starts_on_the_disk() {
        let misses = CacheMisses::default();
        misses.insert(b"cold");
        assert_eq!(misses.take(b"warm"), FirstAttempt::Memory);
        assert_eq!(misses.take(b"cold"), FirstAttempt::Disk);
        assert_eq!(misses.take(b"cold"), FirstAttempt::Memory);
    }
}
