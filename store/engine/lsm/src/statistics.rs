//! Statistics of a tree.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::compaction;
use crate::job::JobReport;
use crate::tree::Inner;
use crate::version::Level;

/// Statistics of a tree, as shown on the status page. Counters start at zero when the tree is
/// opened.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Statistics {
    /// The statistics of each level.
    pub levels: Vec<LevelStatistics>,
    /// Bytes in the active memtable.
    pub memtable_bytes: u64,
    /// The number of immutable memtables waiting to be flushed.
    pub immutable_memtables: usize,
    /// Bytes in the immutable memtables.
    pub immutable_bytes: u64,
    /// Bytes waiting for compaction.
    pub debt_bytes: u64,
    /// Bytes in the block cache.
    pub cache_bytes: u64,
    /// Block lookups served from the cache.
    pub cache_hits: u64,
    /// Block lookups that missed the cache.
    pub cache_misses: u64,
    /// Table lookups that checked a filter.
    pub filter_checks: u64,
    /// Filter checks that ruled out the key and so avoided a read.
    pub filter_skips: u64,
    /// Filter checks that were false positives.
    pub filter_misses: u64,
    /// The number of completed flushes.
    pub flushes: u64,
    /// The number of completed compactions, excluding moves.
    pub compactions: u64,
    /// The total number of parts in those compactions.
    pub compaction_parts: u64,
    /// Bytes of keys and values written.
    pub bytes_in: u64,
    /// Bytes of tables written by flushes.
    pub flush_bytes: u64,
    /// Bytes of tables read by compactions.
    pub compaction_read_bytes: u64,
    /// Bytes of tables written by compactions.
    pub compaction_write_bytes: u64,
    /// Total time for which [`Pressure`](crate::Pressure) was at its maximum.
    pub stalled: Duration,
}

impl Statistics {
    /// Returns the bytes written to tables per byte of keys and values written, or 0 if nothing was
    /// written. Compactions of data that predates opening the tree inflate the result.
    pub fn write_amplification(&self) -> f64 {
        ratio(
            self.flush_bytes + self.compaction_write_bytes,
            self.bytes_in,
        )
    }

    /// Returns the size of all tables divided by the size of the last non-empty level, or 0 if
    /// there are no tables. That level holds each key once, and the levels above it may hold newer
    /// versions of the same keys.
    pub fn space_amplification(&self) -> f64 {
        let all = self.levels.iter().map(|level| level.bytes).sum();
        let mut from_below = self.levels.iter().rev();
        let last = from_below.find(|level| level.bytes > 0);
        ratio(all, last.map_or(0, |level| level.bytes))
    }

    /// Returns the fraction of block lookups served from the cache, or 0 if there were none.
    pub fn cache_hit_rate(&self) -> f64 {
        ratio(self.cache_hits, self.cache_hits + self.cache_misses)
    }

    /// Returns the fraction of unnecessary table lookups that filters prevented, or 0 if there were
    /// none.
    pub fn filter_hit_rate(&self) -> f64 {
        ratio(self.filter_skips, self.filter_skips + self.filter_misses)
    }
}

/// Returns `part / whole`, or 0 if `whole` is 0.
fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 {
        0.0
    } else {
        part as f64 / whole as f64
    }
}

/// Collects the current statistics.
pub(crate) fn gather(inner: &Inner) -> Statistics {
    let state = inner.state();
    let level = |it: &Level| LevelStatistics {
        files: it.files.len(),
        bytes: it.bytes,
        entries: it.entries,
    };
    let cache = &inner.context.cache;
    let levels = state.version.summaries().iter().map(level);
    let mut statistics = Statistics {
        levels: levels.collect(),
        memtable_bytes: state.active.bytes(),
        immutable_memtables: state.immutables.len(),
        immutable_bytes: state.immutables.iter().map(|m| m.bytes()).sum(),
        debt_bytes: compaction::debt_bytes(&state.version, &inner.options),
        cache_bytes: cache.bytes(),
        cache_hits: cache.hits(),
        cache_misses: cache.misses(),
        filter_checks: cache.filters.checks(),
        filter_skips: cache.filters.skips(),
        filter_misses: cache.filters.misses(),
        stalled: inner.stalls.total(inner.context.env.now()),
        ..Statistics::default()
    };
    if let Some(last) = statistics.levels.last_mut() {
        let (files, garbage_bytes) = inner.values.count_and_garbage();
        last.files += files;
        last.bytes += garbage_bytes;
    }
    inner.counters.fill(&mut statistics);
    statistics
}

/// Statistics of one level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LevelStatistics {
    /// The number of tables. The last level also counts the files of large values.
    pub files: usize,
    /// The size of the tables on disk, including their large values, in bytes. The last level also
    /// counts the large values that no table refers to.
    pub bytes: u64,
    /// The number of key versions in the tables.
    pub entries: u64,
}

/// Cumulative counters of writes, flushes and compactions.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    flushes: AtomicU64,
    compactions: AtomicU64,
    compaction_parts: AtomicU64,
    bytes_in: AtomicU64,
    flush_bytes: AtomicU64,
    compaction_read_bytes: AtomicU64,
    compaction_write_bytes: AtomicU64,
}

impl Counters {
    pub(crate) fn record_write(&self, bytes: u64) {
        self.bytes_in.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn record_flush(&self, report: &JobReport) {
        self.flushes.fetch_add(1, Ordering::Relaxed);
        self.flush_bytes
            .fetch_add(report.bytes_written, Ordering::Relaxed);
    }

    pub(crate) fn record_compaction(&self, report: &JobReport, parts: usize) {
        self.compaction_parts
            .fetch_add(parts as u64, Ordering::Relaxed);
        self.compactions.fetch_add(1, Ordering::Relaxed);
        self.compaction_read_bytes
            .fetch_add(report.bytes_read, Ordering::Relaxed);
        self.compaction_write_bytes
            .fetch_add(report.bytes_written, Ordering::Relaxed);
    }

    pub(crate) fn fill(&self, statistics: &mut Statistics) {
        statistics.flushes = self.flushes.load(Ordering::Relaxed);
        statistics.compactions = self.compactions.load(Ordering::Relaxed);
        statistics.compaction_parts = self.compaction_parts.load(Ordering::Relaxed);
        statistics.bytes_in = self.bytes_in.load(Ordering::Relaxed);
        statistics.flush_bytes = self.flush_bytes.load(Ordering::Relaxed);
        statistics.compaction_read_bytes = self.compaction_read_bytes.load(Ordering::Relaxed);
        statistics.compaction_write_bytes = self.compaction_write_bytes.load(Ordering::Relaxed);
    }
}
