//! The metrics of publish and subscribe, which are read from the broker at each scrape.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::broker::Broker;
use super::frame::Kind;
use super::hub::Hub;
use super::mailbox::CloseReason;

const REASONS: [(&str, CloseReason); 3] = [
    ("gap", CloseReason::Gap),
    ("unread", CloseReason::Unread),
    ("slow_pattern", CloseReason::SlowPattern),
];

impl Collector for Hub {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (gauges, published, closed) = self.with_state(|state| {
            let broker = &state.broker;
            let closed = REASONS.map(|(label, it)| (label, broker.subscriptions.closed_count(it)));
            (gauges(broker), broker.published(), closed)
        });
        for (name, help, value) in gauges {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(metric)?;
        }
        ConstCounter::new(published).encode(encoder.encode_descriptor(
            "tinykv_pubsub_published",
            "Messages published through this store.",
            None,
            MetricType::Counter,
        )?)?;
        let mut family = encoder.encode_descriptor(
            "tinykv_pubsub_subscribers_closed",
            "Subscribers that were disconnected because they would miss a message, by reason.",
            None,
            MetricType::Counter,
        )?;
        for (reason, count) in closed {
            ConstCounter::new(count).encode(family.encode_family(&[("reason", reason)])?)?;
        }
        Ok(())
    }
}

/// Returns the name, help text and value of each gauge.
fn gauges(broker: &Broker) -> [(&'static str, &'static str, usize); 4] {
    let subscriptions = &broker.subscriptions;
    [
        (
            "tinykv_pubsub_channels",
            "Channels and shard channels with a subscriber on this store.",
            subscriptions.name_count(Kind::Channel) + subscriptions.name_count(Kind::Shard),
        ),
        (
            "tinykv_pubsub_patterns",
            "Patterns with a subscriber on this store.",
            subscriptions.name_count(Kind::Pattern),
        ),
        (
            "tinykv_pubsub_unread_bytes",
            "Memory of the messages that subscribers have not read yet.",
            subscriptions.unread_bytes(),
        ),
        (
            "tinykv_pubsub_stores_passed_over",
            "Stores for which PUBLISH does not wait, because they are silent or unreachable.",
            broker.skipped_store_count(),
        ),
    ]
}
