//! A counter for statistics that many threads add to at once.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// The number of parts of a counter. Further threads share them.
const STRIPES: usize = 32;

/// A counter that has a cache line for each thread. Threads that shared one would take turns to own it.
#[derive(Debug)]
pub struct StripedCounter(Box<[Stripe; STRIPES]>);

/// Processors fetch cache lines in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe(AtomicU64);

impl Default for StripedCounter {
    fn default() -> StripedCounter {
        StripedCounter(Box::new(std::array::from_fn(|_| Stripe::default())))
    }
}

impl StripedCounter {
    /// Adds one.
    #[inline]
    pub fn increment(&self) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static THREAD: usize = THREADS.fetch_add(1, Ordering::Relaxed);
        }
        let stripe = &self.0[THREAD.with(|it| *it) % STRIPES];
        stripe.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the count. It may lack increments that happen at the same time.
    pub fn get(&self) -> u64 {
        self.0.iter().map(|it| it.0.load(Ordering::Relaxed)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_increments_of_more_threads_than_stripes_add_up() {
        let counter = StripedCounter::default();
        std::thread::scope(|scope| {
            for _ in 0..50 {
                scope.spawn(|| (0..100).for_each(|_| counter.increment()));
            }
        });
        assert_eq!(counter.get(), 5_000);
    }
}
