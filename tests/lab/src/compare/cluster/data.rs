//! Generates the same keys and values for every system.

use bytes::Bytes;

use super::super::embedded::Random;
use super::system::{Caller, System};

/// Size of the pool of random bytes that values are sliced from, excluding one value's length of
/// padding.
const POOL_BYTES: usize = 1 << 20;
/// The Zipfian exponent of key popularity, as in the Yahoo! Cloud Serving Benchmark.
const SKEW: f64 = 0.99;
/// A prime multiplier that scatters popular keys across the key space.
const SPREAD: u64 = 2_654_435_761;
/// Number of keys per call during the preload. This is etcd's default limit for a transaction.
const FILL_KEYS: u64 = 128;

pub(super) struct Data {
    keys: u64,
    value_bytes: usize,
    pool: Bytes,
    /// The cumulative share of requests, by popularity rank.
    shares: Vec<f64>,
}

impl Data {
    pub(super) fn new(keys: u64, value_bytes: usize) -> Data {
        let mut random = Random(301);
        let pool = (0..POOL_BYTES + value_bytes).map(|_| (random.next() >> 32) as u8);
        let mut sum = 0.0;
        let mut shares: Vec<f64> = (1..=keys)
            .map(|rank| {
                sum += (rank as f64).powf(-SKEW);
                sum
            })
            .collect();
        shares.iter_mut().for_each(|share| *share /= sum);
        Data {
            keys,
            value_bytes,
            pool: pool.collect(),
            shares,
        }
    }

    /// Writes every key once.
    pub(super) async fn fill<S: System>(&self, system: &S) -> Result<(), String> {
        let (mut caller, mut random) = (system.caller().await?, Random(302));
        for first in (0..self.keys).step_by(FILL_KEYS as usize) {
            let numbers = first..self.keys.min(first + FILL_KEYS);
            let pairs = numbers.map(|number| (key(number), self.value(&mut random)));
            caller.fill(pairs.collect()).await?;
        }
        Ok(())
    }

    /// Returns a uniformly random key.
    pub(super) fn uniform(&self, random: &mut Random) -> Bytes {
        key(random.next() % self.keys)
    }

    /// Returns one key from each half of the key space, in random order.
    pub(super) fn pair(&self, random: &mut Random) -> [Bytes; 2] {
        let half = self.keys / 2;
        let mut pair = [0, half].map(|first| key(first + random.next() % half));
        if random.next().is_multiple_of(2) {
            pair.reverse();
        }
        pair
    }

    /// Returns all key-value pairs, and the first key of the second half.
    pub(super) fn halves(&self) -> (Vec<(Bytes, Bytes)>, String) {
        let mut random = Random(303);
        let pairs = (0..self.keys).map(|number| (key(number), self.value(&mut random)));
        let middle = key(self.keys / 2);
        (
            pairs.collect(),
            String::from_utf8_lossy(&middle).into_owned(),
        )
    }

    /// Returns the bounds of a random range of `length` keys. Scans need both bounds, because etcd
    /// counts all keys in a range regardless of the limit.
    pub(super) fn range(&self, length: u32, random: &mut Random) -> (Bytes, Bytes) {
        let length = u64::from(length);
        let first = random.next() % (self.keys - length);
        (key(first), key(first + length))
    }

    /// Returns a random key with a Zipfian distribution.
    pub(super) fn skewed(&self, random: &mut Random) -> Bytes {
        let chosen = (random.next() >> 11) as f64 / (1_u64 << 53) as f64;
        let rank = self.shares.partition_point(|share| *share <= chosen) as u64;
        key(rank * SPREAD % self.keys)
    }

    pub(super) fn value(&self, random: &mut Random) -> Bytes {
        let start = (random.next() % POOL_BYTES as u64) as usize;
        self.pool.slice(start..start + self.value_bytes)
    }

    pub(super) fn value_bytes(&self) -> usize {
        self.value_bytes
    }
}

fn key(number: u64) -> Bytes {
    Bytes::from(key_text(number))
}

/// Returns the key with this number. Keys sort in numeric order.
pub(super) fn key_text(number: u64) -> String {
    format!("key{number:013}")
}
