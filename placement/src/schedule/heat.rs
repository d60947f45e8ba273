//! Identifies hot regions, whose load is high enough relative to the others that their placement
//! matters.

use std::time::Duration;

use super::cluster::Cluster;
use crate::view::RegionView;

/// Minimum load per second of a hot region: 128 KiB, or 512 keys.
const LOAD_MIN: u64 = 128 << 10;

/// Minimum load of a hot region, as a multiple of the average. If all regions have similar load,
/// balancing by count is sufficient.
const AVERAGE_MULTIPLE_MIN: u64 = 2;

/// The load threshold for hot regions. No region is hot while `hot_limit` is 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct HotThreshold {
    load_min: u64,
    now: Duration,
}

impl HotThreshold {
    pub(super) fn new(cluster: Cluster<'_>) -> HotThreshold {
        let loads = cluster
            .view
            .regions
            .values()
            .map(|known| known.flow.at(cluster.now).load());
        let total = loads.fold(0, u64::saturating_add);
        let average = total / u64::try_from(cluster.view.regions.len().max(1)).unwrap_or(u64::MAX);
        HotThreshold {
            load_min: match cluster.settings.hot_limit {
                0 => u64::MAX,
                _ => LOAD_MIN.max(average.saturating_mul(AVERAGE_MULTIPLE_MIN)),
            },
            now: cluster.now,
        }
    }

    pub(super) fn is_hot(&self, region: &RegionView) -> bool {
        region.flow.at(self.now).load() >= self.load_min
    }
}
