//! A hash index over the keys of a skip list, which avoids most searches and their cache misses.
//!
//! Each bucket has a chain of its entries, latest first, and a Bloom filter of their keys. The list
//! is searched only if the filter matches and the chain is too long to scan.

use std::sync::atomic::{AtomicU64, Ordering};

use xxhash_rust::xxh3::xxh3_64;

use super::entries::{AtomicNodePtr, NodePtr};
use crate::prefetch::prefetch;

/// Bytes of list capacity per bucket. A bucket itself takes 16 bytes.
const LIST_BYTES_PER_BUCKET: u64 = 256;
const BUCKETS_MAX: u64 = 1 << 20;

/// A fixed-size hash table of entry chains.
pub(super) struct Index(Box<[Bucket]>);

struct Bucket {
    filter: AtomicU64,
    latest: AtomicNodePtr,
}

impl Index {
    /// Creates an index for a list of about `list_bytes` bytes.
    pub(super) fn new(list_bytes: u64) -> Index {
        let count = (list_bytes / LIST_BYTES_PER_BUCKET).clamp(1, BUCKETS_MAX);
        // SAFETY: all zeros is an empty filter and a null pointer. This way, untouched pages use no
        // memory.
        Index(unsafe { Box::new_zeroed_slice(count as usize).assume_init() })
    }

    /// Returns a key's bucket and its bits in that bucket's filter.
    fn bucket(&self, user: &[u8]) -> (&Bucket, u64) {
        let hash = xxh3_64(user);
        let at = ((hash >> 32) * self.0.len() as u64) >> 32;
        let bit = |shift: u32| 1 << ((hash >> shift) & 63);
        (&self.0[at as usize], bit(0) | bit(6) | bit(12))
    }

    pub(super) fn prefetch(&self, user: &[u8]) {
        prefetch(self.bucket(user).0, size_of::<Bucket>());
    }

    /// Returns `None` if the key has no entry. Otherwise returns the bucket's latest entry, which
    /// may belong to another key.
    pub(super) fn candidate(&self, user: &[u8]) -> Option<NodePtr> {
        let (bucket, bits) = self.bucket(user);
        let passes = bucket.filter.load(Ordering::Relaxed) & bits == bits;
        bucket.latest.load().filter(|_| passes)
    }

    /// Adds an entry. Readers rely on the entry only once its sequence number is published.
    pub(super) fn add(&self, user: &[u8], place: NodePtr) {
        let (bucket, bits) = self.bucket(user);
        if bucket.filter.load(Ordering::Relaxed) & bits != bits {
            bucket.filter.fetch_or(bits, Ordering::Relaxed);
        }
        loop {
            let earlier = bucket.latest.load();
            place.earlier_in_bucket().store(earlier);
            if bucket.latest.try_replace(earlier, place) {
                return;
            }
        }
    }
}
