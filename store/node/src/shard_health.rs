//! The state of a shard's thread and disk, for other threads to read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Run time above which a shard counts as stuck. It has then missed an election timeout, so its
/// active groups elect other leaders.
const RUN_TIME_MAX: Duration = Duration::from_millis(500);

/// The health of one shard. Only the shard's thread writes it.
#[derive(Debug, Default)]
pub(crate) struct ShardHealth {
    /// The start time of the run in progress.
    pub(crate) running_since: Moment,
    /// See [`tinykv_replica::Shard::stalled_since`].
    pub(crate) stalled_since: Moment,
}

/// An optional time on the monotonic clock, stored as microseconds plus one, or 0 for `None`.
#[derive(Debug, Default)]
pub(crate) struct Moment(AtomicU64);

impl ShardHealth {
    /// Returns whether the thread is stuck in a run.
    pub(crate) fn is_stuck(&self, now: Duration) -> bool {
        self.running_since.age(now) > Some(RUN_TIME_MAX)
    }
}

impl Moment {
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
