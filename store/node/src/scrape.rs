//! Registers a node's metrics for `/metrics`, and reads those that are stored elsewhere at each scrape.

mod engine;
pub(crate) mod process;

use std::fmt;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, EncodeMetric,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tinykv_process::logging;
use tinykv_proto::explain::ResourceUse;
use tinykv_replica::{StateMachine, StoreId};

use crate::handle::{NodeHandle, NodeStats};
use crate::readiness::Readiness;

/// Registers all metrics of a node.
pub fn register<S: StateMachine>(registry: &mut Registry, node: &NodeHandle<S>) {
    let metrics = node.metrics();
    registry.register(
        "tinykv_log_sync_seconds",
        "Time of a write and sync of the log",
        metrics.log_sync_seconds.clone(),
    );
    registry.register(
        "tinykv_log_batch_bytes",
        "Bytes of records in a write of the log",
        metrics.log_batch_bytes.clone(),
    );
    registry.register(
        "tinykv_shard_run_seconds",
        "Time of a run of a shard",
        metrics.shard_run_seconds.clone(),
    );
    registry.register(
        "tinykv_damaged_regions",
        "Replicas that are damaged, take no part, and have yet to be replaced",
        metrics.damaged_regions.clone(),
    );
    registry.register(
        "tinykv_raft_messages_unprocessed",
        "Raft messages that a shard did not process, by reason",
        metrics.unprocessed.clone(),
    );
    registry.register(
        "tinykv_peer_refused",
        "Streams, frames and messages of other processes that were rejected, by reason",
        metrics.refused.clone(),
    );
    registry.register(
        "tinykv_peer_heartbeats",
        "Heartbeats between processes, by direction",
        metrics.heartbeats.clone(),
    );
    registry.register(
        "tinykv_peer_read_questions",
        "Questions that were sent to other processes to confirm reads",
        metrics.read_questions.clone(),
    );
    registry.register(
        "tinykv_peer_connections_opened",
        "Connections opened to other processes for Raft messages, by protocol",
        metrics.connections.clone(),
    );
    registry.register(
        "tinykv_peer_connections_relayed",
        "Connections relayed for stores that cannot reach one of this process's peers",
        metrics.relayed.clone(),
    );
    registry.register_collector(Box::new(NodeCollector { node: node.clone() }));
    registry.register_collector(Box::new(process::ProcessCollector));
}

/// A collector that reads the node's current state at each scrape.
struct NodeCollector<S: StateMachine> {
    node: NodeHandle<S>,
}

impl<S: StateMachine> fmt::Debug for NodeCollector<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeCollector")
    }
}

impl<S: StateMachine> Collector for NodeCollector<S> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let figures = self.node.stats();
        let directory = self.node.directory();
        let gauges = [
            (
                "is_ready",
                "1 if the process reaches its peers and has caught up",
                u64::from(self.node.readiness() == Readiness::Ready),
            ),
            (
                "regions",
                "Replicas that live here",
                directory.count() as u64,
            ),
            (
                "leaders",
                "Replicas that lead",
                directory.leader_count() as u64,
            ),
            (
                "hibernating_regions",
                "Replicas that sleep: no ticks, no messages",
                figures.hibernating as u64,
            ),
            (
                "log_queue_bytes",
                "Bytes that wait for the log",
                figures.log_queue_bytes as u64,
            ),
            (
                "disk_is_stalled",
                "Whether the disk hangs, or is much slower than those of other processes.",
                u64::from(self.node.stalled_for().is_some()),
            ),
            (
                "maintenance_fails",
                "Whether the last flush or compaction failed for another reason than a full disk.",
                u64::from(self.node.maintenance_failure().is_some()),
            ),
            (
                "maintenance_lacks_room",
                "Whether flushes or compactions have had no room on the disk for some time.",
                u64::from(self.node.disk().lacks_room),
            ),
            (
                "disk_is_low",
                "1 if the disk is nearly full",
                u64::from(self.node.disk_is_low()),
            ),
        ];
        for (name, help, value) in gauges {
            encode_gauge(&mut encoder, name, help, value)?;
        }
        let seconds = |(peer, time): (StoreId, Duration)| (peer.to_string(), time.as_secs_f64());
        let round_trips = self.node.round_trips().into_iter().map(seconds);
        encode_labelled_gauge(
            &mut encoder,
            "tinykv_peer_round_trip_seconds",
            "Round-trip time to another process",
            "peer",
            round_trips,
        )?;
        let outages = self
            .node
            .unreachable_stores()
            .into_iter()
            .map(|it| seconds((it.store, it.duration)));
        encode_labelled_gauge(
            &mut encoder,
            "tinykv_peer_unreachable_seconds",
            "Time for which another process has been unreachable",
            "peer",
            outages,
        )?;
        encode_resources(&mut encoder, &self.node.resources().report())?;
        encode_counters(&mut encoder, &figures)?;
        engine::encode(&mut encoder, &self.node.inner.engine)
    }
}

fn encode_resources(
    encoder: &mut DescriptorEncoder<'_>,
    report: &[ResourceUse],
) -> Result<(), fmt::Error> {
    let mut encode = |name, help, value: fn(&ResourceUse) -> u64| {
        let values = report.iter().map(|it| (it.name.clone(), value(it) as f64));
        encode_labelled_gauge(encoder, name, help, "resource", values)
    };
    let help = "Use of a resource: bytes of the disk and of memory, or else a count";
    encode("tinykv_resource_used", help, |it| it.used)?;
    let help = "Use of a resource at which the process refuses or delays work";
    encode("tinykv_resource_limit", help, |it| it.limit)?;
    let help = "1 if a resource has been at its limit for longer than a peak lasts";
    encode("tinykv_resource_is_exhausted", help, |it| {
        it.is_exhausted.into()
    })
}

fn encode_counters(
    encoder: &mut DescriptorEncoder<'_>,
    figures: &NodeStats,
) -> Result<(), fmt::Error> {
    let counters = [
        (
            "elections",
            "Campaigns of replicas whose leader was missing; transfers and splits do not count",
            figures.elections,
        ),
        (
            "snapshot_bytes",
            "Bytes of Raft snapshots sent and received",
            figures.snapshot_bytes,
        ),
        (
            "log_lines_lost",
            "Lines of the process's log that could not be written",
            logging::lost_lines(),
        ),
        (
            "inbox_dropped",
            "Raft messages dropped at a full inbox",
            figures.inbox_dropped,
        ),
        (
            "transport_sent",
            "Raft messages sent to other processes, dropped and lost ones included",
            figures.transport_sent,
        ),
        (
            "transport_dropped",
            "Raft messages dropped at a full queue to a store",
            figures.transport_dropped,
        ),
    ];
    for (name, help, value) in counters {
        encode_counter(encoder, name, help, value)?;
    }
    Ok(())
}

/// Encodes a gauge with a value for each value of one label.
///
/// # Errors
/// Fails if the encoder does.
pub fn encode_labelled_gauge(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    label: &str,
    values: impl Iterator<Item = (String, f64)>,
) -> Result<(), fmt::Error> {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (text, value) in values {
        ConstGauge::new(value).encode(family.encode_family(&[(label, text)])?)?;
    }
    Ok(())
}

fn encode_gauge(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    value: impl EncodeGaugeValue,
) -> Result<(), fmt::Error> {
    let name = format!("tinykv_{name}");
    let family = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
    ConstGauge::new(value).encode(family)
}

fn encode_counter(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    value: impl EncodeCounterValue,
) -> Result<(), fmt::Error> {
    let name = format!("tinykv_{name}");
    let family = encoder.encode_descriptor(&name, help, None, MetricType::Counter)?;
    ConstCounter::new(value).encode(family)
}
