//! A lock-free latency histogram with four buckets per power of two of microseconds.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use tinykv_proto::explain::Bucket;

/// Number of buckets. They cover 4 µs to about a minute.
const BUCKETS: usize = 96;

#[derive(Debug)]
pub(super) struct Latencies {
    /// Two counters per bucket: calls that may write, and read-only calls.
    buckets: [[AtomicU64; 2]; BUCKETS],
    sum_us: AtomicU64,
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies {
            buckets: [const { [const { AtomicU64::new(0) }; 2] }; BUCKETS],
            sum_us: AtomicU64::new(0),
        }
    }
}

impl Latencies {
    pub(super) fn count(&self, latency: Duration, is_read: bool) {
        let us = latency.as_micros() as u64;
        self.sum_us.fetch_add(us, Ordering::Relaxed);
        self.buckets[bucket(us)][usize::from(is_read)].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns all buckets with their call counts so far.
    pub(super) fn buckets(&self) -> Vec<Bucket> {
        let read = |(at, counts): (usize, &[AtomicU64; 2])| {
            let [writes, reads] = counts.each_ref().map(|it| it.load(Ordering::Relaxed));
            Bucket {
                us: end_us(at),
                calls: writes + reads,
                reads,
            }
        };
        self.buckets.iter().enumerate().map(read).collect()
    }
}

impl Collector for Latencies {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let joined = |four: &[Bucket]| {
            (
                four[3].us as f64 / 1e6,
                four.iter().map(|it| it.calls).sum(),
            )
        };
        let mut buckets: Vec<(f64, u64)> = self.buckets().chunks(4).map(joined).collect();
        buckets[BUCKETS / 4 - 1].0 = f64::MAX;
        let (sum, count) = (
            self.sum_us.load(Ordering::Relaxed) as f64 / 1e6,
            buckets.iter().map(|it| it.1).sum(),
        );
        encoder
            .encode_descriptor(
                "tinykv_store_call_seconds",
                "Time from the arrival of a call to its answer",
                None,
                MetricType::Histogram,
            )?
            .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }
}

fn bucket(us: u64) -> usize {
    let us = us.max(4);
    let shift = us.ilog2() as usize - 2;
    (4 * shift + (us >> shift) as usize - 4).min(BUCKETS - 1)
}

fn end_us(bucket: usize) -> u64 {
    (5 + bucket as u64 % 4) << (bucket / 4)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_bucket_overstates_latency_by_at_most_25_percent() {
        for us in (4..5_000).chain((5_000..60_000_000).step_by(997)) {
            assert!(
                (us..=us + us / 4).contains(&super::end_us(super::bucket(us))),
                "{us}"
            );
        }
    }
}
