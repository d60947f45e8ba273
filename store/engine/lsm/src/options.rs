//! The options of a tree.

use std::sync::Arc;

use crate::{CompactionFilter, LsmError, PrefixRule};

/// The compression of blocks on disk.
///
/// A block that would shrink by less than an eighth is stored uncompressed. In a long run of such
/// blocks, compression is attempted only for every eighth one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// No compression.
    None,
    /// LZ4 block format.
    Lz4,
    /// Zstandard, which is smaller than LZ4 but several times slower to write and read. It suits
    /// the last level, which holds nearly all data and is rewritten least often.
    Zstd,
}

/// The kind of filter that tables carry to avoid unnecessary reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilterKind {
    /// No filter. Every lookup within a table's key range reads the table.
    None,
    /// A binary fuse filter over whole user keys, with about 9 bits per key and 0.4% false
    /// positives.
    WholeKey,
    /// A binary fuse filter over the key prefixes that the rule extracts, for keys that end in a
    /// version. [`Snapshot::iter_versions`](crate::Snapshot::iter_versions) also uses it.
    Prefix(PrefixRule),
}

/// The options of a tree. None of them affects the format of existing files, so a tree may be
/// reopened with different options.
#[derive(Clone, Debug, PartialEq)]
pub struct LsmOptions {
    /// Size at which a memtable is sealed and queued for flushing, in bytes, including bookkeeping
    /// overhead.
    pub memtable_bytes_max: u64,
    /// Number of immutable memtables at which [`Pressure`](crate::Pressure) reaches its maximum and
    /// writes should stop.
    pub immutable_memtables_max: usize,
    /// Target size of a data block before compression, in bytes.
    pub block_bytes: usize,
    /// Number of entries between restart points, at which a data block stores the whole key.
    pub block_restart_interval: usize,
    /// Target size of an index partition before compression, in bytes. Filters are partitioned at
    /// the same keys.
    pub index_partition_bytes: usize,
    /// Compression of data blocks in the levels above the last.
    pub compression: Compression,
    /// Compression of data blocks in the last level.
    pub compression_last_level: Compression,
    /// The kind of filter in newly written tables.
    pub filter: FilterKind,
    /// Capacity of the block cache that all tables share, in uncompressed bytes.
    pub cache_bytes_max: u64,
    /// Maximum number of open table files. At the limit, opening a file closes another.
    pub open_tables_max: usize,
    /// Number of levels, including level 0. It must be between 2 and 16.
    pub levels: usize,
    /// Target size of the first non-empty level below level 0, in bytes.
    pub level_base_bytes: u64,
    /// Ratio between the target sizes of adjacent levels. The ratio of the last two is at least 8, and all
    /// ratios grow if there are too few levels.
    pub level_multiplier: u64,
    /// Size on disk at which a compaction starts a new table, in bytes. It includes the large values to
    /// which the table refers.
    pub table_bytes_max: u64,
    /// Number of level 0 tables that triggers a compaction.
    pub l0_compaction_files: usize,
    /// Number of level 0 tables at which back-pressure begins. The tables of one ingest count as one.
    pub l0_slowdown_files: usize,
    /// Number of level 0 tables at which [`Pressure`](crate::Pressure) reaches its maximum and
    /// writes should stop.
    pub l0_stop_files: usize,
    /// Pending compaction bytes at which back-pressure begins.
    pub debt_slowdown_bytes: u64,
    /// Pending compaction bytes at which [`Pressure`](crate::Pressure) reaches its maximum and
    /// writes should stop.
    pub debt_stop_bytes: u64,
    /// Maximum number of concurrent compactions and compaction parts.
    pub compactions_max: usize,
    /// Combined write rate of compactions while none is urgent, in bytes per second, or 0 for no
    /// limit.
    ///
    /// The limit rises with the backlog and is lifted when back-pressure begins. A flush that runs
    /// concurrently with writes starts at the same rate. The limit applies only to jobs run with
    /// [`Job::run_paced`](crate::Job::run_paced).
    pub compaction_bytes_per_second_min: u64,
    /// Maximum number of parts into which a large compaction is split for concurrent threads.
    pub compaction_parts_max: usize,
    /// The filter that selects entries for compactions to drop. With `None`, they keep everything
    /// that was not deleted.
    pub compaction_filter: Option<Arc<dyn CompactionFilter>>,
    /// Size of the MANIFEST at which a new one is started, in bytes.
    pub manifest_bytes_max: u64,
}

impl Default for LsmOptions {
    fn default() -> LsmOptions {
        LsmOptions {
            memtable_bytes_max: 64 << 20,
            immutable_memtables_max: 4,
            block_bytes: 4 << 10,
            block_restart_interval: 16,
            index_partition_bytes: 4 << 10,
            compression: Compression::Lz4,
            compression_last_level: Compression::Zstd,
            filter: FilterKind::WholeKey,
            cache_bytes_max: 256 << 20,
            open_tables_max: 512,
            levels: 7,
            level_base_bytes: 256 << 20,
            level_multiplier: 4,
            table_bytes_max: 64 << 20,
            l0_compaction_files: 4,
            l0_slowdown_files: 8,
            l0_stop_files: 24,
            debt_slowdown_bytes: 8 << 30,
            debt_stop_bytes: 64 << 30,
            compactions_max: 4,
            compaction_bytes_per_second_min: 64 << 20,
            compaction_parts_max: 4,
            compaction_filter: None,
            manifest_bytes_max: 16 << 20,
        }
    }
}

impl LsmOptions {
    /// Returns the size that no new table exceeds by more than one write, with its large values.
    pub(crate) fn table_weight_max(&self) -> u64 {
        self.table_bytes_max.max(self.memtable_bytes_max)
    }

    /// Checks that the options are consistent. The error names the invalid option.
    pub fn validate(&self) -> Result<(), LsmError> {
        let rules: [(bool, &str); 15] = [
            (
                self.memtable_bytes_max >= 1 << 10,
                "memtable_bytes_max must be at least 1 KiB",
            ),
            (
                self.immutable_memtables_max >= 1,
                "immutable_memtables_max must be at least 1",
            ),
            (
                (64..=1 << 20).contains(&self.block_bytes),
                "block_bytes must be between 64 bytes and 1 MiB",
            ),
            (
                (1..=1 << 10).contains(&self.block_restart_interval),
                "block_restart_interval must be between 1 and 1024",
            ),
            (
                (64..=1 << 24).contains(&self.index_partition_bytes),
                "index_partition_bytes must be between 64 bytes and 16 MiB",
            ),
            (
                self.open_tables_max >= 1,
                "open_tables_max must be at least 1",
            ),
            (
                (2..=16).contains(&self.levels),
                "levels must be between 2 and 16",
            ),
            (
                self.level_base_bytes > 0,
                "level_base_bytes must be more than 0",
            ),
            (
                self.level_multiplier >= 2,
                "level_multiplier must be at least 2",
            ),
            (
                self.table_bytes_max >= 1 << 10,
                "table_bytes_max must be at least 1 KiB",
            ),
            (
                self.l0_compaction_files >= 1
                    && self.l0_compaction_files <= self.l0_slowdown_files
                    && self.l0_slowdown_files < self.l0_stop_files,
                "l0_compaction_files, l0_slowdown_files and l0_stop_files must be ascending",
            ),
            (
                self.debt_slowdown_bytes < self.debt_stop_bytes,
                "debt_slowdown_bytes must be less than debt_stop_bytes",
            ),
            (
                self.compactions_max >= 1,
                "compactions_max must be at least 1",
            ),
            (
                self.compaction_bytes_per_second_min == 0
                    || self.compaction_bytes_per_second_min >= 1 << 20,
                "compaction_bytes_per_second_min must be 0 or at least 1 MiB",
            ),
            (
                self.compaction_parts_max >= 1,
                "compaction_parts_max must be at least 1",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            None => Ok(()),
            Some((_, reason)) => Err(LsmError::InvalidOptions {
                reason: (*reason).to_owned(),
            }),
        }
    }
}
