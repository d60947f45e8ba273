//! Rate limiting of compactions and flushes, with a token bucket whose rate follows the backlog.
//!
//! A job that runs at full speed slows down every concurrent fsync, and most jobs are not urgent. A
//! job therefore writes slowly while the backlog is small, and faster as it approaches the
//! back-pressure threshold, where the limit is lifted. This module never sleeps; it returns the
//! time to pause to the job's runner.

use std::time::Duration;

use tinykv_sync::Mutex;

use crate::LsmOptions;
use crate::compaction::debt_bytes;
use crate::snapshot::SuperVersion;
use crate::version::Version;

/// Maximum idle time that can be spent later as a burst.
const BURST_MAX: Duration = Duration::from_millis(100);
/// Maximum pause, regardless of the bytes written. The cap lets a rate increase take effect, and
/// keeps a job that ignores its pauses from delaying the others.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A token bucket. All compactions of a tree share one, and each flush has its own.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    /// The time at which the writes so far would finish at their permitted rates.
    next_free_at: Mutex<Duration>,
}

impl RateLimiter {
    /// Records that `bytes` were written, and returns the time to pause.
    pub(crate) fn on_write(&self, bytes: u64, rate: Option<f64>, now: Duration) -> Duration {
        let mut paid_until = self.next_free_at.lock();
        let Some(rate) = rate else {
            // Without a limit, clear any outstanding delay.
            *paid_until = now;
            return Duration::ZERO;
        };
        let earliest = now.saturating_sub(BURST_MAX);
        let cost = Duration::from_secs_f64(bytes as f64 / rate);
        *paid_until = ((*paid_until).max(earliest) + cost).min(now + PAUSE_MAX);
        paid_until.saturating_sub(now)
    }
}

/// Returns the combined rate limit of compactions in bytes per second, or `None` for no limit.
pub(crate) fn rate(version: &Version, options: &LsmOptions) -> Option<f64> {
    let least = options.compaction_bytes_per_second_min as f64;
    let files = version.level(0).len() as f64 / options.l0_slowdown_files as f64;
    let debt = debt_bytes(version, options) as f64 / options.debt_slowdown_bytes.max(1) as f64;
    rate_at(files.max(debt), least)
}

/// Returns the rate limit of a flush. It is limited only while writes fill the first half of the
/// next memtable. Without concurrent writes, it runs at full speed.
pub(crate) fn flush_rate(state: &SuperVersion, options: &LsmOptions) -> Option<f64> {
    let has_time = state.active.has_data() && state.immutables.len() == 1;
    let filled = state.active.bytes() as f64 / options.memtable_bytes_max as f64;
    let least = options.compaction_bytes_per_second_min as f64;
    rate_at(2.0 * filled, least).filter(|_| has_time)
}

/// Returns the rate limit for an `urgency`, which is 1 when back-pressure begins.
fn rate_at(urgency: f64, least: f64) -> Option<f64> {
    (least > 0.0 && urgency < 1.0).then(|| least / (1.0 - urgency.max(0.0)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{BURST_MAX, PAUSE_MAX, RateLimiter, rate_at};

    #[test]
    fn the_rate_limit_rises_smoothly_and_is_lifted_under_pressure() {
        assert_eq!(rate_at(0.0, 100.0), Some(100.0));
        assert_eq!(rate_at(0.5, 100.0), Some(200.0));
        assert_eq!(rate_at(1.0, 100.0), None);
        assert_eq!(rate_at(7.0, 100.0), None);
        assert_eq!(rate_at(0.0, 0.0), None, "no limit is set");
        let rates: Vec<f64> = (0..100)
            .filter_map(|n| rate_at(f64::from(n) / 100.0, 100.0))
            .collect();
        assert_eq!(rates.len(), 100);
        assert!(rates.windows(2).all(|pair| pair[0] < pair[1]));
    }

    #[test]
    fn pauses_enforce_the_rate_limit() {
        let pace = RateLimiter::default();
        let begun = Duration::from_secs(100);
        let mut now = begun;
        for _ in 0..1000 {
            now += pace.on_write(1000, Some(100_000.0), now);
        }
        let took = now - begun;
        let expected = Duration::from_secs(10);
        assert!(took <= expected && took + BURST_MAX >= expected, "{took:?}");
    }

    #[test]
    fn bursts_and_pauses_are_capped() {
        let pace = RateLimiter::default();
        let second = Duration::from_secs(1);
        assert!(pace.on_write(1_000_000, Some(1000.0), second) == PAUSE_MAX);
        // An unlimited write causes no pause, either then or later.
        assert_eq!(pace.on_write(1_000_000, None, second), Duration::ZERO);
        let pause = pace.on_write(10, Some(1000.0), second);
        assert_eq!(pause, Duration::from_millis(10));
        // The burst is small even after a long idle period.
        let later = 1000 * second;
        let pause = pace.on_write(200, Some(1000.0), later);
        assert_eq!(pause, Duration::from_millis(200) - BURST_MAX);
    }
}
