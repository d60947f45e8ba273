//! Read and write rates per second, with decay over time.
//!
//! The weight of a heartbeat's counts grows with the length of its interval. At `MEMORY`, it equals
//! the weight of all earlier reports. Without reports, the rate decays in the same way. All
//! arithmetic uses integers, so that equal reports give equal rates on every machine.
//!
//! The scheduler uses [`Work`], a second estimate that follows changes within seconds.

use std::time::Duration;

/// The interval at which one report weighs as much as all earlier ones.
const SMOOTHING_WINDOW: Duration = Duration::from_secs(30);

/// Silence up to this duration causes no decay, because idle regions report only every ten seconds.
const DECAY_DELAY: Duration = Duration::from_secs(15);

/// The fixed cost of serving one key, expressed in bytes.
const KEY_COST: u64 = 256;

/// The interval at which one report weighs at least as much as all earlier ones in [`Work`].
const WORK_WINDOW: Duration = Duration::from_secs(9);

/// A report of less work than this at the leader counts as a pause.
const PAUSE_WORK_MAX: u64 = 16 << 10;

/// A report of this many times more or less work than the estimate begins a new load.
const JUMP_FACTOR: u64 = 8;

/// The part of its interval that the first report of a new load counts for. The load may have begun,
/// and also ended, at any moment of that interval.
const FIRST_REPORT_CREDIT: Duration = Duration::from_secs(1);

/// The approximate cost of a write at the leader and at a follower, as a multiple of a read's.
const LEADER_WRITE_COST: u64 = 4;
const FOLLOWER_WRITE_COST: u64 = 2;

/// The work that a region causes on its stores, as the bytes per second of an equally costly read load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// The work of the leader's store.
    pub leader: u64,
    /// The work of each other store with a peer; at most `leader`.
    pub follower: u64,
    /// The time that reports have covered since the last pause, jump or split.
    pub sustained_for: Duration,
}

impl Work {
    /// Returns the work of the leader and of each follower, in KiB per second.
    pub(crate) fn kib(self) -> [u32; 2] {
        [self.leader, self.follower].map(|bytes| u32::try_from(bytes >> 10).unwrap_or(u32::MAX))
    }

    /// Returns the estimate after a report. A jump, or the first report after a pause or a split,
    /// replaces it.
    fn after(self, counted: TrafficSample) -> Work {
        let average = |known: u64, weight: Duration, count: u64| {
            let sum = u128::from(known) * weight.as_millis() + u128::from(count) * 1_000;
            let millis = weight.as_millis() + counted.interval.as_millis().max(1);
            u64::try_from(sum / millis).unwrap_or(u64::MAX)
        };
        let writes = |cost| counted.written.load().saturating_mul(cost);
        let leader = writes(LEADER_WRITE_COST).saturating_add(counted.read.load());
        let rate = average(0, Duration::ZERO, leader);
        // The estimate from before a split says nothing about the parts.
        let is_jump = !self.sustained_for.is_zero()
            && rate.max(self.leader) / JUMP_FACTOR >= rate.min(self.leader);
        let (weight, sustained_for) = if rate < PAUSE_WORK_MAX {
            (Duration::ZERO, Duration::ZERO)
        } else if is_jump || self.leader < PAUSE_WORK_MAX {
            (Duration::ZERO, FIRST_REPORT_CREDIT)
        } else {
            (
                self.sustained_for.min(WORK_WINDOW),
                self.sustained_for.saturating_add(counted.interval),
            )
        };
        Work {
            leader: average(self.leader, weight, leader),
            follower: average(self.follower, weight, writes(FOLLOWER_WRITE_COST)),
            sustained_for,
        }
    }
}

/// Bytes and keys, as a total or a rate per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Number of bytes.
    pub bytes: u64,
    /// Number of keys.
    pub keys: u64,
}

impl Amount {
    /// Returns the combined load: the bytes plus a fixed cost per key.
    pub fn load(self) -> u64 {
        let keys = self.keys.saturating_mul(KEY_COST);
        self.bytes.saturating_add(keys)
    }

    fn combine(self, other: Amount, merge: impl Fn(u64, u64) -> u64) -> Amount {
        Amount {
            bytes: merge(self.bytes, other.bytes),
            keys: merge(self.keys, other.keys),
        }
    }
}

/// The read and write traffic during one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficSample {
    /// The amount read.
    pub read: Amount,
    /// The amount written.
    pub written: Amount,
    /// The length of the interval, which is never zero.
    pub interval: Duration,
}

/// Read and write rates per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    /// The read rate.
    pub read: Amount,
    /// The write rate.
    pub written: Amount,
    /// The work as of the last report.
    work: Work,
    /// The time of the last report.
    heard_at: Duration,
}

impl Flow {
    /// Adds a report to the moving average.
    pub fn record(&mut self, counted: TrafficSample, now: Duration) {
        let over = counted.interval.as_millis().max(1);
        let weigh = |known: u64, count: u64| {
            let known = u128::from(known) * SMOOTHING_WINDOW.as_millis();
            let sum = known + u128::from(count) * 1_000;
            u64::try_from(sum / (SMOOTHING_WINDOW.as_millis() + over)).unwrap_or(u64::MAX)
        };
        let before = self.at(now);
        *self = Flow {
            read: before.read.combine(counted.read, weigh),
            written: before.written.combine(counted.written, weigh),
            work: self.work(now).after(counted),
            heard_at: now,
        };
    }

    /// Returns the recent work, which is none if the reports have stopped.
    pub fn work(&self, now: Duration) -> Work {
        if now.saturating_sub(self.heard_at) <= DECAY_DELAY {
            self.work
        } else {
            Work::default()
        }
    }

    /// Returns the work as of the last report, until it is [forgotten](Flow::forget_work).
    pub(crate) fn last_work(&self) -> Work {
        self.work
    }

    /// Drops the work of a region whose reports have stopped.
    pub(crate) fn forget_work(&mut self) {
        self.work = Work::default();
    }

    /// Restarts the estimate of work. Until the parts report, the old one stands for all of them.
    pub(super) fn on_split(&mut self) {
        self.work.sustained_for = Duration::ZERO;
    }

    /// Returns the rates at `now`, decayed by the time since the last report.
    pub fn at(self, now: Duration) -> Flow {
        let silence = now
            .saturating_sub(self.heard_at)
            .saturating_sub(DECAY_DELAY);
        let fade = |known: u64, _| {
            let left = u128::from(known) * SMOOTHING_WINDOW.as_millis();
            u64::try_from(left / (SMOOTHING_WINDOW + silence).as_millis()).unwrap_or(u64::MAX)
        };
        Flow {
            read: self.read.combine(self.read, fade),
            written: self.written.combine(self.written, fade),
            ..self
        }
    }

    /// Returns the combined read and write load.
    pub fn load(self) -> u64 {
        self.read.load().saturating_add(self.written.load())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn counted(bytes: u64, seconds: u64) -> TrafficSample {
        let keys = bytes / 100;
        TrafficSample {
            read: Amount { bytes, keys },
            written: Amount::default(),
            interval: SECOND * u32::try_from(seconds).expect("small"),
        }
    }

    #[test]
    fn the_rate_converges_under_steady_load_and_decays_when_idle() {
        let mut flow = Flow::default();
        let mut now = SECOND;
        for _ in 0..30 {
            now += 10 * SECOND;
            flow.record(counted(100_000, 10), now);
        }
        let known = flow.at(now).read;
        assert!((9_900..=10_000).contains(&known.bytes), "{known:?}");
        assert!((90..=100).contains(&known.keys), "{known:?}");
        assert_eq!(flow.at(now).written, Amount::default());
        for _ in 0..10 {
            now += 10 * SECOND;
            flow.record(counted(0, 10), now);
        }
        assert!(flow.at(now).read.bytes < 1_000, "{flow:?}");
    }

    /// Reports reads of `kib` KiB a second. Returns the estimate, and for how many seconds it has lasted.
    fn report(flow: &mut Flow, kib: u64, seconds: u64) -> (u64, u64) {
        let mut sample = counted((seconds * kib) << 10, seconds);
        sample.read.keys = 0;
        flow.record(sample, SECOND);
        let work = flow.work(SECOND);
        (work.leader >> 10, work.sustained_for.as_secs())
    }

    #[test]
    fn work_is_measured_anew_after_a_pause_or_a_split() {
        let mut flow = Flow::default();
        assert_eq!(
            [100, 300, 250, 250, 650, 1, 900].map(|kib| report(&mut flow, kib, 3)),
            [
                (100, 1),
                (250, 4),
                (250, 7),
                (250, 10),
                (350, 13),
                (1, 0),
                (900, 1)
            ]
        );
        flow.on_split();
        assert_eq!(flow.work(SECOND).leader >> 10, 900);
        assert_eq!(report(&mut flow, 50, 3), (50, 3));
        assert_eq!(flow.work(17 * SECOND), Work::default());
    }

    #[test]
    fn one_scan_of_a_region_is_not_a_sustained_load() {
        for usual in [0, 40] {
            let mut flow = Flow::default();
            report(&mut flow, usual, 10);
            report(&mut flow, usual, 10);
            // The scan falls into two reports.
            assert_eq!(report(&mut flow, 4_000, 10), (4_000, 1));
            assert_eq!(report(&mut flow, 8_000, 3), (7_000, 4));
            assert_eq!(report(&mut flow, usual, 3).0, usual);
        }
    }

    #[test]
    fn a_report_is_weighted_by_its_interval() {
        let rate = |seconds| {
            let mut flow = Flow::default();
            flow.record(counted(seconds * 4_000, seconds), SECOND);
            flow.read.bytes
        };
        assert_eq!(
            [rate(1), rate(10), rate(30), rate(90)],
            [129, 1_000, 2_000, 3_000]
        );
    }

    #[test]
    fn the_rate_decays_after_a_grace_period_without_reports() {
        let mut flow = Flow::default();
        flow.record(counted(60_000, 30), SECOND);
        let after = |seconds| flow.at(SECOND + SECOND * seconds).read.bytes;
        assert_eq!(
            [after(0), after(15), after(45), after(105)],
            [1_000, 1_000, 500, 250]
        );
        let huge = TrafficSample {
            read: Amount {
                bytes: u64::MAX,
                keys: u64::MAX,
            },
            written: Amount::default(),
            interval: Duration::ZERO,
        };
        flow.record(huge, SECOND);
        assert_eq!(flow.load(), u64::MAX);
    }
}
