//! Converts regions, peers and timestamps to and from their protobuf messages.

use bytes::Bytes;
use tinykv_keys::KeyView;
use tinykv_machine::space;
use tinykv_node::convert::peer_to_proto;
use tinykv_proto::{metapb, pdpb};
use tinykv_replica::{Region, RegionEpoch};
use tinykv_transaction::Timestamp;

/// Converts a timestamp from placement's wire format.
pub fn timestamp_from_proto(told: pdpb::Timestamp) -> Timestamp {
    Timestamp::new(told.physical.unsigned_abs(), told.logical.unsigned_abs())
}

pub(crate) fn epoch_from_proto(epoch: Option<metapb::RegionEpoch>) -> RegionEpoch {
    let epoch = epoch.unwrap_or_default();
    RegionEpoch {
        conf_ver: epoch.conf_ver,
        version: epoch.version,
    }
}

pub(crate) fn epoch_to_proto(epoch: RegionEpoch) -> metapb::RegionEpoch {
    metapb::RegionEpoch {
        conf_ver: epoch.conf_ver,
        version: epoch.version,
    }
}

/// Converts a region to its wire format, with bounds in the form that the client sees. Returns
/// `None` if the region is empty in that view.
pub fn region_to_proto(region: &Region, key_view: KeyView) -> Option<metapb::Region> {
    let bounds = space::bounds(region);
    let (start_key, end_key) = match key_view {
        // Heartbeats and reports hold many regions at once, so they share the bounds.
        KeyView::Stored if !bounds.is_empty() => (region.start.clone(), region.end.clone()),
        _ => {
            let seen = bounds.seen_by(key_view)?;
            (Bytes::from(seen.start), Bytes::from(seen.end))
        }
    };
    Some(metapb::Region {
        id: region.id.0,
        start_key,
        end_key,
        region_epoch: Some(epoch_to_proto(region.epoch)),
        peers: region.peers.iter().copied().map(peer_to_proto).collect(),
    })
}
