//! The shell's clock: time since the client was created.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::Duration;

use tokio::time::Instant;

/// Longer time limits, such as `Duration::MAX`, count as this one. Sums of a few of them fit every clock.
pub(crate) const LIMIT_MAX: Duration = Duration::from_hours(30 * 365 * 24);

/// Measures the time since the client was created, on the runtime's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    origin: Instant,
}

impl Clock {
    /// Creates a clock that starts at zero.
    pub(crate) fn new() -> Clock {
        Clock {
            origin: Instant::now(),
        }
    }

    /// Returns the time since the clock was created.
    pub(crate) fn now(self) -> Duration {
        self.origin.elapsed()
    }

    /// Returns the deadline of a call that starts now.
    pub(crate) fn deadline_after(self, limit: Duration) -> Duration {
        self.now() + limit.min(LIMIT_MAX)
    }

    /// Returns the time on a monotonic clock with another origin. On Linux it counts suspension.
    pub(crate) fn uptime(self) -> Duration {
        #[cfg(target_os = "linux")]
        if let Ok(time) = nix::time::ClockId::CLOCK_BOOTTIME.now() {
            return time.into();
        }
        self.now()
    }

    /// Converts a time on this clock into a runtime instant.
    pub(crate) fn instant(self, time: Duration) -> Instant {
        self.origin + time.min(2 * LIMIT_MAX)
    }
}

/// Returns a seed that differs between processes and between calls.
pub(crate) fn random_seed() -> u64 {
    RandomState::new().build_hasher().finish()
}
