//! The process's memory budget and its division among components.
//!
//! The budget comes from `--memory`, else from the container's limit, else it is half of the
//! machine's memory. It is divided once, at startup ([`Shares`]). Running calls and their responses
//! reserve from a [`MemoryPool`]. Memory that cannot be allotted in advance, such as small requests,
//! is limited by [`MemoryMonitor`], which monitors actual usage.

mod allocator;
mod guard;
mod limit;
mod pool;

use std::fmt;

use crate::failure::Failure;

pub use guard::{COMMAND_BYTES_WHILE_LOW, MemoryMonitor, resident_bytes};
pub use limit::{container_budget, system_budget};
pub use pool::{MemoryPool, Reservation};

/// The message size limit that services should configure: the largest value plus overhead.
pub const DECODE_BYTES_MAX: usize = 16 << 20;

/// The size up to which a response needs no [`Reservation`]. Small calls thus never wait for large ones.
pub const UNRESERVED_BYTES_MAX: usize = 64 << 10;

/// The smallest budget with which a store can serve every valid request, in bytes.
pub const BUDGET_MIN: u64 = 96 << 20;

/// Memory used by a process without any data, in bytes: code, threads and log buffers.
const BASE_BYTES: u64 = 44 << 20;

/// Memory of a replica without its boundaries, in bytes: its Raft group, its part of the log's index,
/// its entries in the directory, and its timeline.
const REGION_BYTES: u64 = 16 << 10;

/// The number of copies that a store keeps of a region's boundaries.
const BOUNDARY_COPIES: u64 = 8;

/// The share of the regions in the smallest budget, in bytes. It grows by three quarters of any further memory,
/// up to a quarter of the budget. Calls then start without a wait.
const REGIONS_BYTES_MIN: u64 = 8 << 20;

/// Returns the memory that a store needs for a replica, in bytes. `boundary_bytes` is the length of the
/// region's start plus that of its end.
pub fn region_bytes(boundary_bytes: usize) -> u64 {
    REGION_BYTES + BOUNDARY_COPIES * boundary_bytes as u64
}

/// The division of the memory budget. All sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    /// The total budget.
    pub budget: u64,
    /// The cache of uncompressed table blocks. It is sized from the remainder, so a larger machine
    /// has a larger cache.
    pub cache: u64,
    /// The limit for a store's replicas, as [`region_bytes`] counts them. It overlaps the cache. Placement
    /// enforces it, and a store that starts with more replicas keeps them.
    pub regions: u64,
    /// The size of one memtable; there are up to [`MEMTABLES`].
    pub memtable: u64,
    /// The limit for commands in flight.
    pub commands: u64,
    /// The limit for records queued for the log.
    pub log_queue: u64,
    /// The limit for the commands and responses of Redis clients.
    pub resp: u64,
    /// The limit for running reads, Redis commands and transactions, with their unsent responses. It
    /// overlaps the cache, which [shrinks](Shares::cache_beside) meanwhile.
    pub calls: u64,
    /// The flow-control window of a stream.
    pub stream_window: u32,
}

/// Maximum number of memtables: the active one and those waiting to be flushed.
pub const MEMTABLES: u64 = 5;

impl Shares {
    /// Divides a budget. A budget below [`BUDGET_MIN`] is raised to that minimum.
    pub fn from_budget(budget: u64) -> Shares {
        const MIB: u64 = 1 << 20;
        let budget = budget.max(BUDGET_MIN);
        // Larger memtables would only delay log truncation.
        let memtable = (budget / 5 / MEMTABLES).min(64 * MIB);
        // The largest command is 9 MiB.
        let commands = (budget / 12).clamp(10 * MIB, 64 * MIB);
        let log_queue = (budget / 16).clamp(8 * MIB, 64 * MIB);
        let resp = (budget / 16).clamp(8 * MIB, 256 * MIB);
        let others = BASE_BYTES + memtable * MEMTABLES + commands + log_queue + resp;
        // The rest is for responses and the allocator, which rounds blocks up by a fifth.
        // A full cache alone must not trigger memory throttling.
        let cache = (budget.saturating_sub(others) / 5 * 3).max(4 * MIB);
        let window = (budget / 512).min(4 * MIB);
        Shares {
            budget,
            cache,
            regions: (budget / 4).min(REGIONS_BYTES_MIN + (budget - BUDGET_MIN) / 4 * 3),
            memtable,
            commands,
            log_queue,
            resp,
            calls: (budget.saturating_sub(128 * MIB) / 2).clamp(32 * MIB, 2048 * MIB),
            stream_window: u32::try_from(window).expect("at most 4 MiB"),
        }
    }

    /// Returns this process's shares of the `given` budget, or by default of the system's budget.
    ///
    /// # Errors
    /// [`Failure::Configuration`] if `given` is less than [`BUDGET_MIN`].
    pub fn for_process(given: Option<u64>) -> Result<Shares, Failure> {
        let budget = match given {
            Some(given) if given < BUDGET_MIN => {
                return Err(Failure::configuration(format!(
                    "--memory of {} MiB is too small; at least {} MiB are needed",
                    given >> 20,
                    BUDGET_MIN >> 20
                )));
            }
            Some(given) => given,
            None => system_budget(),
        };
        if budget < BUDGET_MIN {
            tracing::warn!(
                limit_mib = budget >> 20,
                "the container has too little memory: the process may be killed; it needs {} MiB",
                BUDGET_MIN >> 20
            );
        }
        let shares = Shares::from_budget(budget);
        tracing::info!("memory: {shares}");
        Ok(shares)
    }

    /// Returns the size of the cache while calls and regions have `reserved` bytes. An eighth of the
    /// share for calls takes nothing from it.
    pub fn cache_beside(&self, reserved: u64) -> u64 {
        let taken = reserved.saturating_sub(self.calls / 8);
        self.cache.saturating_sub(taken).max(self.cache / 4)
    }

    /// Returns the limit for each queue of Raft messages. It has room for the largest command.
    pub fn message_queue_bytes_max(&self) -> usize {
        (self.budget / 16).clamp(12 << 20, 64 << 20) as usize
    }

    /// Returns the limit for the large gRPC requests that are being read or executed. Their decoded entries
    /// may take as much again.
    pub fn request_bytes_max(&self) -> usize {
        usize::try_from(self.budget / 16).unwrap_or(usize::MAX)
    }

    /// Returns the limit for each of the minor caches: scripts, interpreters and recent changes.
    pub fn minor_cache_bytes_max(&self) -> usize {
        (self.budget / 64).clamp(2 << 20, 16 << 20) as usize
    }

    /// Returns the maximum size of a client message that is decoded. It exceeds the largest valid
    /// request, so that an oversized value gets an explicit error. Some clients retry a call whose
    /// message was not read.
    pub fn message_bytes_max(&self) -> usize {
        let share = usize::try_from(self.budget / 16).unwrap_or(usize::MAX);
        share.clamp(DECODE_BYTES_MAX, 4 * DECODE_BYTES_MAX)
    }
}

impl fmt::Display for Shares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} MiB in all; cache {}, memtables {MEMTABLES} × {}, commands {}, log {}, RESP {}, calls {}; \
             at most: regions {}, large requests {}, each queue of Raft messages {}, each minor cache {}",
            self.budget >> 20,
            self.cache >> 20,
            self.memtable >> 20,
            self.commands >> 20,
            self.log_queue >> 20,
            self.resp >> 20,
            self.calls >> 20,
            self.regions >> 20,
            self.request_bytes_max() >> 20,
            self.message_queue_bytes_max() >> 20,
            self.minor_cache_bytes_max() >> 20
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budgets_are_divided_into_the_expected_shares() {
        // In MiB: budget; cache, memtable, commands, log queue, RESP, window in KiB.
        let table = [
            (0, [4, 3, 10, 8, 8, 192]),
            (96, [4, 3, 10, 8, 8, 192]),
            (128, [19, 5, 10, 8, 8, 256]),
            (512, [155, 20, 42, 32, 32, 1024]),
            (1 << 10, [349, 40, 64, 64, 64, 2048]),
            (4 << 10, [2008, 64, 64, 64, 256, 4096]),
            (64 << 10, [38872, 64, 64, 64, 256, 4096]),
        ];
        for (budget, expected) in table {
            let shares = Shares::from_budget(budget << 20);
            let found = [
                shares.cache >> 20,
                shares.memtable >> 20,
                shares.commands >> 20,
                shares.log_queue >> 20,
                shares.resp >> 20,
                u64::from(shares.stream_window) >> 10,
            ];
            assert_eq!(found, expected, "{budget} MiB");
        }
    }

    #[test]
    fn the_cache_makes_room_for_calls() {
        for mib in [128, 200, 512, 1000, 2048, 5000, 100_000] {
            let shares = Shares::from_budget(mib << 20);
            assert_eq!(shares.cache_beside(shares.calls / 8), shares.cache);
            let others =
                BASE_BYTES + shares.memtable * MEMTABLES + shares.commands + shares.log_queue;
            assert!(
                others + shares.calls + shares.cache_beside(shares.calls) <= shares.budget,
                "{mib} MiB"
            );
        }
    }

    #[test]
    fn regions_within_their_share_delay_no_call() {
        for mib in [96, 100, 117, 128, 200, 512, 1000, 5000, 100_000] {
            let shares = Shares::from_budget(mib << 20);
            let cache = shares.cache_beside(shares.regions);
            let full = BASE_BYTES + shares.regions + cache / 4 * 5 + 2 * shares.memtable;
            let threshold = MemoryMonitor::new(&shares).pressure_threshold();
            assert!(full < threshold, "{mib} MiB: {shares:?}");
            assert!(shares.regions / region_bytes(0) >= 512, "{mib} MiB");
        }
    }

    #[test]
    fn shares_fit_the_budget() {
        for mib in [96, 100, 128, 200, 512, 1000, 5000, 100_000, 1 << 23] {
            let shares = Shares::from_budget(mib << 20);
            let memtables = shares.memtable * MEMTABLES;
            let sum = shares.cache + memtables + shares.commands + shares.log_queue + shares.resp;
            assert!(sum + BASE_BYTES <= shares.budget, "{mib} MiB: {shares:?}");
            // These are rarely full. A small budget leaves their sum to the monitor.
            let peaks = shares.request_bytes_max()
                + shares.message_queue_bytes_max()
                + 3 * shares.minor_cache_bytes_max();
            assert!(
                mib < 512 || sum + BASE_BYTES + peaks as u64 <= shares.budget,
                "{mib} MiB: {shares:?}"
            );
            // Otherwise a store whose cache is full would serve one request at a time.
            let full = BASE_BYTES + shares.cache / 4 * 5 + 2 * shares.memtable;
            let short = MemoryMonitor::new(&shares).pressure_threshold();
            assert!(full < short, "{mib} MiB: {shares:?}");
        }
    }
}
