//! Limits the bytes a second that a store accepts while its engine is under pressure.
//!
//! The engine accepts nothing at full pressure, and a compaction of level 0 can take a minute. The rate
//! therefore falls geometrically as the pressure rises. It settles near the rate that compactions sustain,
//! on fast and slow machines alike, and the last tables of level 0 fill slowly.

use std::time::Duration;

/// The rates at which the pressure begins and at which it is full, in bytes per second.
const RATE_MAX: f64 = (1 << 30) as f64;
const RATE_MIN: f64 = (2 << 20) as f64;

/// The size up to which commands have their own queue, so that they do not wait behind a bulk load.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// The time by which commands may run ahead of the rate. It saves the timers of short waits.
const BURST: Duration = Duration::from_millis(10);

/// Interval at which a command asks again while the engine accepts nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Leaky buckets for small commands and for large ones. Each drains at the full rate.
#[derive(Debug, Default)]
pub(super) struct WriteRate([Bucket; 2]);

#[derive(Debug, Default)]
struct Bucket {
    /// The accepted bytes that had not drained at `updated_at`.
    bytes: f64,
    updated_at: Duration,
}

impl WriteRate {
    /// Returns the time after which a command must ask again, zero if it may start, or `None` if it cannot
    /// start by `start_by`. It gives its `bytes` only the first time.
    pub(super) fn delay(
        &mut self,
        bytes: Option<usize>,
        pressure: f64,
        now: Duration,
        start_by: Duration,
    ) -> Option<Duration> {
        let delay = match bytes {
            Some(bytes) => self.reserve(bytes, pressure, now, start_by)?,
            None => Duration::ZERO,
        };
        if pressure < 1.0 {
            return Some(delay);
        }
        Some(delay.max(POLL_INTERVAL)).filter(|it| now + *it <= start_by)
    }

    /// Accepts a command of `bytes` bytes, and returns its delay. Returns `None` and counts nothing if the
    /// command could not start by `start_by`. `pressure` is between 0 and 1.
    fn reserve(
        &mut self,
        bytes: usize,
        pressure: f64,
        now: Duration,
        start_by: Duration,
    ) -> Option<Duration> {
        let rate = RATE_MAX * (RATE_MIN / RATE_MAX).powf(pressure);
        let bucket = &mut self.0[usize::from(bytes > SMALL_BYTES_MAX)];
        let drained = rate * now.saturating_sub(bucket.updated_at).as_secs_f64();
        bucket.bytes = (bucket.bytes - drained).max(0.0);
        bucket.updated_at = now.max(bucket.updated_at);
        let delay = Duration::from_secs_f64(bucket.bytes / rate).saturating_sub(BURST);
        (now + delay <= start_by).then(|| {
            bucket.bytes += bytes as f64;
            delay
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const NOW: Duration = Duration::ZERO;
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_backlog_delays_and_then_refuses_only_commands_of_its_size() {
        let mut rate = WriteRate::default();
        let delays = [(); 5].map(|()| rate.reserve(MIB, 1.0, NOW, SECOND));
        let expected = [Some(0), Some(490), Some(990), None, None];
        assert_eq!(delays, expected.map(|it| it.map(Duration::from_millis)));
        assert_eq!(rate.reserve(100, 1.0, NOW, SECOND), Some(Duration::ZERO));
        // The backlog drains at the current rate.
        assert_eq!(rate.reserve(MIB, 0.01, NOW, SECOND), Some(Duration::ZERO));
    }

    #[test]
    fn a_command_waits_at_full_pressure_until_it_is_late() {
        let mut rate = WriteRate::default();
        assert_eq!(rate.delay(Some(1), 1.0, NOW, SECOND), Some(POLL_INTERVAL));
        assert_eq!(rate.delay(None, 1.0, SECOND, SECOND), None);
        assert_eq!(rate.delay(None, 0.9, SECOND, SECOND), Some(Duration::ZERO));
    }

    /// Models a minute without a finished compaction. Tables have 128 MiB; 8 start the pressure, and 24 stop
    /// writes. Refused writers retry.
    fn write_for_a_minute(bytes: usize, writers: usize, first_tables: usize) {
        let case = format!("{writers} × {bytes} bytes from {first_tables} tables");
        let (mut rate, mut written) = (WriteRate::default(), first_tables * 128 * MIB);
        let (mut ready_at, mut last_write) = (vec![NOW; writers], NOW);
        while last_write < 60 * SECOND {
            let now = ready_at.iter_mut().min().expect("there is a writer");
            assert!(*now < last_write + 5 * SECOND, "{case}: a gap at {now:?}");
            let tables = written / (128 * MIB);
            assert!(tables < 24, "{case}: level 0 is full at {now:?}");
            let pressure = (tables - 8) as f64 / 16.0;
            match rate.reserve(bytes, pressure, *now, *now + 2 * SECOND) {
                Some(delay) => {
                    (written, last_write) = (written + bytes, *now);
                    *now += delay;
                }
                None => *now += SECOND / 5,
            }
        }
    }

    #[test]
    fn writes_continue_during_a_long_compaction() {
        for bytes in [SMALL_BYTES_MAX, MIB, 8 * MIB] {
            for (writers, first_tables) in [(1, 8), (4, 21), (64, 8), (64, 21)] {
                write_for_a_minute(bytes, writers, first_tables);
            }
        }
    }
}
