//! Detects that a shard's disk hangs or crawls, and that it has recovered (A2).
//!
//! A leader writes an entry at the same time as its followers, so each entry compares its disk with theirs. The
//! shard is *stalled* when the others commit entries far sooner than it makes them durable. If all disks are
//! equally slow, no shard is stalled and the leaders stay where they are.
//!
//! A stalled shard has [`LeaderPriority::Last`](tinykv_raft::LeaderPriority), so it hands its leaderships over
//! and declines new ones. It then has nothing to compare with, and judges its writes by the time that the
//! others took when the stall began. If it has nothing to write, it writes a probe.

use std::time::Duration;

/// A write is slow if it takes this many times as long as that of the others. Equal disks differ by a factor
/// of up to two, because a write may just miss a sync.
const SLOW_FACTOR: u32 = 4;

/// A quicker write is never slow.
const SLOW_MIN: Duration = Duration::from_millis(50);

/// One slow write that has not ended after this time is a stall.
const HUNG_AFTER: Duration = Duration::from_secs(1);

/// The same without a comparison: for a shard that leads nothing, or when no disk answers.
const HUNG_ALONE_AFTER: Duration = Duration::from_secs(10);

/// Shorter slow writes are a stall when they are the majority for this time.
const CRAWL_WINDOW: Duration = Duration::from_secs(2);

/// A stall ends when less than a quarter of the writes are slow for this time.
const RECOVERY_WINDOW: Duration = Duration::from_secs(5);

/// Writes that end within this time count once: one sync serves many groups.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// A window lasts until it has this many writes.
const SAMPLES_MIN: u32 = 3;

/// Time without a write after which a stalled shard writes a probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// The times that one entry took, from its proposal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteTimes {
    /// Until it was durable here, or until now if it is not yet.
    pub(crate) own: Duration,
    /// Until it was committed.
    pub(crate) others: Duration,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    stall: Option<Stall>,
    /// `None` while there is no stall and no recent write was slow.
    window: Option<Window>,
    /// When the last write was counted.
    sampled_at: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Stall {
    since: Duration,
    /// Writes that take at least this long are slow.
    slow_from: Duration,
}

/// Counts the writes since a moment.
#[derive(Clone, Copy, Debug)]
struct Window {
    since: Duration,
    slow: u32,
    all: u32,
}

impl WriteTimes {
    fn slow_from(self) -> Duration {
        (self.others * SLOW_FACTOR).max(SLOW_MIN)
    }
}

impl StallDetector {
    /// Returns when the present stall began.
    pub(crate) fn stalled_since(&self) -> Option<Duration> {
        self.stall.map(|stall| stall.since)
    }

    /// An entry that this shard proposed has become durable here.
    pub(crate) fn on_leader_write(&mut self, times: WriteTimes, now: Duration) {
        let is_slow = times.own >= times.slow_from();
        if self.stall.is_none()
            && (is_slow || self.window.is_some())
            && let Some(window) = self.count(is_slow, CRAWL_WINDOW, now)
            && window.slow * 2 > window.all
        {
            self.begin(times.slow_from(), now);
        }
    }

    /// An entry that this shard proposed is committed, and still not durable here.
    pub(crate) fn on_leader_waiting(&mut self, times: WriteTimes, now: Duration) {
        if times.own >= times.slow_from().max(HUNG_AFTER) {
            self.begin(times.slow_from(), now);
        }
    }

    /// The disk does not answer, and there is nothing to compare it with.
    pub(crate) fn on_hang(&mut self, now: Duration) {
        self.begin(HUNG_AFTER, now);
    }

    /// Any records of this shard have become durable after `latency`.
    pub(crate) fn on_persisted(&mut self, latency: Duration, now: Duration) {
        if let Some(stall) = self.stall
            && let Some(window) = self.count(latency >= stall.slow_from, RECOVERY_WINDOW, now)
            && window.slow * 4 < window.all
        {
            self.stall = None;
        }
    }

    /// Takes the age of the oldest write under way. Returns whether the shard has to write a probe.
    pub(crate) fn on_tick(&mut self, waiting_for: Option<Duration>, now: Duration) -> bool {
        let Some(age) = waiting_for else {
            return self.stall.is_some() && now >= self.sampled_at + PROBE_INTERVAL;
        };
        let hung_after = match self.stall {
            Some(stall) => stall.slow_from.max(HUNG_AFTER),
            None => HUNG_ALONE_AFTER,
        };
        if age >= hung_after {
            self.on_hang(now);
        }
        false
    }

    /// Begins a stall, or restarts the recovery from the present one.
    fn begin(&mut self, slow_from: Duration, since: Duration) {
        self.stall.get_or_insert(Stall { since, slow_from });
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
