//! Converts the messages that stores and placement exchange about removed peers.

use tinykv_proto::pdpb;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::PeerDigest;

use crate::coordinator::TombstoneReport;

/// Maximum number of tombstones processed per heartbeat. Stores send fewer than this.
const TOMBSTONES_MAX: usize = 1_024;

/// Extracts a store's report on removed peers from its heartbeat.
pub fn tombstone_report_from_proto(heartbeat: &pdpb::StoreHeartbeatRequest) -> TombstoneReport {
    let told = heartbeat.tombstones.iter().take(TOMBSTONES_MAX);
    TombstoneReport {
        tombstones: told
            .map(|it| (GroupId(it.region_id), PeerId(it.peer_id)))
            .collect(),
        presence: heartbeat.presence.map(PeerDigest),
    }
}

/// Converts the list of tombstones that a store may delete.
pub fn removed_to_proto(removed: &[(GroupId, PeerId)]) -> Vec<pdpb::RemovedPeer> {
    let removed = removed.iter().map(|(group, peer)| pdpb::RemovedPeer {
        region_id: group.0,
        peer_id: peer.0,
    });
    removed.collect()
}
