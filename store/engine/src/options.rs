//! Options of the engine and the standalone store.

use std::time::Duration;

use tinykv_lsm::LsmOptions;
use tinykv_wal::WalOptions;

use crate::EngineError;

/// Options of the log and the LSM tree.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EngineOptions {
    /// Options of the write-ahead log.
    pub wal: WalOptions,
    /// Options of the LSM tree.
    pub lsm: LsmOptions,
}

impl EngineOptions {
    /// Checks that the options are consistent. The error describes the problem in one sentence.
    pub fn validate(&self) -> Result<(), EngineError> {
        self.wal.validate()?;
        self.lsm.validate()?;
        Ok(())
    }
}

/// Options of a [`crate::Standalone`] store.
#[derive(Clone, Debug, PartialEq)]
pub struct StandaloneOptions {
    /// Options of the log and the LSM tree.
    pub engine: EngineOptions,
    /// Maximum total size of a batch's keys and values, in bytes. Larger batches are rejected. A
    /// batch of this size must fit in one log segment.
    pub batch_bytes_max: u64,
    /// Maximum size of the concurrent writes that are committed together, in bytes.
    pub group_bytes_max: u64,
    /// Number of threads for flushes and compactions. With 0, callers run pending background work
    /// after their own writes, which makes the store deterministic.
    pub background_threads: usize,
    /// Interval at which all tables are passed through the compaction filter, if there is one. This
    /// removes obsolete entries even from key ranges that receive no writes.
    ///
    /// Each pass rewrites every table. With zero, the filter runs only during ordinary compactions.
    pub revisit_every: Duration,
}

/// Once a day, which is rare enough that rewriting the whole store has no noticeable cost.
const FILTER_PASS_INTERVAL: Duration = Duration::from_hours(24);

impl Default for StandaloneOptions {
    fn default() -> StandaloneOptions {
        StandaloneOptions {
            engine: EngineOptions::default(),
            batch_bytes_max: 8 << 20,
            group_bytes_max: 4 << 20,
            background_threads: 2,
            revisit_every: FILTER_PASS_INTERVAL,
        }
    }
}

/// Allowance for a batch's size in the log beyond its keys and values, in bytes. It covers the
/// record and a few bytes per operation. Except in unusual cases, each operation has at least one
/// key byte.
const BATCH_OVERHEAD: u64 = 64 << 10;

impl StandaloneOptions {
    /// Returns options for a store of a few megabytes that should reserve few resources: 1 MiB log
    /// segments, 4 MiB memtables, an 8 MiB cache and one background thread.
    pub fn small() -> StandaloneOptions {
        StandaloneOptions {
            engine: EngineOptions {
                wal: WalOptions {
                    segment_bytes: 1 << 20,
                    segments_target: 8,
                    segments_max: 32,
                    segments_spare: 1,
                },
                lsm: LsmOptions {
                    memtable_bytes_max: 4 << 20,
                    cache_bytes_max: 8 << 20,
                    ..LsmOptions::default()
                },
            },
            batch_bytes_max: 512 << 10,
            group_bytes_max: 512 << 10,
            background_threads: 1,
            revisit_every: FILTER_PASS_INTERVAL,
        }
    }

    /// Checks that the options are consistent. The error describes the problem in one sentence.
    pub fn validate(&self) -> Result<(), EngineError> {
        self.engine.validate()?;
        let segment = u64::from(self.engine.wal.segment_bytes);
        let needed = self.batch_bytes_max.saturating_mul(9) / 8 + BATCH_OVERHEAD.min(segment / 4);
        if needed > segment {
            return Err(EngineError::InvalidOptions(format!(
                "batch_bytes_max is {}, too much for log segments of {segment} bytes",
                self.batch_bytes_max
            )));
        }
        if self.group_bytes_max == 0 || self.batch_bytes_max == 0 {
            return Err(EngineError::InvalidOptions(
                "batch_bytes_max and group_bytes_max must be more than 0".to_owned(),
            ));
        }
        Ok(())
    }
}
