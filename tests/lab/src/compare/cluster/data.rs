//! Keys and values, the same for every system.

use bytes::Bytes;

use super::super::embedded::Random;
use super::system::{Caller, System};

/// Values are cut out of so many random bytes beside their own length.
const POOL_BYTES: usize = 1 << 20;
/// The exponent by which few keys are asked for often: that of the Yahoo! Cloud Serving Benchmark.
const SKEW: f64 = 0.99;
/// A prime, so that popular keys lie apart.
const SPREAD: u64 = 2_654_435_761;
/// Keys that are written with one call before the works begin: what etcd takes by default.
const FILL_KEYS: u64 = 128;

pub(super) struct Data {
    keys: u64,
    value_bytes: usize,
    pool: Bytes,
    /// The share of requests that goes to this rank and those before it.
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

    /// Any key, each as often as the others.
    pub(super) fn uniform(&self, random: &mut Random) -> Bytes {
        key(random.next() % self.keys)
    }

    /// A key of the first half, and one of the second, in any order.
    pub(super) fn pair(&self, random: &mut Random) -> [Bytes; 2] {
        let half = self.keys / 2;
        let mut pair = [0, half].map(|first| key(first + random.next() % half));
        if random.next().is_multiple_of(2) {
            pair.reverse();
        }
        pair
    }

    /// All keys with values, and the first key of the second half.
    pub(super) fn halves(&self) -> (Vec<(Bytes, Bytes)>, String) {
        let mut random = Random(303);
        let pairs = (0..self.keys).map(|number| (key(number), self.value(&mut random)));
        let middle = key(self.keys / 2);
        (
            pairs.collect(),
            String::from_utf8_lossy(&middle).into_owned(),
        )
    }

    /// The ends of so many keys in a row. Both are told, because etcd counts all keys of a range,
    /// whatever the limit.
    pub(super) fn range(&self, length: u32, random: &mut Random) -> (Bytes, Bytes) {
        let length = u64::from(length);
        let first = random.next() % (self.keys - length);
        (key(first), key(first + length))
    }

    /// Any key, few of them very often.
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
    Bytes::from(format!("key{number:013}"))
}
