//! Delays requests while the process is close to its memory budget.
//!
//! The shares limit the memory that is accounted for. This module limits the rest by monitoring
//! resident memory. Near the budget, the process serves one large client request at a time, or
//! small ones of the same total size, and the others wait. Memory then cannot grow much further,
//! and requests make progress even if usage never drops.
//!
//! A store may start with more regions than their share holds. Waiting frees none of that memory, so it
//! restricts the pools, but makes no request wait for memory to drop.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::unistd::{SysconfVar, sysconf};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::sync::watch;

use crate::huge_pages;
use crate::process::Stop;
use crate::spawn::Tasks;

use super::{MemoryPool, Shares, allocator};

/// Minimum and maximum interval between two samples of resident memory.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The fastest growth that the interval allows for, in bytes per millisecond.
const GROWTH_MAX: u64 = 4 << 20;

/// The file whose first fields, in pages, are: total size, resident, resident and file-backed.
const STATM: &str = "/proc/self/statm";

/// Minimum unused budget at which requests start to wait, in bytes. Requests in flight still
/// allocate, and a container also counts the executable and the socket buffers.
const HEADROOM_MIN: u64 = 32 << 20;

/// The bytes of the commands in flight while memory is low. A larger command runs alone.
pub const COMMAND_BYTES_WHILE_LOW: usize = 1 << 20;

/// The fraction of their share that calls get while memory is low.
const CALLS_FRACTION_WHILE_LOW: usize = 4;

/// A monitor of the process's memory usage against its budget. Clones share the same state.
#[derive(Clone, Debug)]
pub struct MemoryMonitor {
    shares: Shares,
    /// The resident size at which memory counts as low, in bytes.
    pressure_threshold: u64,
    resident: Arc<AtomicU64>,
    /// The memory of the regions beyond their share, in bytes.
    regions_excess: Arc<AtomicU64>,
    /// Whether memory is low even without `regions_excess`.
    must_wait: Arc<watch::Sender<bool>>,
    waits: Counter,
    calls: MemoryPool,
    commands: MemoryPool,
}

impl MemoryMonitor {
    /// Creates a monitor that assumes enough memory until [`MemoryMonitor::watch`] measures otherwise.
    pub fn new(shares: &Shares) -> MemoryMonitor {
        MemoryMonitor {
            shares: *shares,
            pressure_threshold: shares.budget - (shares.budget / 8).max(HEADROOM_MIN),
            resident: Arc::default(),
            regions_excess: Arc::default(),
            must_wait: Arc::new(watch::Sender::new(false)),
            commands: MemoryPool::new(usize::try_from(shares.commands).unwrap_or(usize::MAX)),
            waits: Counter::default(),
            calls: MemoryPool::new(usize::try_from(shares.calls).unwrap_or(usize::MAX)),
        }
    }

    /// Returns the pool of [`Shares::calls`]. It grants less while memory is low.
    pub fn calls(&self) -> &MemoryPool {
        &self.calls
    }

    /// Returns the pool of [`Shares::commands`]. It grants less while memory is low.
    pub fn commands(&self) -> &MemoryPool {
        &self.commands
    }

    /// Returns the resident size at which requests start to wait, in bytes.
    pub fn pressure_threshold(&self) -> u64 {
        self.pressure_threshold
    }

    /// Spawns a task that samples the process's memory usage until `stop` is requested. It passes the size
    /// that calls and `region_bytes` leave for the block cache to `resize_cache`.
    pub fn watch(
        &self,
        tasks: &Tasks,
        stop: Stop,
        region_bytes: impl Fn() -> u64 + Send + 'static,
        resize_cache: impl Fn(u64) + Send + 'static,
    ) {
        allocator::tune_purge_delay(self.shares.budget);
        allocator::tune_page_reclaim(self.shares.budget);
        let memory = self.clone();
        tasks.spawn_long_running("memory", async move {
            let (mut statm, mut cache_bytes, mut was_tight) = (None, memory.shares.cache, false);
            while !stop.is_requested() {
                let regions = region_bytes();
                memory.record_regions(regions);
                statm = statm.or_else(|| File::open(STATM).ok());
                if let Some(resident) = statm.as_ref().and_then(read_resident) {
                    memory.record_resident(resident);
                    huge_pages::maybe_resume(resident, memory.shares.budget);
                }
                let reserved = memory.calls.used() as u64;
                // Reserved memory may become resident before the next sample.
                let is_tight = memory.resident() + reserved >= memory.pressure_threshold;
                match (std::mem::replace(&mut was_tight, is_tight), is_tight) {
                    (false, true) => allocator::purge_eagerly(),
                    (true, false) => allocator::tune_purge_delay(memory.shares.budget),
                    _ => {}
                }
                let excess = memory.resident().saturating_sub(memory.pressure_threshold);
                let left = memory.shares.cache_beside(reserved + regions + excess);
                if std::mem::replace(&mut cache_bytes, left) != left {
                    resize_cache(left);
                }
                tokio::select! {
                    () = tokio::time::sleep(memory.poll_interval()) => {}
                    () = stop.requested() => {}
                }
            }
        });
    }

    /// Registers the metrics for the budget, for delayed requests and for allocations.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "tinykv_memory_budget_bytes",
            "Memory budget of the process",
            ConstGauge::new(self.shares.budget),
        );
        registry.register(
            "tinykv_memory_waits",
            "Requests that waited because the process was near its budget",
            self.waits.clone(),
        );
        registry.register_collector(Box::new(allocator::AllocationCollector));
    }

    /// Returns the process's resident size at the last sample, in bytes.
    pub fn resident(&self) -> u64 {
        self.resident.load(Ordering::Relaxed)
    }

    /// Counts a request that arrives while memory is low.
    pub fn count_wait(&self) {
        self.waits.inc();
    }

    /// Returns whether the process uses nearly all of its budget.
    pub fn is_low(&self) -> bool {
        self.resident() >= self.pressure_threshold
    }

    /// Waits while memory is low, unless only the excess of regions makes it so. The caller must limit the time.
    pub async fn wait_while_low(&self) {
        let mut changes = self.must_wait.subscribe();
        // The sender lives as long as `self`.
        let _ = changes.wait_for(|must_wait| !must_wait).await;
    }

    /// Returns the time before which memory cannot become low.
    fn poll_interval(&self) -> Duration {
        let room = self.pressure_threshold.saturating_sub(self.resident());
        Duration::from_millis(room / GROWTH_MAX).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
    }

    /// Records the memory of the regions in bytes, and warns when it begins to exceed their share.
    fn record_regions(&self, bytes: u64) {
        let excess = bytes.saturating_sub(self.shares.regions);
        if self.regions_excess.swap(excess, Ordering::Relaxed) == 0 && excess > 0 {
            tracing::warn!(
                regions_mib = bytes >> 20,
                share_mib = self.shares.regions >> 20,
                "the regions take more than their share of the memory: raise --memory, add a store, or merge regions"
            );
        }
    }

    /// Records a sample of the resident size in bytes, and restricts the pools if it is near the budget.
    pub fn record_resident(&self, resident: u64) {
        self.resident.store(resident, Ordering::Relaxed);
        let is_short = self.is_low();
        let room = self.shares.budget.saturating_sub(resident) as usize;
        let calls_max = self.calls.capacity() / CALLS_FRACTION_WHILE_LOW;
        self.calls.restrict(is_short.then_some((calls_max, room)));
        self.commands
            .restrict(is_short.then_some((COMMAND_BYTES_WHILE_LOW, usize::MAX)));
        let must_wait =
            resident >= self.pressure_threshold + self.regions_excess.load(Ordering::Relaxed);
        self.must_wait
            .send_if_modified(|was| std::mem::replace(was, must_wait) != must_wait);
    }
}

/// Returns the process's resident memory in bytes, excluding reclaimable file-backed pages.
pub fn resident_bytes() -> Option<u64> {
    read_resident(&File::open(STATM).ok()?)
}

fn read_resident(statm: &File) -> Option<u64> {
    let mut bytes = [0; 256];
    let len = statm.read_at(&mut bytes, 0).ok()?;
    let text = std::str::from_utf8(&bytes[..len]).ok()?;
    let mut fields = text.split_whitespace().skip(1);
    let resident: u64 = fields.next()?.parse().ok()?;
    let shared: u64 = fields.next()?.parse().ok()?;
    let page = sysconf(SysconfVar::PAGE_SIZE).ok()??;
    Some(resident.saturating_sub(shared) * u64::try_from(page).ok()?)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn requests_do_not_wait_for_the_memory_of_excess_regions() {
        let memory = MemoryMonitor::new(&Shares::from_budget(128 << 20));
        // The share of the regions is 32 MiB, and memory is low from 96 MiB.
        for (regions_mib, resident_mib, waits) in [
            (32, 95, false),
            (32, 96, true),
            (160, 200, false),
            (160, 224, true),
            (0, 200, true),
        ] {
            memory.record_regions(regions_mib << 20);
            memory.record_resident(resident_mib << 20);
            let has_waited = memory.wait_while_low().now_or_never().is_none();
            assert_eq!(has_waited, waits, "{regions_mib} of {resident_mib} MiB");
            assert_eq!(memory.is_low(), resident_mib >= 96);
        }
    }

    #[test]
    fn the_resident_size_includes_a_large_allocation() {
        // Concurrent tests allocate and free memory too, but far less than this.
        let taken = std::hint::black_box(vec![1u8; 512 << 20]);
        let resident = resident_bytes().expect("Linux tells");
        assert!(resident >= taken.len() as u64, "{resident}");
    }
}
