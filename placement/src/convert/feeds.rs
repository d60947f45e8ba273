//! Conversions of the statistics and settings of change feeds.

use tinykv_proto::pdpb;
use tinykv_raft::GroupId;

use crate::state::Settings;
use crate::view::FeedStats;

/// Maximum number of region ids accepted from one heartbeat.
const REGIONS_MAX: usize = 16;

/// Returns the settings that stores need for change feeds.
pub fn feed_settings_to_proto(settings: &Settings) -> pdpb::FeedSettings {
    pdpb::FeedSettings {
        keep_ms: settings.watch_keep_ms,
        region_bytes_max: u64::from(settings.watch_region_mib_max) << 20,
    }
}

pub(super) fn feed_stats_from_proto(stats: &pdpb::FeedStats) -> FeedStats {
    let ids = stats.region_ids.iter().take(REGIONS_MAX);
    FeedStats {
        regions: stats.regions,
        largest: ids.copied().map(GroupId).collect(),
        journal_bytes: stats.journal_bytes,
        oldest_ms: stats.oldest_ms,
        watchers: stats.watchers,
        lag_ms: stats.lag_ms,
    }
}

pub(crate) fn feed_stats_to_proto(stats: &FeedStats) -> pdpb::FeedStats {
    pdpb::FeedStats {
        regions: stats.regions,
        region_ids: stats.largest.iter().map(|id| id.0).collect(),
        journal_bytes: stats.journal_bytes,
        oldest_ms: stats.oldest_ms,
        watchers: stats.watchers,
        lag_ms: stats.lag_ms,
    }
}
