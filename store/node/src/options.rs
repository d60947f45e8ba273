//! Settings of a node.

use std::time::Duration;

use tinykv_engine::EngineOptions;
use tinykv_process::failure::Failure;
use tinykv_process::memory::{MEMTABLES, Shares};

/// Settings of a [`crate::node::Node`]. Values that operators should not tune are constants in the
/// modules that use them.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// Number of threads that own Raft groups. Default: half of the processors, at least 1.
    pub shards: usize,
    /// Number of threads for reads that block on the disk. Default: two more than twice the
    /// processors, at least 6.
    pub pool_threads: usize,
    /// Number of threads for flushes and compactions; one is reserved for flushes. Default: half of
    /// the processors, at least 2.
    pub maintenance_threads: usize,
    /// Maximum number of bytes queued for the log thread. Above it, commands are rejected as busy
    /// and Raft messages are dropped. Default: 64 MiB.
    pub log_queue_bytes_max: usize,
    /// Maximum bytes of Raft messages queued for a shard, or for a lane to another store. Further messages
    /// are dropped. Default: 64 MiB.
    pub message_queue_bytes_max: usize,
    /// The smallest [reserve](crate::storage::reserve) of free disk space, in bytes. With 0, the disk
    /// never counts as full. Default: 128 MiB.
    pub disk_reserve_bytes: u64,
    /// Initial rate limit for all snapshots in each direction, in bytes per second. Default: 400 MiB.
    pub snapshot_bytes_per_second: u64,
    /// Maximum time that [`crate::node::Node::shutdown`] waits for leadership transfers. Default: 3
    /// s.
    pub evict_time_max: Duration,
    /// Whether leaders serve reads under their lease, which trusts the clock. Otherwise a majority
    /// confirms each read. Default: `false`.
    pub lease_reads: bool,
}

/// The default of [`NodeOptions::disk_reserve_bytes`], which every store uses.
pub const DISK_RESERVE_BYTES: u64 = 128 << 20;

impl Default for NodeOptions {
    fn default() -> NodeOptions {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        NodeOptions {
            shards: (processors / 2).max(1),
            pool_threads: processors.max(2) * 2 + 2,
            maintenance_threads: (processors / 2).max(2),
            log_queue_bytes_max: 64 << 20,
            message_queue_bytes_max: 64 << 20,
            disk_reserve_bytes: DISK_RESERVE_BYTES,
            snapshot_bytes_per_second: 400 << 20,
            evict_time_max: Duration::from_secs(3),
            lease_reads: false,
        }
    }
}

impl NodeOptions {
    /// Checks that the settings are within their valid ranges.
    ///
    /// # Errors
    /// [`Failure::Configuration`] with one sentence that names the setting.
    pub fn validate(&self) -> Result<(), Failure> {
        let rules = [
            (self.shards >= 1, "shards must be at least 1"),
            (self.shards <= 256, "shards must be at most 256"),
            (self.pool_threads >= 1, "pool_threads must be at least 1"),
            (
                self.maintenance_threads >= 2,
                "maintenance_threads must be at least 2",
            ),
            (
                self.log_queue_bytes_max >= 1 << 20,
                "log_queue_bytes_max must be at least 1 MiB",
            ),
            (
                self.snapshot_bytes_per_second >= 1 << 10,
                "snapshot_bytes_per_second must be at least 1 KiB",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            None => Ok(()),
            Some((_, sentence)) => Err(Failure::configuration(sentence)),
        }
    }
}

/// Returns the number of compactions that `threads` for maintenance may run at once, within a `budget` of
/// memory in bytes. One thread is for flushes. Below the engine's default, the threads are the limit.
fn compactions_max(threads: usize, budget: u64) -> usize {
    /// A compaction has buffers for each input and for its output, which no share accounts for.
    const BUDGET_PER_COMPACTION: u64 = 256 << 20;
    let affordable = usize::try_from(budget / BUDGET_PER_COMPACTION).unwrap_or(usize::MAX);
    let default = EngineOptions::default().lsm.compactions_max;
    (threads - 1).min(affordable).max(default)
}

/// Applies the memory budget and the number of processors to the engine's options.
pub fn limit_engine(shares: &Shares, options: &mut EngineOptions) {
    let compactions = compactions_max(NodeOptions::default().maintenance_threads, shares.budget);
    options.lsm.compactions_max = compactions;
    options.lsm.compaction_parts_max = compactions;
    options.lsm.cache_bytes_max = shares.cache;
    options.lsm.memtable_bytes_max = shares.memtable;
    // Level 0 then rewrites at most twice its own size.
    options.lsm.level_base_bytes = 2 * options.lsm.l0_compaction_files as u64 * shares.memtable;
    options.lsm.immutable_memtables_max = MEMTABLES as usize - 1;
}

/// Applies the queues' shares of the memory budget to the node's options.
#[must_use]
pub fn limit_node(shares: &Shares, options: NodeOptions) -> NodeOptions {
    NodeOptions {
        log_queue_bytes_max: usize::try_from(shares.log_queue).unwrap_or(usize::MAX),
        message_queue_bytes_max: shares.message_queue_bytes_max(),
        ..options
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compactions_follow_the_threads_and_the_memory() {
        assert_eq!(compactions_max(2, 64 << 30), 4);
        assert_eq!(compactions_max(16, 64 << 30), 15);
        assert_eq!(compactions_max(16, 2 << 30), 8);
    }

    #[test]
    fn every_memory_budget_yields_valid_options() {
        for mib in [96, 100, 128, 200, 512, 1000, 5000, 100_000, 1 << 23] {
            let shares = Shares::from_budget(mib << 20);
            let mut options = EngineOptions::default();
            limit_engine(&shares, &mut options);
            options.validate().expect("valid");
            let node = limit_node(&shares, NodeOptions::default());
            assert_eq!(node.validate(), Ok(()), "{mib} MiB");
        }
    }
}
