//! Limits an export to one part in N of the processors while the store is busy.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::platform::Platform;

/// Number of recent writes per processor that increase N by one.
const WRITES_PER_DIVISOR_STEP: f64 = 50.0;

/// A store is busy if it has applied this many writes in the current and the previous second.
const BUSY_WRITES: u64 = 100;

/// Throttles an export by sleeping between its turns while the store is busy.
pub(crate) struct Throttle<'a> {
    platform: &'a dyn Platform,
    /// The engine's sequence number at the start of the previous and of the current second.
    sequences: [u64; 2],
    second_begun: Duration,
    processors: f64,
    /// The bounds of N, which grows with the write load.
    divisors: RangeInclusive<f64>,
}

impl Throttle<'_> {
    pub(crate) fn new(platform: &dyn Platform, divisors: RangeInclusive<f64>) -> Throttle<'_> {
        Throttle {
            platform,
            divisors,
            sequences: [platform.lsm().snapshot().sequence().0; 2],
            second_begun: platform.env().now(),
            processors: platform.processors() as f64,
        }
    }

    pub(crate) async fn maybe_sleep(&mut self, worked: Duration) {
        const SECOND: Duration = Duration::from_secs(1);
        let (now, sequence) = (
            self.platform.env().now(),
            self.platform.lsm().snapshot().sequence().0,
        );
        if now >= self.second_begun + SECOND {
            (self.sequences, self.second_begun) = ([self.sequences[1], sequence], now);
        }
        let writes = sequence.saturating_sub(self.sequences[0]);
        if writes >= BUSY_WRITES {
            let parts = (writes as f64 / self.processors / WRITES_PER_DIVISOR_STEP)
                .clamp(*self.divisors.start(), *self.divisors.end());
            let factor = (parts / self.processors - 1.0).max(0.0);
            self.platform
                .sleep(worked.mul_f64(factor).min(SECOND))
                .await;
        }
    }
}
