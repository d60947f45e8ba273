//! The phases of the comparison, and the threads that run one.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tinykv_env::Prng;
use tinykv_harness::bench::key;
use tinykv_harness::tally::percentile;
use tokio::time::Instant;

use crate::sizes::Outcome;
use crate::sizes::stores::Records;

pub(super) const READ_SECONDS: u64 = 6;
pub(super) const READERS: u64 = 4;

/// A scan returns the keys that differ only in their last two digits.
pub(super) const SCAN_KEYS: usize = 100;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct Workload {
    pub(super) mib: u64,
    pub(super) value_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Phase {
    Load,
    /// Overwrites that fill the upper levels, and are not measured.
    Age,
    Overwrite,
    Get,
    Scan,
}

/// Records or scans a second, and the latency of a batch or a read.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Speed {
    pub(super) per_second: f64,
    pub(super) p99_us: f64,
}

/// One thread's access to a system.
pub(super) trait Session {
    fn put(&mut self, phase: Phase, pairs: Vec<(String, Bytes)>) -> Outcome;

    /// Returns whether the key exists.
    fn get(&mut self, key: &str) -> Outcome<bool>;

    /// Reads the keys and values with a prefix, and returns their number.
    fn scan(&mut self, prefix: &str) -> Outcome<usize>;
}

impl Workload {
    pub(super) fn records(self) -> Records {
        Records::noise(self.mib, self.value_bytes)
    }

    /// Returns the number of records in a batch.
    pub(super) fn batch(self) -> u64 {
        (65_536 / self.value_bytes as u64).clamp(1, 256)
    }

    /// Returns the ratio of all records to those of one phase of overwrites. The upper levels hold
    /// a sixth of the data, and garbage of large values needs longer to build up.
    pub(super) fn divisor(self) -> u64 {
        if self.value_bytes < 4_096 { 6 } else { 2 }
    }

    /// Runs a phase with one thread for each session.
    pub(super) fn drive(
        self,
        phase: Phase,
        sessions: Vec<Box<dyn Session + Send + '_>>,
    ) -> Outcome<Speed> {
        let (records, next, begun) = (self.records(), AtomicU64::new(0), Instant::now());
        let (step, end) = match phase {
            Phase::Load => (self.batch(), records.keys),
            Phase::Age | Phase::Overwrite => (self.batch(), records.keys / self.divisor()),
            Phase::Get | Phase::Scan => (1, u64::MAX),
        };
        let work = |seed: u64, session: &mut dyn Session| -> Outcome<Vec<u64>> {
            let (mut random, mut times) = (Prng::new(seed << 8 | phase as u64), Vec::new());
            loop {
                let (first, sent) = (next.fetch_add(step, Ordering::Relaxed), Instant::now());
                if first >= end || end == u64::MAX && (sent - begun).as_secs() >= READ_SECONDS {
                    return Ok(times);
                }
                let chosen = key(random.below(records.keys - SCAN_KEYS as u64));
                let pair = |it| {
                    (
                        key(if phase == Phase::Load {
                            it
                        } else {
                            random.below(records.keys)
                        }),
                        records.value(&mut random),
                    )
                };
                let is_complete = match phase {
                    Phase::Get => session.get(&chosen)?,
                    Phase::Scan => session.scan(&chosen[..chosen.len() - 2])? == SCAN_KEYS,
                    _ => session
                        .put(phase, (first..end.min(first + step)).map(pair).collect())
                        .map(|()| true)?,
                };
                if !is_complete {
                    return Err(format!("records are missing at {chosen}").into());
                }
                times.push(sent.elapsed().as_micros() as u64);
            }
        };
        let times: Outcome<Vec<_>> = std::thread::scope(|scope| {
            let threads = Vec::from_iter(
                (1..)
                    .zip(sessions)
                    .map(|(seed, mut it)| scope.spawn(move || work(seed, &mut *it))),
            );
            threads
                .into_iter()
                .map(|it| it.join().expect("no thread panics"))
                .collect()
        });
        let (mut times, seconds) = (times?.concat(), begun.elapsed().as_secs_f64());
        times.sort_unstable();
        Ok(Speed {
            per_second: (times.len() as u64 * step) as f64 / seconds,
            p99_us: percentile(&times, 99) as f64,
        })
    }
}
