//! Detects when a shard's disk hangs or is very slow, and when it has recovered (A2).
//!
//! A leader writes an entry at the same time as its followers, so each entry compares its disk with
//! theirs. The shard is *stalled* when the followers commit entries far sooner than it persists
//! them. If all disks are equally slow, no shard is stalled and no leader moves.
//!
//! A stalled shard has [`LeaderPriority::Last`](tinykv_raft::LeaderPriority), so it transfers its
//! leaderships and declines new ones. It then has no followers to compare with, and measures its
//! writes against their latency at the start of the stall. If it has nothing to write, it writes a
//! probe.

use std::time::Duration;

/// A write is slow if it takes this many times as long as the followers' writes. Equal disks differ
/// by a factor of up to two, because a write may just miss a sync.
const SLOW_FACTOR: u32 = 4;

/// Minimum latency of a slow write.
const SLOW_MIN: Duration = Duration::from_millis(50);

/// The time after which a single unfinished slow write counts as a stall.
const HUNG_AFTER: Duration = Duration::from_secs(1);

/// The time after which an unfinished write counts as a stall without a comparison: when the shard
/// leads no group, or when no disk responds.
const HUNG_WITHOUT_BASELINE_AFTER: Duration = Duration::from_secs(10);

/// Shorter slow writes count as a stall when they are the majority over this period.
const SLOW_WINDOW: Duration = Duration::from_secs(2);

/// A stall ends when less than a quarter of the writes are slow over this period.
const RECOVERY_WINDOW: Duration = Duration::from_secs(5);

/// Writes that finish within this interval count as one sample, because one sync serves many
/// groups.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// Minimum number of samples in a window.
const SAMPLES_MIN: u32 = 3;

/// Time without a write after which a stalled shard writes a probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// The latencies of one entry, measured from its proposal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteTimes {
    /// The time until the entry was durable locally, or the time so far if it is not yet durable.
    pub(crate) own: Duration,
    /// The time until the entry was committed, times the number of local writes that it waited for.
    pub(crate) others: Duration,
}

/// Tracks a shard's write latencies and its stall state.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    stall: Option<Stall>,
    /// `None` while there is no stall and no recent write was slow.
    window: Option<Window>,
    /// The time of the last sample.
    sampled_at: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Stall {
    since: Duration,
    /// Writes that take at least this long are slow.
    slow_threshold: Duration,
}

/// Counts of slow and total writes since a start time.
#[derive(Clone, Copy, Debug)]
struct Window {
    since: Duration,
    slow: u32,
    all: u32,
}

impl WriteTimes {
    fn slow_threshold(self) -> Duration {
        (self.others * SLOW_FACTOR).max(SLOW_MIN)
    }
}

impl StallDetector {
    /// Returns the start time of the current stall, if any.
    pub(crate) fn stalled_since(&self) -> Option<Duration> {
        self.stall.map(|stall| stall.since)
    }

    /// Records that an entry proposed by this shard has become durable locally.
    pub(crate) fn on_leader_write(&mut self, times: WriteTimes, now: Duration) {
        let is_slow = times.own >= times.slow_threshold();
        if self.stall.is_none()
            && (is_slow || self.window.is_some())
            && let Some(window) = self.count(is_slow, SLOW_WINDOW, now)
            && window.slow * 2 > window.all
        {
            self.begin(times.slow_threshold(), now);
        }
    }

    /// Records that an entry proposed by this shard is still not durable locally.
    pub(crate) fn on_leader_waiting(&mut self, times: WriteTimes, now: Duration) {
        if times.own >= times.slow_threshold().max(HUNG_AFTER) {
            self.begin(times.slow_threshold(), now);
        }
    }

    /// Starts a stall for an unresponsive disk, without a comparison to other disks.
    pub(crate) fn on_hang(&mut self, now: Duration) {
        self.begin(HUNG_AFTER, now);
    }

    /// Records that a write of this shard became durable after `latency`.
    pub(crate) fn on_persisted(&mut self, latency: Duration, now: Duration) {
        if let Some(stall) = self.stall
            && let Some(window) = self.count(latency >= stall.slow_threshold, RECOVERY_WINDOW, now)
            && window.slow * 4 < window.all
        {
            self.stall = None;
        }
    }

    /// Checks the age of the oldest write in flight. Returns whether the shard must write a probe.
    pub(crate) fn on_tick(&mut self, waiting_for: Option<Duration>, now: Duration) -> bool {
        let Some(age) = waiting_for else {
            return self.stall.is_some() && now >= self.sampled_at + PROBE_INTERVAL;
        };
        let hung_after = match self.stall {
            Some(stall) => stall.slow_threshold.max(HUNG_AFTER),
            None => HUNG_WITHOUT_BASELINE_AFTER,
        };
        if age >= hung_after {
            self.on_hang(now);
        }
        false
    }

    /// Begins a stall, or restarts the recovery from the present one.
    fn begin(&mut self, slow_from: Duration, since: Duration) {
        self.stall.get_or_insert(Stall {
            since,
            slow_threshold: slow_from,
        });
        self.window = None;
    }

    /// Counts a write. Returns the window if the write completes it.
    fn count(&mut self, is_slow: bool, length: Duration, now: Duration) -> Option<Window> {
        if now < self.sampled_at + SAMPLE_INTERVAL {
            return None;
        }
        self.sampled_at = now;
        let window = self.window.get_or_insert(Window {
            since: now,
            slow: 0,
            all: 0,
        });
        window.slow += u32::from(is_slow);
        window.all += 1;
        self.window
            .take_if(|it| it.all >= SAMPLES_MIN && now >= it.since + length)
    }
}

#[cfg(test)]
mod tests;
