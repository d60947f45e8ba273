//! The counters and histograms that a node's threads update. [`crate::scrape`] exports them.

pub(crate) mod atomic_time;
pub mod slowness;

use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use slowness::Latencies;

/// The metrics that a node's threads update. Clones share the same values.
#[derive(Clone, Debug)]
pub struct NodeMetrics {
    /// Duration of each write and sync of the log, in seconds.
    pub(crate) log_sync_seconds: Histogram,
    /// Size of the records in each log write, in bytes.
    pub(crate) log_batch_bytes: Histogram,
    /// Duration of each shard run including its effects, in seconds.
    pub(crate) shard_run_seconds: Histogram,
    /// Latencies of commands and log syncs.
    pub(crate) latencies: Arc<Latencies>,
    /// Replicas that are damaged and have yet to be replaced (D6).
    pub(crate) damaged_regions: Gauge,
    /// Messages that a shard did not process, by reason.
    pub(crate) unprocessed: LabelledCounters,
    /// Streams, frames and messages that the transport rejected, by reason.
    pub(crate) refused: LabelledCounters,
    /// Heartbeats between processes, by direction.
    pub(crate) heartbeats: LabelledCounters,
    /// Connections that were opened to other processes, by protocol.
    pub(crate) connections: LabelledCounters,
    /// Connections that were relayed for other processes.
    pub(crate) relayed: Counter,
    /// Campaigns of local replicas whose leader was missing.
    pub(crate) elections: Counter,
    /// Questions that were sent to confirm reads.
    pub(crate) read_questions: Counter,
}

/// A family of counters with one label.
type LabelledCounters = Family<[(&'static str, &'static str); 1], Counter>;

impl Default for NodeMetrics {
    fn default() -> NodeMetrics {
        NodeMetrics {
            log_sync_seconds: Histogram::new(exponential_buckets(0.000_05, 2.0, 18)),
            log_batch_bytes: Histogram::new(exponential_buckets(64.0, 4.0, 12)),
            shard_run_seconds: Histogram::new(exponential_buckets(0.000_01, 2.0, 18)),
            latencies: Arc::default(),
            damaged_regions: Gauge::default(),
            unprocessed: Family::default(),
            refused: Family::default(),
            heartbeats: Family::default(),
            connections: Family::default(),
            relayed: Counter::default(),
            elections: Counter::default(),
            read_questions: Counter::default(),
        }
    }
}

impl NodeMetrics {
    /// Returns the counter of messages that a shard did not process for `reason`.
    pub(crate) fn unprocessed_counter(&self, reason: &'static str) -> Counter {
        self.unprocessed.get_or_create_owned(&[("reason", reason)])
    }

    /// Returns the counter of heartbeats between processes that were `sent` or `received`.
    pub(crate) fn heartbeat_counter(&self, direction: &'static str) -> Counter {
        self.heartbeats
            .get_or_create_owned(&[("direction", direction)])
    }

    /// Returns the counter of connections to other processes that are `direct` or use `grpc`.
    pub(crate) fn connection_counter(&self, protocol: &'static str) -> Counter {
        self.connections
            .get_or_create_owned(&[("protocol", protocol)])
    }

    /// Returns the counter of input that the transport rejected for `reason`.
    pub(crate) fn rejection_counter(&self, reason: &'static str) -> Counter {
        self.refused.get_or_create_owned(&[("reason", reason)])
    }
}
