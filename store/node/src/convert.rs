//! Conversions to protobuf messages that stores and placement share.

use tinykv_proto::metapb;
use tinykv_replica::{Peer, PeerRole};

/// Converts a peer to its wire format.
pub fn peer_to_proto(peer: Peer) -> metapb::Peer {
    let role = match peer.role {
        PeerRole::Voter => metapb::PeerRole::Voter,
        PeerRole::Learner => metapb::PeerRole::Learner,
        PeerRole::IncomingVoter => metapb::PeerRole::IncomingVoter,
        PeerRole::DemotingVoter | PeerRole::LeavingVoter => metapb::PeerRole::DemotingVoter,
    };
    metapb::Peer {
        id: peer.id.0,
        store_id: peer.store.0,
        role: role.into(),
        is_witness: false,
    }
}
