//! The space and traffic of a rule's keys, added up from the reports of their regions (F5).

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use tinykv_raft::GroupId;

use super::{ClusterView, RegionView};
use crate::state::PlacementRule;

/// The time constant of the average of followers' reads. Leaders' reports are averaged over as long.
const SMOOTHING_SECONDS: f64 = 30.0;

/// The use of a prefix, including that of longer prefixes. Sizes are those of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Usage {
    /// The number of regions.
    pub regions: u64,
    /// The estimated size of the live data.
    pub size_bytes: u64,
    /// The estimated number of keys.
    pub keys: u64,
    /// The recent rate of reads, at leaders and followers.
    pub read_bytes_per_second: u64,
    /// The recent rate of writes.
    pub written_bytes_per_second: u64,
}

/// The recent rate at which each region's followers serve reads, in bytes per second, with the time
/// for which it holds. Regions are dropped once their rate has decayed.
#[derive(Clone, Debug, Default)]
pub struct FollowerReads(BTreeMap<GroupId, (f64, Duration)>);

impl FollowerReads {
    /// Adds the bytes that one store has served. The sum decays exponentially, so the reports of
    /// several stores need no common interval.
    pub(super) fn record(&mut self, reads: impl Iterator<Item = (GroupId, u64)>, now: Duration) {
        self.0
            .retain(|_, (rate, at)| decayed(*rate, *at, now) >= 0.01);
        for (region, bytes) in reads {
            let rate = self.0.entry(region).or_insert((0.0, now));
            *rate = (
                decayed(rate.0, rate.1, now) + bytes as f64 / SMOOTHING_SECONDS,
                now,
            );
        }
    }

    fn bytes_per_second(&self, region: GroupId, now: Duration) -> u64 {
        self.0
            .get(&region)
            .map_or(0, |(rate, at)| decayed(*rate, *at, now) as u64)
    }
}

fn decayed(rate: f64, at: Duration, now: Duration) -> f64 {
    rate * (-now.saturating_sub(at).as_secs_f64() / SMOOTHING_SECONDS).exp()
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
        Vec::from_iter(
            rules
                .iter()
                .map(|it| (it, usage(it, &regions, &self.follower_reads, now))),
        )
    }
}

fn usage(
    rule: &PlacementRule,
    in_key_order: &[&RegionView],
    followers: &FollowerReads,
    now: Duration,
) -> Option<Usage> {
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
        let read = flow
            .read
            .bytes
            .saturating_add(followers.bytes_per_second(region.region.id, now));
        for (total, part) in [
            (&mut sum.regions, 1),
            (&mut sum.size_bytes, stats.size_bytes),
            (&mut sum.keys, stats.keys),
            (&mut sum.read_bytes_per_second, read),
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
        && inside
            .array_windows()
            .all(|[one, next]| one.region.end == next.region.start);
    is_exact.then_some(inside)
}

#[cfg(test)]
mod tests;
