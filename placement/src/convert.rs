//! Conversions between wire messages and internal types. Proto types go no further than this
//! module. It is public for callers that connect a coordinator to its stores without the gRPC
//! service.

mod feeds;
mod ids;
mod integrity;
mod network;
mod operators;
mod rows;
pub mod rules;
mod tombstones;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_keys::{Bounds, KeyView};
use tinykv_node::convert::peer_to_proto;
use tinykv_proto::{eraftpb, metapb, pdpb};
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{Peer, PeerRole, Region, RegionEpoch, StoreId};

use crate::schedule::{Change, Order};
use crate::state::{StoreLifecycle, StoreRecord};
use crate::view::{
    Amount, RegionReport, RegionStats, RegionView, SpaceStats, SplitThresholds, StoreState,
    StoreStats, TrafficSample, UnreachableReport,
};

pub use feeds::feed_settings_to_proto;
pub(crate) use feeds::feed_stats_to_proto;
pub use ids::{split_ids_to_proto, timestamp_to_proto};
pub(crate) use integrity::{integrity_to_proto, pass_from_proto};
pub(crate) use network::network_to_proto;
pub use operators::manual_from_proto;
pub use rows::requires_authentication;
pub(crate) use rows::{rows_to_proto, state_copy, state_from_rows};
pub use tombstones::{removed_to_proto, tombstone_report_from_proto};

fn peer_from_proto(peer: &metapb::Peer) -> Result<Peer, String> {
    let role = match metapb::PeerRole::try_from(peer.role) {
        Ok(metapb::PeerRole::Voter) => PeerRole::Voter,
        Ok(metapb::PeerRole::Learner) => PeerRole::Learner,
        Ok(metapb::PeerRole::IncomingVoter) => PeerRole::IncomingVoter,
        Ok(metapb::PeerRole::DemotingVoter) => PeerRole::DemotingVoter,
        Err(_) => {
            return Err(format!(
                "peer {} has the unknown role {}",
                peer.id, peer.role
            ));
        }
    };
    Ok(Peer {
        id: PeerId(peer.id),
        store: StoreId(peer.store_id),
        role,
    })
}

/// Converts a region into the key encoding that the client expects. Returns `None` if its range is
/// empty in that encoding.
pub fn region_to_proto(region: &Region, key_view: KeyView) -> Option<metapb::Region> {
    let seen = Bounds::new(&region.start, &region.end).seen_by(key_view)?;
    Some(metapb::Region {
        id: region.id.0,
        start_key: seen.start.into(),
        end_key: seen.end.into(),
        region_epoch: Some(epoch_to_proto(region.epoch)),
        peers: region.peers.iter().copied().map(peer_to_proto).collect(),
    })
}

fn epoch_to_proto(epoch: RegionEpoch) -> metapb::RegionEpoch {
    metapb::RegionEpoch {
        conf_ver: epoch.conf_ver,
        version: epoch.version,
    }
}

/// Parses a region sent by a store or an administrator.
///
/// # Errors
/// One sentence that says what is missing or unknown.
pub fn region_from_proto(region: &metapb::Region) -> Result<Region, String> {
    let epoch = region
        .region_epoch
        .as_ref()
        .ok_or_else(|| format!("region {} has no epoch", region.id))?;
    let mut peers = region
        .peers
        .iter()
        .map(peer_from_proto)
        .collect::<Result<Vec<_>, _>>()?;
    peers.sort_by_key(|peer| peer.id);
    Ok(Region {
        id: GroupId(region.id),
        // Copied, so that the stored keys do not pin the buffer of the whole request.
        start: bytes::Bytes::copy_from_slice(&region.start_key),
        end: bytes::Bytes::copy_from_slice(&region.end_key),
        epoch: RegionEpoch {
            conf_ver: epoch.conf_ver,
            version: epoch.version,
        },
        peers,
    })
}

/// Builds the record of a registering store from its description and the identity in the request
/// header.
pub(crate) fn store_from_proto(
    store: &metapb::Store,
    header: &pdpb::RequestHeader,
) -> Result<StoreRecord, String> {
    if header.sender_id != store.id {
        return Err(format!(
            "the header names store {}, the request store {}",
            header.sender_id, store.id
        ));
    }
    let labels: BTreeMap<String, String> = store
        .labels
        .iter()
        .map(|label| (label.key.clone(), label.value.clone()))
        .collect();
    Ok(StoreRecord {
        id: StoreId(store.id),
        address: store.address.clone(),
        peer_address: store.peer_address.clone(),
        status_address: store.status_address.clone(),
        version: store.version.clone(),
        labels,
        incarnation: header.sender_incarnation,
        start_number: header.sender_start,
        process: 0,
        life: StoreLifecycle::Serving,
    })
}

pub(crate) fn labels_to_proto(store: &StoreRecord) -> Vec<metapb::StoreLabel> {
    let labels = store.labels.iter().map(|(key, value)| metapb::StoreLabel {
        key: key.clone(),
        value: value.clone(),
    });
    labels.collect()
}

pub(crate) fn store_to_proto(store: &StoreRecord) -> metapb::Store {
    let (state, node_state) = match store.life {
        StoreLifecycle::Serving => (metapb::StoreState::Up, metapb::NodeState::Serving),
        StoreLifecycle::Leaving => (metapb::StoreState::Offline, metapb::NodeState::Removing),
        StoreLifecycle::Tombstone => (metapb::StoreState::Tombstone, metapb::NodeState::Removed),
    };
    metapb::Store {
        id: store.id.0,
        address: store.address.clone(),
        state: state.into(),
        labels: labels_to_proto(store),
        version: store.version.clone(),
        peer_address: store.peer_address.clone(),
        status_address: store.status_address.clone(),
        node_state: node_state.into(),
        start: Some(metapb::ProcessStart {
            number: store.start_number,
            process: store.process,
        }),
        ..metapb::Store::default()
    }
}

/// Extracts a store's statistics from its heartbeat. Missing fields take their default values.
pub fn stats_from_proto(heartbeat: &pdpb::StoreHeartbeatRequest) -> StoreStats {
    let silent = pdpb::StoreStats::default();
    let stats = heartbeat.stats.as_ref().unwrap_or(&silent);
    StoreStats {
        time_ms: heartbeat.time_ms,
        capacity_bytes: stats.capacity,
        available_bytes: stats.available,
        used_bytes: stats.used_size,
        space: heartbeat.space.map(|it| SpaceStats {
            garbage_bytes: it.garbage_bytes,
            log_bytes: it.log_bytes,
            reserve_bytes: it.reserve_bytes,
            no_space_errors: it.no_space_errors,
            lacks_room: it.lacks_room,
        }),
        regions: stats.region_count,
        is_busy: stats.is_busy,
        is_out_of_space: heartbeat.is_out_of_space,
        stalled_ms: heartbeat.stalled_ms,
        disk_bytes: heartbeat.disk_bytes,
        maintenance_failure: heartbeat.maintenance_failure.clone(),
        task_failure: heartbeat.task_failure.chars().take(TEXT_MAX).collect(),
        integrity: heartbeat
            .integrity
            .as_ref()
            .map(integrity::integrity_from_proto),
        is_stopping: stats.is_stopping,
        damaged_regions: stats.damaged_regions_id.clone(),
        slow_score: stats.slow_score,
        timer_delay_us: heartbeat.timer_delay_us,
        cpu: heartbeat.cpu.map(|it| crate::view::CpuStats {
            used: it.used_millicores,
            spare: it.spare_millicores,
        }),
        follower_reads: (heartbeat.follower_reads.iter())
            .map(|it| (GroupId(it.region_id), it.bytes))
            .collect(),
        read_from_ms: heartbeat.read_from_ms,
        splits: SplitThresholds {
            size_bytes: heartbeat.region_split_size,
            requests_per_s: heartbeat.region_split_qps,
            bytes_per_s: heartbeat.region_split_flow,
        },
        snapshot_bytes: heartbeat.snapshot_bytes,
        region_memory_bytes_max: heartbeat.region_memory_bytes_max,
        network: heartbeat.network.as_ref().map(network::network_from_proto),
        unreached: unreachable_from_proto(&heartbeat.unreachable_stores),
        feeds: heartbeat.feeds.as_ref().map(feeds::feed_stats_from_proto),
    }
}

/// Maximum number of unreachable stores accepted from one heartbeat.
const UNREACHABLE_MAX: usize = 64;

fn unreachable_from_proto(told: &[pdpb::UnreachableStore]) -> Vec<UnreachableReport> {
    let short = |text: &str| text.chars().take(TEXT_MAX).collect();
    let told = told
        .iter()
        .take(UNREACHABLE_MAX)
        .map(|it| UnreachableReport {
            store: StoreId(it.store_id),
            address: short(&it.address),
            reason: short(&it.reason),
        });
    told.collect()
}

/// Maximum stored length of an address or a reason, in characters.
const TEXT_MAX: usize = 300;

pub(crate) fn space_to_proto(it: SpaceStats) -> pdpb::SpaceStats {
    pdpb::SpaceStats {
        garbage_bytes: it.garbage_bytes,
        log_bytes: it.log_bytes,
        reserve_bytes: it.reserve_bytes,
        no_space_errors: it.no_space_errors,
        lacks_room: it.lacks_room,
    }
}

pub(crate) fn stats_to_proto(id: StoreId, stats: &StoreStats) -> pdpb::StoreStats {
    pdpb::StoreStats {
        store_id: id.0,
        capacity: stats.capacity_bytes,
        available: stats.available_bytes,
        used_size: stats.used_bytes,
        is_busy: stats.is_busy,
        is_stopping: stats.is_stopping,
        damaged_regions_id: stats.damaged_regions.clone(),
        slow_score: stats.slow_score,
        ..pdpb::StoreStats::default()
    }
}

/// Parses the heartbeat of a region's leader.
///
/// # Errors
/// One sentence that says what is missing or inconsistent.
pub fn report_from_proto(request: &pdpb::RegionHeartbeatRequest) -> Result<RegionReport, String> {
    let region = request
        .region
        .as_ref()
        .ok_or("the heartbeat names no region")?;
    let region = region_from_proto(region)?;
    let leader = request
        .leader
        .as_ref()
        .ok_or_else(|| format!("the heartbeat of region {} names no leader", region.id))?;
    let leader = region.peer(PeerId(leader.id)).ok_or_else(|| {
        format!(
            "the leader {} of region {} is not one of its peers",
            leader.id, region.id
        )
    })?;
    let pending: BTreeSet<PeerId> = request
        .pending_peers
        .iter()
        .map(|peer| PeerId(peer.id))
        .collect();
    let down = request.down_peers.iter().filter_map(|down| {
        let peer = down.peer.as_ref()?;
        Some((PeerId(peer.id), Duration::from_secs(down.down_seconds)))
    });
    Ok(RegionReport {
        leader,
        term: Term(request.term),
        pending,
        down: down.collect(),
        stats: RegionStats {
            size_bytes: request.approximate_size,
            keys: request.approximate_keys,
            lag: (request.lag_bytes > 0)
                .then_some((StoreId(request.lagging_store), request.lag_bytes)),
            traffic: traffic_from_proto(request),
            indivisible: match request.split_refusal() {
                pdpb::SplitRefusal::NotRefused => None,
                pdpb::SplitRefusal::TooSmall => Some(crate::view::UnsplittableReason::TooSmall),
                pdpb::SplitRefusal::KeptTogether => {
                    Some(crate::view::UnsplittableReason::KeptTogether)
                }
            },
        },
        region,
    })
}

/// Returns the read and write traffic during a heartbeat's interval, if the heartbeat has one.
fn traffic_from_proto(request: &pdpb::RegionHeartbeatRequest) -> Option<TrafficSample> {
    let interval = request.interval?;
    let (start, end) = (interval.start_timestamp, interval.end_timestamp);
    let seconds = end.checked_sub(start).filter(|seconds| *seconds > 0)?;
    Some(TrafficSample {
        read: Amount {
            bytes: request.bytes_read,
            keys: request.keys_read,
        },
        written: Amount {
            bytes: request.bytes_written,
            keys: request.keys_written,
        },
        interval: match request.interval_ms {
            0 => Duration::from_secs(seconds),
            ms => Duration::from_millis(ms),
        },
    })
}

pub(crate) fn pending_to_proto(region: &RegionView) -> Vec<metapb::Peer> {
    region
        .region
        .peers
        .iter()
        .filter(|peer| region.pending.contains(&peer.id))
        .copied()
        .map(peer_to_proto)
        .collect()
}

pub(crate) fn down_to_proto(region: &RegionView) -> Vec<pdpb::PeerStats> {
    region
        .region
        .peers
        .iter()
        .filter_map(|peer| {
            let silence = region.down.get(&peer.id)?;
            Some(pdpb::PeerStats {
                peer: Some(peer_to_proto(*peer)),
                down_seconds: silence.as_secs(),
            })
        })
        .collect()
}

/// Converts an order into a response on the leader's heartbeat stream.
pub fn order_to_proto(order: &Order) -> pdpb::RegionHeartbeatResponse {
    let mut response = pdpb::RegionHeartbeatResponse {
        region_id: order.region.0,
        region_epoch: Some(epoch_to_proto(order.epoch)),
        target_peer: Some(peer_to_proto(order.leader)),
        ..pdpb::RegionHeartbeatResponse::default()
    };
    let change = |peer: Peer, kind: eraftpb::ConfChangeType| pdpb::ChangePeer {
        peer: Some(peer_to_proto(peer)),
        change_type: kind.into(),
    };
    use eraftpb::ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
    match &order.change {
        Change::AddLearner(peer) => response.change_peer = Some(change(*peer, AddLearnerNode)),
        Change::Promote(peer) => response.change_peer = Some(change(*peer, AddNode)),
        Change::Joint { promote, remove } => {
            let promoted = promote.iter().map(|peer| change(*peer, AddNode));
            let removed = remove.iter().map(|peer| change(*peer, RemoveNode));
            response.change_peer_v2 = Some(pdpb::ChangePeerV2 {
                changes: promoted.chain(removed).collect(),
            });
        }
        Change::Remove(peer) => response.change_peer = Some(change(*peer, RemoveNode)),
        Change::TransferLeader(peer) => {
            response.transfer_leader = Some(pdpb::TransferLeader {
                peer: Some(peer_to_proto(*peer)),
                ..pdpb::TransferLeader::default()
            });
        }
        Change::Split(keys) => {
            let policy = if keys.is_empty() {
                pdpb::CheckPolicy::Approximate
            } else {
                pdpb::CheckPolicy::Usekey
            };
            response.split_region = Some(pdpb::SplitRegion {
                policy: policy.into(),
                keys: keys.clone(),
            });
        }
        Change::Merge(target) => {
            response.merge = Some(pdpb::Merge {
                target: region_to_proto(target, KeyView::Stored),
            });
        }
    }
    response
}

pub(crate) fn node_state(state: StoreState) -> metapb::NodeState {
    match state {
        StoreState::Unknown | StoreState::Joined => metapb::NodeState::Preparing,
        StoreState::Up | StoreState::Disconnected | StoreState::Down => metapb::NodeState::Serving,
        StoreState::Offline => metapb::NodeState::Removing,
        StoreState::Tombstone => metapb::NodeState::Removed,
    }
}

#[cfg(test)]
mod tests;
