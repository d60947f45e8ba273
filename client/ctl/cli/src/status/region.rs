//! A region and its peers in printable form.

use bytes::Bytes;
use serde::Serialize;
use tinykv_client::admin;
use tinykv_placement::key_spaces::{BoundName, name_bounds};
use tinykv_proto::metapb;
use tinykv_proto::placement::RegionStatus;
use tinykv_records::text;

/// The status of a region. Its bounds are routing keys, printed in escaped form.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Region {
    pub(crate) id: u64,
    /// The bounds as bytes.
    #[serde(skip)]
    pub(crate) start: Bytes,
    #[serde(skip)]
    pub(crate) end: Bytes,
    pub(crate) start_key: String,
    /// Empty if the region extends to the end of the key space.
    pub(crate) end_key: String,
    pub(crate) epoch: Epoch,
    pub(crate) leader: Option<Peer>,
    pub(crate) peers: Vec<Peer>,
    pub(crate) pending_peers: Vec<u64>,
    pub(crate) down_peers: Vec<u64>,
    pub(crate) approximate_size: u64,
    pub(crate) approximate_keys: u64,
    pub(crate) complete: bool,
    /// `healthy`, `degraded` or `unavailable`. The next field is the reason why it is not healthy.
    pub(crate) state: String,
    pub(crate) cause: String,
    /// Recent read and write rates.
    pub(crate) read_bytes_per_s: u64,
    pub(crate) read_keys_per_s: u64,
    pub(crate) written_bytes_per_s: u64,
    pub(crate) written_keys_per_s: u64,
}

/// A region's epoch: the counters of its range and membership changes.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Epoch {
    pub(crate) version: u64,
    pub(crate) conf_ver: u64,
}

/// A replica of a region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Peer {
    pub(crate) id: u64,
    pub(crate) store_id: u64,
    pub(crate) role: &'static str,
}

pub(super) fn region_from_proto(status: &RegionStatus) -> Region {
    let region = status.region.clone().unwrap_or_default();
    let epoch = region.region_epoch.unwrap_or_default();
    Region {
        id: region.id,
        start: region.start_key.clone(),
        end: region.end_key.clone(),
        start_key: text::escaped(&region.start_key),
        end_key: text::escaped(&region.end_key),
        epoch: Epoch {
            version: epoch.version,
            conf_ver: epoch.conf_ver,
        },
        leader: status.leader.as_ref().map(peer_from_proto),
        peers: region.peers.iter().map(peer_from_proto).collect(),
        pending_peers: status.pending_peers.iter().map(|peer| peer.id).collect(),
        down_peers: status
            .down_peers
            .iter()
            .filter_map(|stats| stats.peer.as_ref().map(|peer| peer.id))
            .collect(),
        approximate_size: status.approximate_size,
        approximate_keys: status.approximate_keys,
        complete: status.complete,
        state: status.state.clone(),
        cause: status.cause.clone(),
        read_bytes_per_s: status.read_bytes_per_s,
        read_keys_per_s: status.read_keys_per_s,
        written_bytes_per_s: status.written_bytes_per_s,
        written_keys_per_s: status.written_keys_per_s,
    }
}

/// Formats the start and the end of a range of routing keys.
pub(crate) fn format_bounds(start: &[u8], end: &[u8]) -> [String; 2] {
    let [start_name, end_name] = name_bounds(start, end);
    [(start_name, start), (end_name, end)].map(|(name, bound)| match name {
        None if bound.is_empty() => "-".to_owned(),
        None => text::truncate_key(&text::escaped(bound)),
        Some(BoundName { space, key }) if key.is_empty() => format!("<{space}>"),
        Some(BoundName { space, key }) => {
            format!("<{space}> {}", text::truncate_key(&text::escaped(&key)))
        }
    })
}

fn peer_from_proto(peer: &metapb::Peer) -> Peer {
    let role = match metapb::PeerRole::try_from(peer.role) {
        Ok(metapb::PeerRole::Voter) => "voter",
        Ok(metapb::PeerRole::Learner) => "learner",
        Ok(metapb::PeerRole::IncomingVoter) => "incoming_voter",
        Ok(metapb::PeerRole::DemotingVoter) => "demoting_voter",
        Err(_) => "unknown",
    };
    Peer {
        id: peer.id,
        store_id: peer.store_id,
        role,
    }
}

impl Region {
    pub(crate) fn of(region: &admin::Region) -> Region {
        region_from_proto(region.status())
    }

    /// Formats the region's start and end as users write keys, with their key spaces in words.
    pub(crate) fn bounds_text(&self) -> [String; 2] {
        format_bounds(&self.start, &self.end)
    }

    /// Formats the stores of the region's peers, as in `1* 2 3 4(learner)`. A star marks the
    /// leader.
    pub(crate) fn peers_line(&self) -> String {
        let mut peers = self.peers.clone();
        peers.sort_by_key(|peer| peer.store_id);
        let word = |peer: &Peer| {
            let star = match &self.leader {
                Some(leader) if leader.id == peer.id => "*",
                _ => "",
            };
            match peer.role {
                "voter" => format!("{}{star}", peer.store_id),
                role => format!("{}{star}({role})", peer.store_id),
            }
        };
        peers.iter().map(word).collect::<Vec<_>>().join(" ")
    }
}
