//! The block cache, which holds uncompressed, verified blocks and filters of all tables up to a
//! byte limit.
//!
//! It is sharded and scan-resistant (the `quick_cache` crate, similar to S3-FIFO with ghost
//! entries). The hasher is fixed, so that every run of a simulation evicts the same blocks and
//! serves the same lookups without I/O.
//!
//! Index and filter partitions have a cache of their own, with up to half of the bytes, because one
//! of them serves over a hundred data blocks. Data blocks get what those and the top indexes of
//! open tables leave.

use std::collections::BTreeSet;
use std::fmt;
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use tinykv_env::StripedCounter;
use tinykv_sync::Mutex;

use crate::table::{Block, Filter, OpenFiles};

/// Memory overhead of a cache entry, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 96;
const SHARDS: usize = 16;

/// The capacities change in steps of `1 / STEPS` of their sum.
const STEPS: u64 = 64;
/// Default maximum number of open table files; see [`BlockCache::with_files_max`].
const FILES_MAX: usize = 512;

/// Identifies a block by file number and offset.
pub(crate) type CacheKey = (u64, u64);

/// A cached block or filter.
#[derive(Clone, Debug)]
pub(crate) enum CacheEntry {
    /// A data block.
    Data(Arc<Block>),
    /// An index partition.
    Index(Arc<Block>),
    /// A filter partition.
    Filter(Arc<Filter>),
}

/// The block cache, with its counters and the open table files.
pub(crate) struct BlockCache {
    data: Entries,
    metadata: Entries,
    /// A leaf lock.
    budget: Mutex<Budget>,
    hits: StripedCounter,
    misses: StripedCounter,
    pub(crate) filters: FilterCounters,
    /// The open files from which cache misses are read.
    pub(crate) files: OpenFiles,
    /// The numbers of the tables in which a read has met damage since they were last examined.
    pub(crate) suspects: Mutex<BTreeSet<u64>>,
    /// Whether damage was ever confirmed. Until then, no search for damaged tables is needed.
    was_damaged: AtomicBool,
}

type Entries = Cache<CacheKey, CacheEntry, BlockWeighter, DeterministicBuildHasher>;

#[derive(Debug, Default)]
struct Budget {
    bytes_max: u64,
    /// The size of the top indexes of open tables.
    pinned_bytes: u64,
    /// The capacities of the caches for data and metadata.
    capacities: [u64; 2],
}

/// Counters of filter effectiveness, across all tables.
#[derive(Debug, Default)]
pub(crate) struct FilterCounters {
    checks: StripedCounter,
    skips: StripedCounter,
    misses: StripedCounter,
}

impl FilterCounters {
    /// Counts a filter check. `passes` is true if the filter did not rule out the key.
    pub(crate) fn record_check(&self, passes: bool) {
        self.checks.increment();
        if !passes {
            self.skips.increment();
        }
    }

    /// Counts a false positive.
    pub(crate) fn record_false_positive(&self) {
        self.misses.increment();
    }

    pub(crate) fn checks(&self) -> u64 {
        self.checks.get()
    }

    pub(crate) fn skips(&self) -> u64 {
        self.skips.get()
    }

    pub(crate) fn misses(&self) -> u64 {
        self.misses.get()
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
        let entries = |bytes| {
            let options = OptionsBuilder::new()
                .shards(SHARDS)
                .estimated_items_capacity(usize::try_from(items).unwrap_or(usize::MAX).max(1))
                .weight_capacity(bytes)
                .build()
                .expect("both capacities are given");
            Cache::with_options(
                options,
                BlockWeighter,
                DeterministicBuildHasher,
                DefaultLifecycle::default(),
            )
        };
        BlockCache {
            data: entries(bytes_max),
            metadata: entries(bytes_max / 2),
            budget: Mutex::new(Budget {
                bytes_max,
                ..Budget::default()
            }),
            hits: StripedCounter::default(),
            misses: StripedCounter::default(),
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

    pub(crate) fn data(&self, key: CacheKey) -> Option<CacheEntry> {
        self.count(self.data.get(&key))
    }

    pub(crate) fn metadata(&self, key: CacheKey) -> Option<CacheEntry> {
        self.count(self.metadata.get(&key))
    }

    pub(crate) fn has_metadata(&self, key: CacheKey) -> bool {
        self.metadata.contains_key(&key)
    }

    fn count(&self, found: Option<CacheEntry>) -> Option<CacheEntry> {
        let counter = if found.is_some() {
            &self.hits
        } else {
            &self.misses
        };
        counter.increment();
        found
    }

    pub(crate) fn insert(&self, key: CacheKey, value: CacheEntry) {
        if matches!(value, CacheEntry::Data(_)) {
            self.data.insert(key, value);
        } else {
            self.metadata.insert(key, value);
            self.rebalance(|_| ());
        }
    }

    /// Charges the cache for the top index of a table that was opened.
    pub(crate) fn on_open(&self, pinned_bytes: u64) {
        self.rebalance(|it| it.pinned_bytes += pinned_bytes);
    }

    /// Releases a closed table's top index, and its index and filter partitions.
    pub(crate) fn on_close(&self, pinned_bytes: u64, metadata: impl Iterator<Item = CacheKey>) {
        metadata.for_each(|key| drop(self.metadata.remove(&key)));
        self.rebalance(|it| it.pinned_bytes -= pinned_bytes);
    }

    fn rebalance(&self, change: impl FnOnce(&mut Budget)) {
        let mut budget = self.budget.lock();
        change(&mut budget);
        let step = (budget.bytes_max / STEPS).max(1);
        // Reads need some cache, however many tables are open.
        let shared = budget
            .bytes_max
            .saturating_sub(budget.pinned_bytes / step * step)
            .max(budget.bytes_max / 4);
        let used = self
            .metadata
            .weight()
            .next_multiple_of(step)
            .min(shared / 2);
        let capacities = [shared - used, shared / 2];
        if std::mem::replace(&mut budget.capacities, capacities) != capacities {
            self.data.set_capacity(capacities[0]);
            self.metadata.set_capacity(capacities[1]);
        }
    }

    pub(crate) fn on_damage(&self) {
        self.was_damaged.store(true, Ordering::Release);
    }

    pub(crate) fn was_damaged(&self) -> bool {
        self.was_damaged.load(Ordering::Acquire)
    }

    pub(crate) fn resize(&self, bytes_max: u64) {
        self.rebalance(|it| it.bytes_max = bytes_max);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.data.weight() + self.metadata.weight()
    }

    pub(crate) fn hits(&self) -> u64 {
        self.hits.get()
    }

    pub(crate) fn misses(&self) -> u64 {
        self.misses.get()
    }
}

#[derive(Clone, Copy, Debug)]
struct BlockWeighter;

impl Weighter<CacheKey, CacheEntry> for BlockWeighter {
    fn weight(&self, _: &CacheKey, value: &CacheEntry) -> u64 {
        let bytes = match value {
            CacheEntry::Data(block) | CacheEntry::Index(block) => block.size(),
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
