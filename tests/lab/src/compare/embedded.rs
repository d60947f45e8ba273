//! Runs the workloads of RocksDB's `db_bench` on an in-process engine.

use std::thread;

use tokio::time::Instant;

/// Length of a key, in bytes: a big-endian number followed by padding.
const KEY_BYTES: usize = 16;
/// Size of the pool that values are sliced from, excluding one value's length of padding.
const POOL_BYTES: usize = 1 << 20;

/// One workload to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Workload {
    /// The workload's name in `db_bench`.
    pub name: &'static str,
    /// Number of threads.
    pub threads: u64,
    /// Divisor of the key count: each thread performs `keys / part` operations.
    pub divisor: u64,
}

/// An ordered key-value engine. Methods panic on failure, because a failed call invalidates the
/// comparison.
pub(crate) trait EmbeddedEngine: Sync {
    /// Writes a value. It reaches the disk if `synced` is set, and the operating system's cache
    /// otherwise.
    fn put(&self, key: &[u8], value: &[u8], synced: bool);
    /// Reads a key's value and returns whether it exists.
    fn get(&self, key: &[u8]) -> bool;
    /// Reads the first key at or after `key`.
    fn seek(&self, key: &[u8]);
    /// Reads up to `count` pairs in order, from the start or the end, and returns the number read.
    fn walk(&self, count: u64, reverse: bool) -> u64;
}

/// The keys and values, which are the same for every engine.
#[derive(Debug)]
pub(crate) struct Data {
    keys: u64,
    value_bytes: usize,
    pool: Vec<u8>,
}

/// A xorshift generator, which gives every engine the same random sequence.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }
}

fn key(number: u64) -> [u8; KEY_BYTES] {
    let mut key = [b'0'; KEY_BYTES];
    key[..8].copy_from_slice(&number.to_be_bytes());
    key
}

impl Data {
    /// Generates values that compress to half their length, like those of `db_bench`.
    pub(crate) fn new(keys: u64, value_bytes: usize) -> Data {
        let (mut random, mut pool) = (Random(301), Vec::new());
        while pool.len() < POOL_BYTES + value_bytes {
            let half = value_bytes.div_ceil(2);
            let start = pool.len();
            pool.extend((0..half).map(|_| b' ' + (random.next() >> 32) as u8 % 95));
            pool.extend_from_within(start..);
        }
        Data {
            keys,
            value_bytes,
            pool,
        }
    }

    /// Runs a workload and returns the operations per second.
    pub(crate) fn run(&self, store: &dyn EmbeddedEngine, work: Workload) -> f64 {
        let count = self.keys / work.divisor;
        let begin = Instant::now();
        thread::scope(|scope| {
            for number in 0..work.threads {
                scope.spawn(move || self.work(store, work.name, number, count));
            }
        });
        (count * work.threads) as f64 / begin.elapsed().as_secs_f64()
    }

    fn work(&self, store: &dyn EmbeddedEngine, name: &str, thread: u64, count: u64) {
        let mut random = Random(0x9E37_79B9_7F4A_7C15 ^ (thread + 1));
        let mut at = 0;
        let mut value = || {
            at = (at + self.value_bytes) % POOL_BYTES;
            &self.pool[at..at + self.value_bytes]
        };
        let mut chosen = || random.next() % self.keys;
        match name {
            "fillseq" => (0..count).for_each(|number| store.put(&key(number), value(), false)),
            "fillrandom" | "overwrite" => {
                (0..count).for_each(|_| store.put(&key(chosen()), value(), false));
            }
            "fillsync" => (0..count).for_each(|_| store.put(&key(chosen()), value(), true)),
            "readrandom" => {
                let found = (0..count).filter(|_| store.get(&key(chosen()))).count();
                assert!(
                    found as u64 > count / 2,
                    "{found} of {count} keys were found"
                );
            }
            "readmissing" => (0..count).for_each(|_| {
                let mut missing = key(chosen()).to_vec();
                missing.push(b'.');
                assert!(!store.get(&missing));
            }),
            "seekrandom" => (0..count).for_each(|_| store.seek(&key(chosen()))),
            "readseq" | "readreverse" => {
                // Random writes repeat some keys and miss others, so only half of the keys are
                // required.
                let read = store.walk(count, name == "readreverse");
                assert!(read > count / 2, "{read} of {count} keys were read");
            }
            other => panic!("no work is called {other}"),
        }
    }
}
