//! A compact latency histogram, whose buckets are at most 1/16 as wide as their values.

use std::time::Duration;

/// Number of buckets per power of two.
const BUCKETS_PER_DOUBLING: usize = 16;

/// A histogram of call latencies.
#[derive(Clone)]
pub(crate) struct Latencies {
    /// Number of calls in each bucket of latencies, which are measured in microseconds.
    buckets: Vec<u64>,
    longest: Duration,
}

impl Latencies {
    pub(crate) fn new() -> Latencies {
        Latencies {
            buckets: vec![0; BUCKETS_PER_DOUBLING * 40],
            longest: Duration::ZERO,
        }
    }

    pub(crate) fn record(&mut self, took: Duration) {
        let micros = took.as_micros() as u64;
        let last = self.buckets.len() - 1;
        self.buckets[bucket(micros).min(last)] += 1;
        self.longest = self.longest.max(took);
    }

    pub(crate) fn add(&mut self, other: &Latencies) {
        for (mine, theirs) in self.buckets.iter_mut().zip(&other.buckets) {
            *mine += theirs;
        }
        self.longest = self.longest.max(other.longest);
    }

    pub(crate) fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    pub(crate) fn longest(&self) -> Duration {
        self.longest
    }

    /// Returns the latency at quantile `part`, in microseconds.
    pub(crate) fn quantile_us(&self, part: f64) -> u64 {
        let wanted = (self.count() as f64 * part).ceil() as u64;
        let mut seen = 0;
        for (number, count) in self.buckets.iter().enumerate() {
            seen += count;
            if seen >= wanted {
                return bucket_max(number).min(self.longest.as_micros() as u64);
            }
        }
        0
    }
}

/// Returns the bucket of a latency. Buckets are exact below `PARTS`; above that, there are `PARTS`
/// per power of two.
fn bucket(micros: u64) -> usize {
    let doublings = micros.max(BUCKETS_PER_DOUBLING as u64).ilog2() - BUCKETS_PER_DOUBLING.ilog2();
    BUCKETS_PER_DOUBLING * doublings as usize + (micros >> doublings) as usize
}

/// Returns the largest value in a bucket.
fn bucket_max(bucket: usize) -> u64 {
    let doublings = (bucket / BUCKETS_PER_DOUBLING).saturating_sub(1) as u32;
    (((bucket - BUCKETS_PER_DOUBLING * doublings as usize) as u64 + 1) << doublings) - 1
}
