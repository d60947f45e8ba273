//! Derives the options of the engine and the node from a store's settings and limits.

use std::sync::Arc;

use tinykv_engine::EngineOptions;
use tinykv_node::options::{NodeOptions, limit_engine, limit_node};
use tinykv_process::settings::Switch;
use tinykv_process::{descriptors, memory};
use tinykv_replica::{ShardConfig, StoreId};

use super::config::Settings;
use crate::raw::expiry::{self, Expiry};

/// Write rate per processor for flushes and compactions that are not urgent, in bytes per second.
const BACKGROUND_RATE_PER_PROCESSOR: u64 = 8 << 20;

/// Returns the options for the log and the engine, within the process's resource limits.
pub(super) fn engine_options(expiry: &Arc<Expiry>, shares: &memory::Shares) -> EngineOptions {
    let mut options = expiry::engine_options(expiry);
    options.lsm.open_tables_max = descriptors::shares().tables;
    // Flushes and compactions that are not urgent leave most of each processor to requests.
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let rate = &mut options.lsm.compaction_bytes_per_second_min;
    *rate = (*rate).min(processors as u64 * BACKGROUND_RATE_PER_PROCESSOR);
    limit_engine(shares, &mut options);
    options
}

pub(super) fn node_options(settings: &Settings, shares: &memory::Shares) -> NodeOptions {
    let defaults = NodeOptions::default();
    limit_node(
        shares,
        NodeOptions {
            shards: settings.shards.map_or(defaults.shards, usize::from),
            lease_reads: settings.lease_reads == Switch::On,
            ..defaults
        },
    )
}

pub(super) fn shard_config(settings: &Settings, store: StoreId) -> ShardConfig {
    let mut shard = ShardConfig::new(store, 0);
    shard.defers_commit_notices = true;
    shard.observe = true;
    shard.uses_support = true;
    shard.hibernate_after_ticks = settings.hibernate_after_ticks(shard.tick);
    shard
}
