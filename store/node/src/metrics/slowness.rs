//! A single score for how slow this process is, as seen by its callers.
//!
//! Two latencies are recorded on completion: from proposing a command to applying it, and each
//! write and sync of the log. Recording increments one power-of-two bucket. The reporter
//! periodically evaluates the new samples ([`Slowness::update`]). A sync in progress counts with its
//! current age, because a hung sync would otherwise never be recorded.
//!
//! The score is 1 while the 99th percentile is normal, and 100 when it is longer than any client
//! waits. In between, it grows with the logarithm of the latency. The worse of the two latencies
//! determines the score. The score is smoothed and rises faster than it falls, so that one interval
//! with few requests cannot mark a process as slow or as recovered.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::atomic_time::AtomicTime;

/// The highest latencies that count as normal, for commands and for syncs.
const COMMAND_LATENCY_NORMAL: Duration = Duration::from_millis(100);
const SYNC_LATENCY_NORMAL: Duration = Duration::from_millis(50);
/// The latency at which clients have given up and the score is 100.
const STUCK_LATENCY: Duration = Duration::from_secs(3);
/// The smoothing weights of a measurement that is worse, or better, than the current score.
const RISE_WEIGHT: f64 = 0.5;
const DECAY_WEIGHT: f64 = 0.2;

/// The number of slow syncs that the percentile since the start always ignores.
const SYNC_OUTLIERS: u64 = 5;

/// Number of power-of-two buckets of microseconds. The last one is open-ended and includes all
/// latencies of half an hour or more.
const BUCKETS: usize = 32;

/// A latency histogram.
#[derive(Debug, Default)]
struct Buckets([AtomicU64; BUCKETS]);

impl Buckets {
    fn count(&self, latency: Duration) {
        self.0[bucket(latency)].fetch_add(1, Ordering::Relaxed);
    }

    fn counts(&self) -> [u64; BUCKETS] {
        std::array::from_fn(|at| self.0[at].load(Ordering::Relaxed))
    }
}

/// Returns a latency's bucket: the lowest `i` for which it is below `2^i` microseconds.
fn bucket(latency: Duration) -> usize {
    let us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
    let bits = u64::BITS - us.leading_zeros();
    (bits as usize).min(BUCKETS - 1)
}

/// Returns the upper bound of a bucket.
fn upper_bound(bucket: usize) -> Duration {
    Duration::from_micros(1 << bucket)
}

/// Latency histograms of commands and log syncs.
#[derive(Debug, Default)]
pub struct Latencies {
    commands: Buckets,
    syncs: Buckets,
    /// The start time of the sync in progress.
    sync_began: AtomicTime,
}

impl Latencies {
    /// Records the latency of a completed command.
    pub(crate) fn on_command(&self, latency: Duration) {
        self.commands.count(latency);
    }

    /// Records the start of a write and sync of the log.
    pub(crate) fn on_sync_begun(&self, now: Duration) {
        self.sync_began.set(Some(now));
    }

    /// Records the latency of a completed write and sync.
    pub(crate) fn on_sync_ended(&self, latency: Duration) {
        self.sync_began.set(None);
        self.syncs.count(latency);
    }

    /// Returns the 99th percentile latency of all syncs so far. Among few syncs that would be the
    /// slowest, so some outliers are ignored, but at most half of the syncs.
    pub(crate) fn sync_p99(&self) -> Duration {
        let counts = self.syncs.counts();
        let all: u64 = counts.iter().sum();
        slowest_except(&counts, (all / 100).max(SYNC_OUTLIERS.min(all / 2)))
    }
}

/// The slowness score of a process. Its reporter owns this state.
#[derive(Debug)]
pub struct Slowness {
    commands: [u64; BUCKETS],
    syncs: [u64; BUCKETS],
    score: f64,
}

impl Default for Slowness {
    fn default() -> Slowness {
        Slowness {
            commands: [0; BUCKETS],
            syncs: [0; BUCKETS],
            score: 1.0,
        }
    }
}

impl Slowness {
    /// Updates the score with the samples since the last call and returns it, from 1 (healthy) to
    /// 100 (stuck).
    pub fn update(&mut self, latencies: &Latencies, now: Duration) -> u64 {
        let commands = take_delta(&mut self.commands, latencies.commands.counts());
        let mut syncs = take_delta(&mut self.syncs, latencies.syncs.counts());
        if let Some(age) = latencies.sync_began.age(now) {
            syncs[bucket(age)] += 1;
        }
        let commands = score(percentile_99(&commands), COMMAND_LATENCY_NORMAL);
        let measured = commands.max(score(percentile_99(&syncs), SYNC_LATENCY_NORMAL));
        let weight = if measured > self.score {
            RISE_WEIGHT
        } else {
            DECAY_WEIGHT
        };
        self.score += (measured - self.score) * weight;
        self.score.round().clamp(1.0, 100.0) as u64
    }
}

fn take_delta(before: &mut [u64; BUCKETS], counts: [u64; BUCKETS]) -> [u64; BUCKETS] {
    let before = std::mem::replace(before, counts);
    std::array::from_fn(|at| counts[at] - before[at])
}

/// Returns the 99th percentile, rounded up to a power of two, or zero if there are no samples.
fn percentile_99(counts: &[u64; BUCKETS]) -> Duration {
    slowest_except(counts, counts.iter().sum::<u64>() / 100)
}

/// Returns the upper bound of all samples but the slowest `outliers`.
fn slowest_except(counts: &[u64; BUCKETS], outliers: u64) -> Duration {
    let mut seen = 0;
    for (at, count) in counts.iter().enumerate().rev() {
        seen += count;
        if seen > outliers {
            return upper_bound(at);
        }
    }
    Duration::ZERO
}

fn score(latency: Duration, normal: Duration) -> f64 {
    if latency <= normal {
        return 1.0;
    }
    let times = |of: Duration| (of.as_secs_f64() / normal.as_secs_f64()).ln();
    (1.0 + 99.0 * times(latency) / times(STUCK_LATENCY)).min(100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns the score after `looks` updates, with the same latencies recorded before each.
    fn after(looks: u32, commands: &[(u32, Duration)], syncs: &[(u32, Duration)]) -> u64 {
        let (latencies, mut slowness) = (Latencies::default(), Slowness::default());
        let mut score = 1;
        for _ in 0..looks {
            for (count, latency) in commands {
                (0..*count).for_each(|_| latencies.on_command(*latency));
            }
            for (count, latency) in syncs {
                (0..*count).for_each(|_| latencies.on_sync_ended(*latency));
            }
            score = slowness.update(&latencies, Duration::ZERO);
        }
        score
    }

    #[test]
    fn a_few_slow_syncs_of_a_new_process_are_not_its_p99() {
        let is_slow = |fast: u32, slow: u32| {
            let latencies = Latencies::default();
            (0..fast).for_each(|_| latencies.on_sync_ended(MS));
            (0..slow).for_each(|_| latencies.on_sync_ended(200 * MS));
            latencies.sync_p99() >= 200 * MS
        };
        assert!(!is_slow(40, 5) && is_slow(40, 6));
        assert!(is_slow(0, 1) && is_slow(1, 3));
        assert!(!is_slow(990, 10) && is_slow(989, 11));
    }

    #[test]
    fn the_score_follows_the_worse_p99_of_commands_and_syncs() {
        assert_eq!(after(9, &[], &[]), 1, "nobody waits");
        assert_eq!(after(9, &[(500, MS)], &[(500, 10 * MS)]), 1);
        assert_eq!(after(9, &[(1_000, MS), (9, 2_000 * MS)], &[]), 1, "too few");
        let slow = after(9, &[(900, MS), (100, 700 * MS)], &[]);
        assert!((60..80).contains(&slow), "{slow}");
        let by_disk = after(9, &[(900, MS)], &[(10, 700 * MS)]);
        assert!((60..90).contains(&by_disk), "{by_disk}");
        assert_eq!(after(20, &[(10, 60_000 * MS)], &[]), 100);
    }

    #[test]
    fn the_score_rises_gradually_and_decays_more_slowly() {
        assert_eq!(after(1, &[(10, 9_000 * MS)], &[]), 51);
        let (latencies, mut slowness) = (Latencies::default(), Slowness::default());
        (0..10).for_each(|_| latencies.on_command(9_000 * MS));
        let scores: Vec<u64> = (0..4)
            .map(|_| slowness.update(&latencies, Duration::ZERO))
            .collect();
        assert_eq!(scores, [51, 41, 33, 26]);
    }

    #[test]
    fn a_hung_sync_raises_the_score() {
        let (latencies, mut slowness) = (Latencies::default(), Slowness::default());
        latencies.on_sync_begun(1_000 * MS);
        assert_eq!(slowness.update(&latencies, 1_001 * MS), 1);
        for second in 5..20 {
            slowness.update(&latencies, second * 1_000 * MS);
        }
        assert_eq!(slowness.update(&latencies, 20_000 * MS), 100);
        latencies.on_sync_ended(19_000 * MS);
        let mut score = 100;
        for second in 21..60 {
            score = slowness.update(&latencies, second * 1_000 * MS);
        }
        assert_eq!(score, 1);
    }

    #[test]
    fn a_latency_falls_within_the_bounds_of_its_bucket() {
        for us in [0, 1, 2, 3, 4, 1_000, 1 << 40] {
            let latency = Duration::from_micros(us);
            let at = bucket(latency);
            assert!(
                latency <= upper_bound(at) || at == BUCKETS - 1,
                "{latency:?}"
            );
            assert!(at < 2 || latency >= upper_bound(at - 1), "{latency:?}");
        }
    }
}
