//! The metrics of use by prefix. The limit on rules bounds their number.

use std::fmt;
use std::time::Duration;

use prometheus_client::encoding::DescriptorEncoder;
use tinykv_node::scrape;

use crate::view::{ClusterView, Usage};

/// The end of a gauge's name, its help, and its value.
type Gauge = (&'static str, &'static str, fn(&Usage) -> u64);

const GAUGES: [Gauge; 5] = [
    ("regions", "Regions of a rule's prefix.", |it| it.regions),
    (
        "size_bytes",
        "Estimated live data of a rule's prefix, in one replica.",
        |it| it.size_bytes,
    ),
    ("keys", "Estimated keys of a rule's prefix.", |it| it.keys),
    (
        "read_bytes_per_second",
        "Recent rate of reads of a rule's prefix.",
        |it| it.read_bytes_per_second,
    ),
    (
        "written_bytes_per_second",
        "Recent rate of writes of a rule's prefix.",
        |it| it.written_bytes_per_second,
    ),
];

/// Encodes the use of each prefix for which it is known.
pub(super) fn encode(
    encoder: &mut DescriptorEncoder<'_>,
    view: &ClusterView,
    now: Duration,
) -> fmt::Result {
    let mut known = Vec::new();
    for (rule, usage) in view.usage_by_rule(now) {
        let label = tinykv_keys::escaped(&rule.prefix);
        known.extend(usage.filter(|_| !label.is_empty()).map(|it| (label, it)));
    }
    for (name, help, value) in GAUGES {
        let name = format!("tinykv_placement_prefix_{name}");
        let values = known
            .iter()
            .map(|(label, it)| (label.clone(), value(it) as f64));
        scrape::encode_labelled_gauge(encoder, &name, help, "prefix", values)?;
    }
    Ok(())
}
