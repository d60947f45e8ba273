//! The settings and statistics of change feeds, which the store exchanges with placement.

use std::time::Duration;

use parking_lot::Mutex;
use tinykv_machine::journal::retention::Limits;
use tinykv_proto::pdpb::{FeedSettings, FeedStats};

/// The latest settings from placement, and the statistics for the next heartbeat.
#[derive(Debug, Default)]
pub struct FeedState {
    limits: Mutex<Option<Limits>>,
    stats: Mutex<FeedStats>,
}

impl FeedState {
    /// Returns the limits in force, or `None` until placement has reported them.
    pub(crate) fn limits(&self) -> Option<Limits> {
        *self.limits.lock()
    }

    pub(crate) fn set_limits(&self, settings: Option<&FeedSettings>) {
        *self.limits.lock() = settings.map(|it| Limits {
            keep: Duration::from_millis(it.keep_ms),
            bytes_max: it.region_bytes_max,
        });
    }

    /// Returns the statistics, or `None` if the store has no feed.
    pub(crate) fn stats(&self) -> Option<FeedStats> {
        Some(self.stats.lock().clone()).filter(|it| *it != FeedStats::default())
    }

    pub(crate) fn set_stats(&self, stats: FeedStats) {
        *self.stats.lock() = stats;
    }
}
