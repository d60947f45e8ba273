//! The space and traffic of a rule's keys, added up from the reports of their regions (F5).

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::{ClusterView, RegionView};
use crate::state::PlacementRule;

/// The use of a prefix, including that of longer prefixes. Sizes are those of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Usage {
    /// The number of regions.
    pub regions: u64,
    /// The estimated size of the live data.
    pub size_bytes: u64,
    /// The estimated number of keys.
    pub keys: u64,
    /// The recent rate of reads.
    pub read_bytes_per_second: u64,
    /// The recent rate of writes.
    pub written_bytes_per_second: u64,
}

impl ClusterView {
    /// Returns each rule with its use. The use is unknown until the rule's splits are done, and all
    /// its regions have reported their present ranges to this leader.
    pub fn usage_by_rule(&self, now: Duration) -> Vec<(&PlacementRule, Option<Usage>)> {
        let rules = self.rules.resolved();
        if rules.is_empty() {
            return Vec::new();
        }
        let regions = Vec::from_iter(self.regions.in_key_order());
        Vec::from_iter(rules.iter().map(|it| (it, usage(it, &regions, now))))
    }
}

fn usage(rule: &PlacementRule, in_key_order: &[&RegionView], now: Duration) -> Option<Usage> {
    // The ranges of a short prefix may contain each other.
    let mut regions = BTreeMap::new();
    for [start, end] in rule.ranges() {
        let covering = exactly_covering(in_key_order, &start, &end)?;
        regions.extend(covering.iter().map(|it| (it.region.id, *it)));
    }
    let mut sum = Usage::default();
    for region in regions.into_values() {
        if !region.has_current_stats {
            return None;
        }
        let (stats, flow) = (region.stats, region.flow.at(now));
        for (total, part) in [
            (&mut sum.regions, 1),
            (&mut sum.size_bytes, stats.size_bytes),
            (&mut sum.keys, stats.keys),
            (&mut sum.read_bytes_per_second, flow.read.bytes),
            (&mut sum.written_bytes_per_second, flow.written.bytes),
        ] {
            *total = total.saturating_add(part);
        }
    }
    Some(sum)
}

/// Returns the regions of a range, unless they leave a gap or reach beyond it. An empty `end` is unbounded.
fn exactly_covering<'a, 'r>(
    in_key_order: &'a [&'r RegionView],
    start: &[u8],
    end: &[u8],
) -> Option<&'a [&'r RegionView]> {
    let rest = &in_key_order[in_key_order.partition_point(|it| *it.region.start < *start)..];
    let inside = &rest[..rest.partition_point(|it| end.is_empty() || *it.region.start < *end)];
    let is_exact = inside.first()?.region.start == start
        && inside.last()?.region.end == end
        && (inside.windows(2)).all(|pair| pair[0].region.end == pair[1].region.start);
    is_exact.then_some(inside)
}

#[cfg(test)]
mod tests;
