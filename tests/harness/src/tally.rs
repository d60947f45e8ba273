//! Records call latencies, and detects seconds in which no call completed.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

/// Statistics for one kind of call, shared by all callers.
#[derive(Debug)]
pub struct Tally {
    counts: Mutex<Counts>,
}

#[derive(Debug)]
struct Counts {
    begin: Instant,
    /// The latency of each call, in microseconds.
    latencies_us: Vec<u32>,
    /// Number of items completed in each second since `begin`.
    per_second: Vec<u64>,
    /// Total number of items: one per call, or the batch size for a batch.
    items: u64,
}

/// Statistics of the calls in one measurement interval.
#[derive(Clone, Debug, Default, Serialize)]
pub struct IntervalStats {
    /// Length of the interval.
    pub seconds: f64,
    /// Number of calls that completed in the interval.
    pub calls: u64,
    /// Total number of items: one per call, or the batch size for a batch.
    pub items: u64,
    /// Median latency, in microseconds.
    pub p50_us: u32,
    /// 99th percentile latency, in microseconds.
    pub p99_us: u32,
    /// Maximum latency, in microseconds.
    pub longest_us: u32,
    /// Number of whole seconds in which no call completed.
    pub seconds_without: u64,
    /// The lowest number of items completed in any whole second.
    pub least_items_per_second: u64,
}

impl Tally {
    /// Creates an empty tally and starts its first interval.
    pub fn new() -> Tally {
        Tally {
            counts: Mutex::new(Counts::new()),
        }
    }

    /// Records a call that started at `begin` and has just completed.
    pub fn record(&self, begin: Instant, items: u64) {
        let took = begin.elapsed();
        let mut counts = self.counts();
        let at = counts.begin.elapsed();
        counts.add(at, took, items);
    }

    /// Returns the number of items recorded so far in this interval.
    pub fn items(&self) -> u64 {
        self.counts().items
    }

    /// Returns the statistics of the current interval and starts the next one.
    pub fn take(&self) -> IntervalStats {
        let counts = std::mem::replace(&mut *self.counts(), Counts::new());
        let lasted = counts.begin.elapsed();
        counts.into_stats(lasted)
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Tally {
    fn default() -> Tally {
        Tally::new()
    }
}

impl Counts {
    fn new() -> Counts {
        Counts {
            begin: Instant::now(),
            latencies_us: Vec::new(),
            per_second: Vec::new(),
            items: 0,
        }
    }

    fn add(&mut self, at: Duration, took: Duration, items: u64) {
        self.latencies_us
            .push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        self.items += items;
        let second = at.as_secs() as usize;
        if self.per_second.len() <= second {
            self.per_second.resize(second + 1, 0);
        }
        self.per_second[second] += items;
    }

    fn into_stats(mut self, lasted: Duration) -> IntervalStats {
        self.latencies_us.sort_unstable();
        // Discard the last second, which is incomplete.
        self.per_second.resize(lasted.as_secs() as usize, 0);
        IntervalStats {
            seconds: lasted.as_secs_f64(),
            calls: self.latencies_us.len() as u64,
            items: self.items,
            p50_us: percentile(&self.latencies_us, 50),
            p99_us: percentile(&self.latencies_us, 99),
            longest_us: self.latencies_us.last().copied().unwrap_or(0),
            seconds_without: self.per_second.iter().filter(|items| **items == 0).count() as u64,
            least_items_per_second: self.per_second.iter().min().copied().unwrap_or(0),
        }
    }
}

/// Returns the `percent`-th percentile of `sorted` by the nearest-rank method, or the default value
/// (zero) if it is empty.
pub fn percentile<T: Copy + Default>(sorted: &[T], percent: usize) -> T {
    match sorted.len() {
        0 => T::default(),
        len => sorted[(len * percent).div_ceil(100).clamp(1, len) - 1],
    }
}

/// Converts a duration to milliseconds, for reports.
pub fn in_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Counts, percentile};

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let values: Vec<u32> = (1..=200).collect();
        assert_eq!(percentile(&values, 50), 100);
        assert_eq!(percentile(&values, 99), 198);
        assert_eq!(percentile(&values, 100), 200);
        assert_eq!(percentile(&[7], 1), 7);
        assert_eq!(percentile::<u32>(&[], 99), 0);
    }

    #[test]
    fn a_second_without_calls_is_counted() {
        let mut counts = Counts::new();
        for second in [0, 1, 3, 4, 5] {
            let at = Duration::from_millis(second * 1_000 + 10);
            counts.add(at, Duration::from_millis(10 + second), 3);
        }
        let stretch = counts.into_stats(Duration::from_millis(5_500));
        assert_eq!((stretch.calls, stretch.items), (5, 15));
        assert_eq!(stretch.seconds_without, 1);
        assert_eq!(stretch.least_items_per_second, 0);
        assert_eq!((stretch.p50_us, stretch.longest_us), (13_000, 15_000));
    }
}
