//! The block cache, which holds uncompressed, verified blocks and filters of all tables up to a
//! byte limit.
//!
//! It is sharded and scan-resistant (the `quick_cache` crate, similar to S3-FIFO with ghost
//! entries). The hasher is fixed, so that every run of a simulation evicts the same blocks and
//! serves the same lookups without I/O.

use std::collections::BTreeSet;
use std::fmt;
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use tinykv_sync::Mutex;

use crate::table::{Block, Filter, OpenFiles};

/// Memory overhead of a cache entry, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 96;
const SHARDS: usize = 16;
/// Default maximum number of open table files; see [`BlockCache::with_files_max`].
const FILES_MAX: usize = 512;

/// Identifies a block by file number and offset.
pub(crate) type CacheKey = (u64, u64);

/// A cached block or filter.
#[derive(Clone, Debug)]
pub(crate) enum CacheEntry {
    /// A data block or an index block.
    Block(Arc<Block>),
    /// A filter partition.
    Filter(Arc<Filter>),
}

/// The block cache, with its counters and the open table files.
pub(crate) struct BlockCache {
    cache: Cache<CacheKey, CacheEntry, BlockWeighter, DeterministicBuildHasher>,
    hits: AtomicU64,
    misses: AtomicU64,
    pub(crate) filters: FilterCounters,
    /// The open files from which cache misses are read.
    pub(crate) files: OpenFiles,
    /// The numbers of the tables in which a read has met damage since they were last examined.
    pub(crate) suspects: Mutex<BTreeSet<u64>>,
    /// Whether damage was ever confirmed. Until then, no search for damaged tables is needed.
    was_damaged: AtomicBool,
}

/// Counters of filter effectiveness, across all tables.
#[derive(Debug, Default)]
pub(crate) struct FilterCounters {
    checks: AtomicU64,
    skips: AtomicU64,
    misses: AtomicU64,
}

impl FilterCounters {
    /// Counts a filter check. `passes` is true if the filter did not rule out the key.
    pub(crate) fn record_check(&self, passes: bool) {
        self.checks.fetch_add(1, Ordering::Relaxed);
        if !passes {
            self.skips.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts a false positive.
    pub(crate) fn record_false_positive(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn checks(&self) -> u64 {
        self.checks.load(Ordering::Relaxed)
    }

    pub(crate) fn skips(&self) -> u64 {
        self.skips.load(Ordering::Relaxed)
    }

    pub(crate) fn misses(&self) -> u64 {
        self.misses.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for BlockCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BlockCache")
            .field("bytes", &self.bytes())
            .finish_non_exhaustive()
    }
}

impl BlockCache {
    pub(crate) fn new(bytes_max: u64, block_bytes: usize) -> BlockCache {
        let items = bytes_max / (block_bytes + ENTRY_OVERHEAD_BYTES) as u64;
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .estimated_items_capacity(usize::try_from(items).unwrap_or(usize::MAX).max(1))
            .weight_capacity(bytes_max)
            .build()
            .expect("both capacities are given");
        BlockCache {
            cache: Cache::with_options(
                options,
                BlockWeighter,
                DeterministicBuildHasher,
                DefaultLifecycle::default(),
            ),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            filters: FilterCounters::default(),
            files: OpenFiles::new(FILES_MAX),
            suspects: Mutex::default(),
            was_damaged: AtomicBool::new(false),
        }
    }

    /// Sets the maximum number of open table files.
    pub(crate) fn with_files_max(self, files_max: usize) -> BlockCache {
        BlockCache {
            files: OpenFiles::new(files_max),
            ..self
        }
    }

    pub(crate) fn get(&self, key: CacheKey) -> Option<CacheEntry> {
        let found = self.cache.get(&key);
        let counter = if found.is_some() {
            &self.hits
        } else {
            &self.misses
        };
        counter.fetch_add(1, Ordering::Relaxed);
        found
    }

    pub(crate) fn insert(&self, key: CacheKey, value: CacheEntry) {
        self.cache.insert(key, value);
    }

    pub(crate) fn on_damage(&self) {
        self.was_damaged.store(true, Ordering::Release);
    }

    pub(crate) fn was_damaged(&self) -> bool {
        self.was_damaged.load(Ordering::Acquire)
    }

    pub(crate) fn resize(&self, bytes_max: u64) {
        self.cache.set_capacity(bytes_max);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.cache.weight()
    }

    pub(crate) fn hits(&self) -> u64 {
        self.hits.load(Ordering::Relaxed)
    }

    pub(crate) fn misses(&self) -> u64 {
        self.misses.load(Ordering::Relaxed)
    }
}

#[derive(Clone, Copy, Debug)]
struct BlockWeighter;

impl Weighter<CacheKey, CacheEntry> for BlockWeighter {
    fn weight(&self, _: &CacheKey, value: &CacheEntry) -> u64 {
        let bytes = match value {
            CacheEntry::Block(block) => block.size(),
            CacheEntry::Filter(filter) => filter.size(),
        };
        (bytes + ENTRY_OVERHEAD_BYTES) as u64
    }
}

/// A deterministic hasher builder.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DeterministicBuildHasher;

impl BuildHasher for DeterministicBuildHasher {
    type Hasher = DeterministicHasher;

    fn build_hasher(&self) -> DeterministicHasher {
        DeterministicHasher(0)
    }
}

/// A multiply-and-mix hasher for keys of a few integers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeterministicHasher(u64);

impl Hasher for DeterministicHasher {
    fn finish(&self) -> u64 {
        let mixed = (self.0 ^ (self.0 >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed ^ (mixed >> 29)
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(23) ^ word).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    }
}
