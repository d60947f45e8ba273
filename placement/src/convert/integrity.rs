//! Conversions of a store's report on damage.

use tinykv_proto::pdpb;
use tinykv_raft::{GroupId, PeerId};

use super::TEXT_MAX;
use crate::view::{IntegrityStats, PassStats};

pub(super) fn integrity_from_proto(stats: &pdpb::IntegrityStats) -> IntegrityStats {
    let unreadable = stats.unreadable_peers.iter();
    IntegrityStats {
        unreadable: unreadable
            .map(|it| (GroupId(it.region_id), PeerId(it.peer_id)))
            .collect(),
        intact: stats.intact_peer_ids.iter().copied().map(PeerId).collect(),
        damage: stats.damage.chars().take(TEXT_MAX).collect(),
        different_regions: stats.different_region_ids.clone(),
        verification: stats.verification.map(pass_from_proto),
        comparison: stats.comparison.map(pass_from_proto),
    }
}

/// Converts a report for the overview, without its lists of peers.
pub(crate) fn integrity_to_proto(stats: &IntegrityStats) -> pdpb::IntegrityStats {
    pdpb::IntegrityStats {
        damage: stats.damage.clone(),
        different_region_ids: stats.different_regions.clone(),
        verification: stats.verification.map(pass_to_proto),
        comparison: stats.comparison.map(pass_to_proto),
        ..pdpb::IntegrityStats::default()
    }
}

pub(crate) fn pass_from_proto(pass: pdpb::PassStats) -> PassStats {
    PassStats {
        age_ms: pass.age_ms,
        checked: pass.checked,
        found: pass.found,
        skipped: pass.skipped,
        is_overdue: pass.is_overdue,
    }
}

fn pass_to_proto(pass: PassStats) -> pdpb::PassStats {
    pdpb::PassStats {
        age_ms: pass.age_ms,
        checked: pass.checked,
        found: pass.found,
        skipped: pass.skipped,
        is_overdue: pass.is_overdue,
    }
}
