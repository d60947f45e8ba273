//! The metrics of change feeds.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tinykv_proto::feed::ReadFeedResponse;
use tinykv_proto::feed::ending::Reason;
use tinykv_proto::pdpb::FeedStats;

#[derive(Debug, Default)]
pub(super) struct Metrics {
    regions: Gauge,
    journal_bytes: Gauge,
    oldest_seconds: Gauge<f64, AtomicU64>,
    lag_seconds: Gauge<f64, AtomicU64>,
    reads: Gauge,
    changes: Counter,
    history_gone: Counter,
    /// The highest lag since the last upkeep.
    recent_lag_ms: AtomicU64,
}

/// Counts a read as in progress until it is dropped.
pub(super) struct ReadGuard<'a>(&'a Gauge);

impl Metrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Regions with a journal that this store leads";
        registry.register("tinykv_feed_regions", help, self.regions.clone());
        let help = "Size of those regions' journals before compression";
        registry.register(
            "tinykv_feed_journal_bytes",
            help,
            self.journal_bytes.clone(),
        );
        let help = "Time since this store first saw the oldest record of those journals";
        registry.register(
            "tinykv_feed_oldest_record_seconds",
            help,
            self.oldest_seconds.clone(),
        );
        let help = "Reads of change feeds in progress: one for each watcher and region";
        registry.register("tinykv_feed_watchers", help, self.reads.clone());
        let help = "Age of the oldest unread record among the reads of the last ten seconds";
        registry.register("tinykv_feed_lag_seconds", help, self.lag_seconds.clone());
        let help = "Changes sent to watchers";
        registry.register("tinykv_feed_changes", help, self.changes.clone());
        let help = "Reads that were refused because their changes are no longer kept";
        registry.register("tinykv_feed_history_gone", help, self.history_gone.clone());
    }

    /// Counts a read, unless `reads_max` are in progress.
    pub(super) fn start_read(&self, reads_max: i64) -> Option<ReadGuard<'_>> {
        let (before, reading) = (self.reads.inc(), ReadGuard(&self.reads));
        (before < reads_max).then_some(reading)
    }

    pub(super) fn reads(&self) -> u64 {
        self.reads.get().unsigned_abs()
    }

    pub(super) fn on_response(&self, response: &ReadFeedResponse) {
        self.changes.inc_by(response.changes.len() as u64);
        if response
            .ending
            .as_ref()
            .is_some_and(|it| it.reason() == Reason::HistoryGone)
        {
            self.history_gone.inc();
        }
    }

    pub(super) fn on_lag(&self, lag: Duration) {
        self.recent_lag_ms
            .fetch_max(lag.as_millis() as u64, Ordering::Relaxed);
    }

    /// Returns the highest lag since the last call.
    pub(super) fn take_lag_ms(&self) -> u64 {
        self.recent_lag_ms.swap(0, Ordering::Relaxed)
    }

    pub(super) fn set(&self, stats: &FeedStats) {
        self.regions.set(stats.regions as i64);
        self.journal_bytes.set(stats.journal_bytes as i64);
        self.oldest_seconds.set(stats.oldest_ms as f64 / 1e3);
        self.lag_seconds.set(stats.lag_ms as f64 / 1e3);
    }
}

impl Drop for ReadGuard<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}
