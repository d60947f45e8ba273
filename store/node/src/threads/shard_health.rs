//! The state of a shard's thread and disk, for other threads to read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tinykv_replica::STUCK_AFTER;

use crate::metrics::atomic_time::AtomicTime;

/// The health of one shard, as its thread publishes it.
#[derive(Debug, Default)]
pub(crate) struct ShardHealth {
    /// The time at which the thread last woke, unless it sleeps.
    pub(crate) running_since: AtomicTime,
    /// The total time for which the thread was awake, in microseconds, as of its last sleep.
    pub(crate) busy_us: AtomicU64,
    /// See [`tinykv_replica::Shard::stalled_since`].
    pub(crate) stalled_since: AtomicTime,
    /// Events per second, as last measured. Other shards add the groups that they pass to this one.
    pub(crate) load: AtomicU64,
}

impl ShardHealth {
    /// Records that the thread is about to wait for input.
    pub(crate) fn on_sleep(&self, now: Duration) {
        let busy = self.running_since.age(now).unwrap_or_default();
        self.busy_us
            .fetch_add(busy.as_micros() as u64, Ordering::Relaxed);
        self.running_since.set(None);
    }

    /// Returns whether the thread is stuck.
    pub(crate) fn is_stuck(&self, now: Duration) -> bool {
        self.running_since.age(now) > Some(STUCK_AFTER)
    }
}
