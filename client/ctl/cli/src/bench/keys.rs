//! Key selection for benchmark workloads.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rand::distr::Distribution as _;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::Zipf;

/// The prefix reserved for the keys that a benchmark writes.
pub(super) const PREFIX: &[u8] = b"tinykv-ctl/bench/";

/// The exclusive end of the benchmark's key range.
pub(super) const PREFIX_END: &[u8] = b"tinykv-ctl/bench0";

/// The exponent of YCSB's Zipfian distribution. With a million keys, 10% of them get over 80% of the
/// requests.
const ZIPF_EXPONENT: f64 = 0.99;

/// The distribution of requests over the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Distribution {
    /// All keys are equally likely
    Uniform,
    /// A few hot keys, spread over the key space
    Zipfian,
    /// The newest keys are the most likely
    Latest,
}

/// The set of existing keys, identified by number.
#[derive(Debug)]
pub(super) struct Keys {
    distribution: Distribution,
    count: AtomicU64,
    ranks: Zipf<f64>,
}

impl Keys {
    /// Creates the set of keys `0..count`. The set has at least one key.
    pub(super) fn new(distribution: Distribution, count: u64) -> Keys {
        let count = count.max(1);
        Keys {
            distribution,
            count: AtomicU64::new(count),
            ranks: Zipf::new(count as f64, ZIPF_EXPONENT)
                .expect("one key at least, and a fixed exponent"),
        }
    }

    /// Picks an existing key according to the distribution.
    pub(super) fn choose(&self, random: &mut SmallRng) -> u64 {
        let count = self.count.load(Ordering::Relaxed);
        let mut rank = || self.ranks.sample(random) as u64 - 1;
        match self.distribution {
            Distribution::Uniform => random.random_range(0..count),
            Distribution::Zipfian => {
                let mut hasher = DefaultHasher::new();
                rank().hash(&mut hasher);
                hasher.finish() % count
            }
            Distribution::Latest => count - 1 - rank() % count,
        }
    }

    /// Allocates a key that has not been written yet.
    pub(super) fn add(&self) -> u64 {
        self.count.fetch_add(1, Ordering::Relaxed)
    }
}

/// Returns the key for a number. Keys sort in numeric order.
pub(super) fn key(number: u64) -> Bytes {
    let mut key = PREFIX.to_vec();
    key.extend_from_slice(format!("{number:012}").as_bytes());
    Bytes::from(key)
}

/// Returns a random number generator seeded with the caller's index.
pub(super) fn seeded_rng(caller: usize) -> SmallRng {
    SmallRng::seed_from_u64(caller as u64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Returns the percentage of requests for the hottest 10% of the keys, and the hottest key.
    fn drawn(distribution: Distribution) -> (u32, u64) {
        let keys = Keys::new(distribution, 1_000);
        let mut random = seeded_rng(1);
        let mut times = BTreeMap::new();
        for _ in 0..100_000 {
            let key = keys.choose(&mut random);
            assert!(key < 1_000);
            *times.entry(key).or_insert(0_u32) += 1;
        }
        let mut times: Vec<(u32, u64)> =
            times.into_iter().map(|(key, times)| (times, key)).collect();
        times.sort_unstable();
        times.reverse();
        let tenth: u32 = times.iter().take(100).map(|(times, _)| times).sum();
        (tenth / 1_000, times[0].1)
    }

    #[test]
    fn a_skewed_distribution_favours_few_keys() {
        assert!((9..15).contains(&drawn(Distribution::Uniform).0));
        assert!((60..80).contains(&drawn(Distribution::Zipfian).0));
        let (share, first) = drawn(Distribution::Latest);
        assert!((60..80).contains(&share));
        assert_eq!(first, 999);
    }

    #[test]
    fn all_keys_start_with_the_prefix() {
        for number in [0, 7, 999_999_999_999, u64::MAX] {
            let key = key(number);
            assert!(key.starts_with(PREFIX) && *key < *PREFIX_END);
        }
        assert!(key(9) < key(10));
    }
}
