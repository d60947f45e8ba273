//! Back-pressure: the degree to which new writes should be throttled.

use std::time::Duration;

use tinykv_sync::Mutex;

use crate::LsmOptions;
use crate::compaction::debt_bytes;
use crate::snapshot::SuperVersion;
use crate::version::Version;

/// The degree and cause of back-pressure. The tree never rejects a write because of it, since
/// committed entries must be applied. The caller uses it to throttle the admission of new work.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Pressure {
    /// The degree of throttling, from 0 (none) to 1 (admit nothing). It rises steadily with the
    /// backlog.
    pub fraction: f64,
    /// The cause of the pressure.
    pub cause: PressureCause,
}

/// The cause of back-pressure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PressureCause {
    /// There is no back-pressure.
    None,
    /// Too many immutable memtables are waiting to be flushed.
    Memtables,
    /// Level 0 has too many tables.
    LevelZero,
    /// Too many bytes are waiting for compaction.
    Debt,
}

/// The time that pressure has spent at its maximum.
#[derive(Debug, Default)]
pub(crate) struct StallTimer {
    state: Mutex<StallState>,
}

#[derive(Debug, Default)]
struct StallState {
    /// The start of the current stall, if any.
    since: Option<Duration>,
    /// The total duration of all finished stalls.
    total: Duration,
}

impl StallTimer {
    /// Records the pressure at time `now`.
    pub(crate) fn record(&self, pressure: &Pressure, now: Duration) {
        let mut state = self.state.lock();
        if pressure.fraction >= 1.0 {
            state.since.get_or_insert(now);
        } else if let Some(since) = state.since.take() {
            state.total += now.saturating_sub(since);
        }
    }

    /// Returns the total stall time up to `now`, including the current stall.
    pub(crate) fn total(&self, now: Duration) -> Duration {
        let state = self.state.lock();
        let running = state.since.map(|since| now.saturating_sub(since));
        state.total + running.unwrap_or_default()
    }
}

/// Returns the highest pressure from any cause.
pub(crate) fn measure(state: &SuperVersion, options: &LsmOptions) -> Pressure {
    let memtables: u64 = state.memtables().map(|memtable| memtable.bytes()).sum();
    // The limit is the maximum number of immutable memtables plus a full active one.
    let limit = options.memtable_bytes_max as f64 * (1.0 + options.immutable_memtables_max as f64);
    let causes = [
        (
            // Normally one memtable is being filled and one flushed. More than that means that
            // flushes are lagging.
            ramp(memtables as f64, limit / 2.0, limit),
            PressureCause::Memtables,
        ),
        (
            ramp(
                level_zero_runs(&state.version) as f64,
                options.l0_slowdown_files as f64,
                options.l0_stop_files as f64,
            ),
            PressureCause::LevelZero,
        ),
        (
            ramp(
                *state
                    .version
                    .debt_bytes
                    .get_or_init(|| debt_bytes(&state.version, options)) as f64,
                options.debt_slowdown_bytes as f64,
                options.debt_stop_bytes as f64,
            ),
            PressureCause::Debt,
        ),
    ];
    let none = Pressure {
        fraction: 0.0,
        cause: PressureCause::None,
    };
    causes.into_iter().fold(none, |worst, (fraction, cause)| {
        if fraction > worst.fraction {
            Pressure { fraction, cause }
        } else {
            worst
        }
    })
}

/// Counts the sorted runs of level 0. Ingested tables with one sequence number are disjoint, so together
/// they cost a read no more than one table does.
fn level_zero_runs(version: &Version) -> usize {
    let runs = version.level(0).chunk_by(|a, b| {
        let sequence = a.meta().sequence;
        sequence.is_some() && sequence == b.meta().sequence
    });
    runs.count()
}

/// Returns 0 up to `low`, 1 from `high` upwards, and interpolates linearly in between.
fn ramp(value: f64, low: f64, high: f64) -> f64 {
    if value >= high {
        return 1.0;
    }
    ((value - low) / (high - low)).clamp(0.0, 1.0)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Pressure, PressureCause, StallTimer, ramp};

    #[test]
    fn pressure_starts_at_zero_and_rises_steadily() {
        assert_eq!(ramp(0.0, 8.0, 24.0), 0.0);
        assert_eq!(ramp(8.0, 8.0, 24.0), 0.0);
        assert_eq!(ramp(16.0, 8.0, 24.0), 0.5);
        assert_eq!(ramp(24.0, 8.0, 24.0), 1.0);
        assert_eq!(ramp(f64::MAX, 8.0, 24.0), 1.0);
        let steps: Vec<f64> = (0..30).map(|n| ramp(f64::from(n), 8.0, 24.0)).collect();
        let rises = |pair: &[f64]| (0.0..0.1).contains(&(pair[1] - pair[0]));
        assert!(steps.windows(2).all(rises), "{steps:?}");
    }

    #[test]
    fn stall_time_accumulates() {
        let at = |fraction| Pressure {
            fraction,
            cause: PressureCause::Debt,
        };
        let stalls = StallTimer::default();
        let seconds = Duration::from_secs;
        stalls.record(&at(0.9), seconds(10));
        assert_eq!(stalls.total(seconds(20)), seconds(0));
        stalls.record(&at(1.0), seconds(20));
        stalls.record(&at(1.0), seconds(25));
        assert_eq!(stalls.total(seconds(27)), seconds(7));
        stalls.record(&at(0.5), seconds(30));
        stalls.record(&at(0.5), seconds(40));
        assert_eq!(stalls.total(seconds(50)), seconds(10));
        stalls.record(&at(1.0), seconds(50));
        stalls.record(&at(0.0), seconds(51));
        assert_eq!(stalls.total(seconds(60)), seconds(11));
    }
}
