//! Delays requests while the process is close to its memory budget.
//!
//! The shares limit the memory that is accounted for. This module limits the rest by monitoring
//! resident memory. Near the budget, the process serves one large client request at a time, or
//! small ones of the same total size, and the others wait. Memory then cannot grow much further,
//! and requests make progress even if usage never drops.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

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

/// The unit in which requests are counted while memory is low, in bytes.
const UNIT_BYTES: usize = 16 << 10;
/// Maximum number of units served concurrently while memory is low.
const UNITS_WHILE_LOW: u32 = 64;

/// A monitor of the process's memory usage against its budget. Clones share the same state.
#[derive(Clone, Debug)]
pub struct MemoryMonitor {
    shares: Shares,
    /// The resident size at which memory counts as low, in bytes.
    pressure_threshold: u64,
    resident: Arc<AtomicU64>,
    is_low: Arc<watch::Sender<bool>>,
    /// Permits held by the requests that are served while memory is low.
    permits: Arc<Semaphore>,
    waits: Counter,
    calls: MemoryPool,
}

/// A permit to process a request. It must be held until the request is answered.
#[derive(Debug)]
pub struct MemoryPermit {
    _permit: Option<OwnedSemaphorePermit>,
}

impl MemoryMonitor {
    /// Creates a monitor that assumes enough memory until [`MemoryMonitor::watch`] measures otherwise.
    pub fn new(shares: &Shares) -> MemoryMonitor {
        MemoryMonitor {
            shares: *shares,
            pressure_threshold: shares.budget - (shares.budget / 8).max(HEADROOM_MIN),
            resident: Arc::default(),
            is_low: Arc::new(watch::Sender::new(false)),
            permits: Arc::new(Semaphore::new(UNITS_WHILE_LOW as usize)),
            waits: Counter::default(),
            calls: MemoryPool::new(usize::try_from(shares.calls).unwrap_or(usize::MAX)),
        }
    }

    /// Returns the pool of [`Shares::calls`]. It grants less while memory is low.
    pub fn calls(&self) -> &MemoryPool {
        &self.calls
    }

    /// Returns the resident size at which requests start to wait, in bytes.
    pub fn pressure_threshold(&self) -> u64 {
        self.pressure_threshold
    }

    /// Spawns a task that samples the process's memory usage until `stop` is requested. It passes the size
    /// that calls leave for the block cache to `resize_cache`.
    pub fn watch(&self, tasks: &Tasks, stop: Stop, resize_cache: impl Fn(u64) + Send + 'static) {
        allocator::tune_purge_delay(self.shares.budget);
        allocator::tune_page_reclaim(self.shares.budget);
        let memory = self.clone();
        tasks.spawn_long_running("memory", async move {
            let (mut statm, mut cache_bytes, mut was_tight) = (None, memory.shares.cache, false);
            while !stop.is_requested() {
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
                let left = memory.shares.cache_beside(reserved + excess);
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

    /// Waits until a request of size `bytes` may proceed. An unknown size counts as the largest.
    /// Returns `None` if `patience` elapses first.
    pub async fn acquire(&self, bytes: Option<usize>, patience: Duration) -> Option<MemoryPermit> {
        if !self.is_low() {
            return Some(MemoryPermit { _permit: None });
        }
        self.waits.inc();
        let units = bytes.and_then(|bytes| u32::try_from(bytes / UNIT_BYTES + 1).ok());
        let units = units.map_or(UNITS_WHILE_LOW, |units| units.min(UNITS_WHILE_LOW));
        tokio::select! {
            () = self.wait_until_available() => Some(MemoryPermit { _permit: None }),
            few = Arc::clone(&self.permits).acquire_many_owned(units) => Some(MemoryPermit { _permit: few.ok() }),
            () = tokio::time::sleep(patience) => None,
        }
    }

    /// Returns whether the process uses nearly all of its budget.
    pub fn is_low(&self) -> bool {
        self.resident() >= self.pressure_threshold
    }

    /// Waits up to `patience` while memory is low.
    pub async fn wait_while_low(&self, patience: Duration) {
        if self.is_low() {
            // The caller continues even after a timeout.
            let _ = tokio::time::timeout(patience, self.wait_until_available()).await;
        }
    }

    async fn wait_until_available(&self) {
        let mut changes = self.is_low.subscribe();
        // The sender lives as long as `self`.
        let _ = changes.wait_for(|is_short| !is_short).await;
    }

    /// Returns the time before which memory cannot become low.
    fn poll_interval(&self) -> Duration {
        let room = self.pressure_threshold.saturating_sub(self.resident());
        Duration::from_millis(room / GROWTH_MAX).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
    }

    fn record_resident(&self, resident: u64) {
        self.resident.store(resident, Ordering::Relaxed);
        let is_short = self.is_low();
        let room = self.shares.budget.saturating_sub(resident) as usize;
        self.calls.restrict(is_short.then_some(room));
        self.is_low
            .send_if_modified(|was| std::mem::replace(was, is_short) != is_short);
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
    // SAFETY: only reads a system constant.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    Some(resident.saturating_sub(shared) * u64::try_from(page).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_requests_run_one_at_a_time_while_memory_is_low() {
        let memory = MemoryMonitor::new(&Shares::from_budget(128 << 20));
        let room = |bytes| memory.acquire(bytes, Duration::from_millis(20));
        let first = room(None).await.expect("enough");
        memory.record_resident(120 << 20);
        let one = room(None).await.expect("the only one");
        assert!(room(Some(100)).await.is_none(), "it waited in vain");
        drop(first);
        assert!(room(Some(9 << 20)).await.is_none(), "it was no part");
        drop(one);
        let one = room(Some(9 << 20)).await.expect("its turn");
        let (waiting, ()) = tokio::join!(room(None), async {
            memory.record_resident(50 << 20);
        });
        assert!(waiting.is_some(), "there is enough again");
        drop(one);
        assert_eq!(memory.waits.get(), 5);
    }

    #[tokio::test]
    async fn small_requests_run_concurrently_while_memory_is_low() {
        let memory = MemoryMonitor::new(&Shares::from_budget(128 << 20));
        memory.record_resident(120 << 20);
        let room = |bytes| memory.acquire(Some(bytes), Duration::from_millis(20));
        let mut small = Vec::new();
        for _ in 0..UNITS_WHILE_LOW {
            small.push(room(100).await.expect("it is small"));
        }
        assert!(room(100).await.is_none(), "they are many");
        small.truncate(8);
        assert!(room(512 << 10).await.is_some(), "there is room beside them");
        assert!(room(1 << 20).await.is_none(), "and no more");
    }

    #[test]
    fn the_resident_size_includes_a_large_allocation() {
        // Concurrent tests allocate and free memory too, but far less than this.
        let taken = std::hint::black_box(vec![1u8; 512 << 20]);
        let resident = resident_bytes().expect("Linux tells");
        assert!(resident >= taken.len() as u64, "{resident}");
    }
}
