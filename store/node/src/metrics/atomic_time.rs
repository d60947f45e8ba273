//! A point in time that one thread writes and others read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// An optional time on the monotonic clock, stored as microseconds plus one, or 0 for `None`.
#[derive(Debug, Default)]
pub(crate) struct AtomicTime(AtomicU64);

impl AtomicTime {
    pub(crate) fn set(&self, at: Option<Duration>) {
        let stored = at.map_or(0, |at| at.as_micros() as u64 + 1);
        self.0.store(stored, Ordering::Relaxed);
    }

    /// Returns the time elapsed since this moment, or `None` if it is unset.
    pub(crate) fn age(&self, now: Duration) -> Option<Duration> {
        let micros = self.0.load(Ordering::Relaxed).checked_sub(1)?;
        Some(now.saturating_sub(Duration::from_micros(micros)))
    }
}
