//! The allocator of every process: mimalloc, which is fast with many threads, and a count of its
//! allocations.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::c_long;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use mimalloc::MiMalloc;
use mimalloc::sys::{
    mi_option_arena_purge_min_size, mi_option_arena_purge_mult, mi_option_page_reclaim_on_free,
    mi_option_purge_delay,
};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Number of allocations that a thread counts on its own before it adds them to [`ALLOCATIONS`].
/// Threads thus rarely write to shared memory.
const ALLOCATIONS_PER_UPDATE: u64 = 256;

/// The allocations and reallocations of all threads, without their pending ones.
static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// This thread's allocations since its last update. It has a constant initial value and no
    /// destructor, so an access never allocates, and works while the thread exits.
    static PENDING: Cell<u64> = const { Cell::new(0) };
}

/// The smallest budget with which threads take their pages back. That makes later frees faster, but no
/// other thread can use or release such a page while its owner sleeps, which costs tens of MiB.
const RECLAIM_BUDGET_MIN: u64 = 512 << 20;

/// Bytes of budget needed per millisecond of purge delay. Freed memory accumulates during the delay
/// under load, and must fit alongside the memory in use.
const BYTES_PER_MILLISECOND: u64 = 12 << 20;

/// The smallest free range that is returned to the system: one page.
const PURGE_KIB_MIN: c_long = 4;

/// Forwards to mimalloc, and counts the calls that allocate.
struct CountingAllocator;

// SAFETY: each method passes its arguments to mimalloc unchanged and returns its result. Counting
// neither allocates nor panics.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        PENDING.with(count_allocation);
        // SAFETY: the caller upholds the same contract.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        PENDING.with(count_allocation);
        // SAFETY: the caller upholds the same contract.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        PENDING.with(count_allocation);
        // SAFETY: the caller upholds the same contract, and `block` came from mimalloc.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the same contract, and `block` came from mimalloc.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

/// Exports the number of allocations at each scrape.
#[derive(Debug)]
pub(super) struct AllocationCollector;

impl Collector for AllocationCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let (name, help) = ("tinykv_allocations", "Heap allocations and reallocations");
        let family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(ALLOCATIONS.load(Ordering::Relaxed)).encode(family)
    }
}

/// Sets the purge delay so that freed memory returns to the system soon enough for `budget`.
pub(super) fn tune_purge_delay(budget: u64) {
    let delay = (budget / BYTES_PER_MILLISECOND).min(1000);
    let delay = c_long::try_from(delay).expect("at most 1000");
    mimalloc::option_set(mi_option_purge_delay, delay);
    // By default, mimalloc waits four times that long, and returns only whole huge pages.
    mimalloc::option_set(mi_option_arena_purge_mult, 1);
    mimalloc::option_set(mi_option_arena_purge_min_size, PURGE_KIB_MIN);
}

/// Leaves partly freed pages to all threads if `budget` is small.
pub(super) fn tune_page_reclaim(budget: u64) {
    if budget < RECLAIM_BUDGET_MIN {
        mimalloc::option_set(mi_option_page_reclaim_on_free, -1);
    }
}

/// Returns all freed memory to the system, and keeps doing so at once until [`tune_purge_delay`].
pub(super) fn purge_eagerly() {
    mimalloc::collect(true);
    tune_purge_delay(0);
}

/// Counts one allocation of the current thread.
fn count_allocation(pending: &Cell<u64>) {
    let count = (pending.get() + 1) % ALLOCATIONS_PER_UPDATE;
    pending.set(count);
    if count == 0 {
        ALLOCATIONS.fetch_add(ALLOCATIONS_PER_UPDATE, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;

    use super::*;

    #[test]
    fn each_way_to_allocate_counts_once() {
        let before = PENDING.get();
        let mut grown = black_box(Vec::<u8>::with_capacity(1));
        grown.reserve(1 << 10);
        drop(black_box((grown, vec![0_u8; 64])));
        assert_eq!(PENDING.get(), (before + 3) % ALLOCATIONS_PER_UPDATE);
    }

    #[test]
    fn allocations_reach_the_metric() {
        let before = ALLOCATIONS.load(Ordering::Relaxed);
        for number in 0..4 * ALLOCATIONS_PER_UPDATE {
            black_box(Box::new(number));
        }
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(AllocationCollector));
        encode(&mut text, &registry).expect("text");
        let mut lines = text.lines();
        let total = lines.find_map(|line| line.strip_prefix("tinykv_allocations_total "));
        let total: u64 = total.expect("a sample").parse().expect("a number");
        assert!(total >= before + 4 * ALLOCATIONS_PER_UPDATE, "{total}");
    }

    /// Returns whether the page that contains `address` is in memory.
    fn is_resident(address: usize) -> bool {
        let (page, mut state) = (address & !0xffff, 0);
        // SAFETY: reads no memory, and writes one byte for the one page.
        let result = unsafe { libc::mincore(page as *mut _, 1, &raw mut state) };
        result == 0 && state & 1 == 1
    }

    /// One test, because the options belong to the process.
    #[test]
    fn freed_memory_returns_in_time_also_from_between_live_blocks() {
        const BLOCK_BYTES: usize = 1 << 20;
        tune_purge_delay(128 << 20);
        let factors = [mi_option_purge_delay, mi_option_arena_purge_mult];
        assert_eq!(factors.map(mimalloc::option_get), [10, 1]);

        let pair = |_| black_box((vec![1_u8; BLOCK_BYTES], vec![1_u8; BLOCK_BYTES]));
        let (_live, freed): (Vec<_>, Vec<_>) = (0..32).map(pair).unzip();
        let middle = |block: &Vec<u8>| block.as_ptr().addr() + BLOCK_BYTES / 2;
        let addresses: Vec<usize> = freed.iter().map(middle).collect();
        let resident = || addresses.iter().filter(|it| is_resident(**it)).count();
        assert_eq!(resident(), 32);
        drop(freed);
        purge_eagerly();
        // Other tests may reuse some of the blocks.
        assert!(resident() < 16, "{} of 32 blocks remain", resident());
    }
}
