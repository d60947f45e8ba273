//! A hash index over the keys of a skip list, which spares most searches and their cache misses.
//!
//! A bucket has a chain of its entries, the latest first, and a Bloom filter of their keys. The list is searched
//! only if the filter passes and the chain is too long to walk.

use std::sync::atomic::{AtomicU64, Ordering};

use xxhash_rust::xxh3::xxh3_64;

use super::entries::{AtomicPlace, Place};
use crate::prefetch::prefetch;

/// Bytes of the list for each bucket, which takes 16.
const LIST_BYTES_PER_BUCKET: u64 = 256;
const BUCKETS_MAX: u64 = 1 << 20;

/// See the module.
pub(super) struct Index(Box<[Bucket]>);

struct Bucket {
    filter: AtomicU64,
    latest: AtomicPlace,
}

impl Index {
    /// For a list of about this size.
    pub(super) fn new(list_bytes: u64) -> Index {
        let count = (list_bytes / LIST_BYTES_PER_BUCKET).clamp(1, BUCKETS_MAX);
        // SAFETY: zeros are an empty filter and a null pointer. Pages that stay empty take no memory this way.
        Index(unsafe { Box::new_zeroed_slice(count as usize).assume_init() })
    }

    /// The bucket of a key, and its bits in the filter.
    fn bucket(&self, user: &[u8]) -> (&Bucket, u64) {
        let hash = xxh3_64(user);
        let at = ((hash >> 32) * self.0.len() as u64) >> 32;
        let bit = |shift: u32| 1 << ((hash >> shift) & 63);
        (&self.0[at as usize], bit(0) | bit(6) | bit(12))
    }

    pub(super) fn prefetch(&self, user: &[u8]) {
        prefetch(self.bucket(user).0, size_of::<Bucket>());
    }

    /// `None` if the key has no entry; otherwise its latest one, or the entry of another key.
    pub(super) fn candidate(&self, user: &[u8]) -> Option<Place> {
        let (bucket, bits) = self.bucket(user);
        let passes = bucket.filter.load(Ordering::Relaxed) & bits == bits;
        bucket.latest.load().filter(|_| passes)
    }

    /// Notes an entry; for the one writer. Readers rely on it only once the entry's sequence is published.
    pub(super) fn add(&self, user: &[u8], place: Place) {
        let (bucket, bits) = self.bucket(user);
        let filter = bucket.filter.load(Ordering::Relaxed);
        bucket.filter.store(filter | bits, Ordering::Relaxed);
        if let Some(earlier) = bucket.latest.load() {
            place.earlier_in_bucket().store(earlier);
        }
        bucket.latest.store(place);
    }
}
