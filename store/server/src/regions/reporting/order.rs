//! Translates placement's orders into tasks for a region's leader.

use tinykv_proto::eraftpb::ConfChangeType;
use tinykv_proto::{metapb, pdpb};
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{AdminAction, Peer, PeerChange, PeerRole, Region, RegionEpoch, StoreId};

use crate::context::convert::epoch_from_proto;
use crate::regions::splitting::SplitPoints;

/// An order for one region.
#[derive(Clone, Debug)]
pub(super) struct Order {
    /// The region.
    pub group: GroupId,
    /// The task for the region's leader.
    pub task: Task,
}

/// A task for a region's leader.
#[derive(Clone, Debug)]
pub(super) enum Task {
    /// An action that the leader executes directly.
    Admin(AdminAction),
    /// A split, which first needs ids from placement.
    Split {
        /// The epoch that the order is for. Both of its components must match.
        epoch: RegionEpoch,
        /// The split points.
        places: SplitPoints,
    },
}

/// The reason an order is not executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum OrderError {
    /// Placement did not accept the region's heartbeat.
    #[error("the heartbeat was refused: {0}")]
    HeartbeatRefused(String),
    /// The order does not name the peer it applies to.
    #[error("the order names no peer")]
    NoPeer,
    /// The merge target is not on this store, or has changed since the order was issued.
    #[error("the merge target, region {0}, is not on this store or has changed")]
    NoTarget(GroupId),
}

/// Extracts the order from a heartbeat response, if it has one. `region` is the store's view of the
/// region, and `neighbour` looks up other local regions.
pub(super) fn parse_order(
    response: &pdpb::RegionHeartbeatResponse,
    region: Option<&Region>,
    neighbour: impl Fn(GroupId) -> Option<Region>,
) -> Result<Option<Order>, OrderError> {
    if let Some(error) = response
        .header
        .as_ref()
        .and_then(|header| header.error.as_ref())
    {
        return Err(OrderError::HeartbeatRefused(error.message.clone()));
    }
    let changes = match (&response.change_peer, &response.change_peer_v2) {
        (Some(one), _) => std::slice::from_ref(one),
        (None, Some(several)) => several.changes.as_slice(),
        (None, None) => &[],
    };
    let task = if !changes.is_empty() {
        Task::Admin(change_peers(changes, response.region_epoch, region)?)
    } else if let Some(transfer) = &response.transfer_leader {
        Task::Admin(transfer_leader(transfer)?)
    } else if let Some(split) = &response.split_region {
        split_region(split, response.region_epoch)
    } else if let Some(merge) = &response.merge {
        Task::Admin(merge_into(merge, response.region_epoch, neighbour)?)
    } else {
        return Ok(None);
    };
    Ok(Some(Order {
        group: GroupId(response.region_id),
        task,
    }))
}

/// Combines the changes into one joint change. Fails if any of them is invalid.
fn change_peers(
    changes: &[pdpb::ChangePeer],
    for_epoch: Option<metapb::RegionEpoch>,
    region: Option<&Region>,
) -> Result<AdminAction, OrderError> {
    let changes = changes.iter().map(|change| change_peer(change, region));
    Ok(AdminAction::ChangePeers {
        epoch: epoch_from_proto(for_epoch),
        changes: changes.collect::<Result<_, _>>()?,
    })
}

fn change_peer(
    change: &pdpb::ChangePeer,
    region: Option<&Region>,
) -> Result<PeerChange, OrderError> {
    let peer = change.peer.as_ref().ok_or(OrderError::NoPeer)?;
    let id = PeerId(peer.id);
    let known = region.and_then(|region| region.peer(id));
    let role = known.map(|peer| peer.role);
    Ok(match change.change_type() {
        ConfChangeType::AddNode if role == Some(PeerRole::Learner) => PeerChange::Promote(id),
        ConfChangeType::AddLearnerNode if role == Some(PeerRole::Voter) => PeerChange::Demote(id),
        // A new voter starts as a learner, because it must not count towards the quorum before it
        // has the data. Placement repeats the order once it sees the learner.
        ConfChangeType::AddNode | ConfChangeType::AddLearnerNode => {
            PeerChange::AddLearner(Peer::learner(id, StoreId(peer.store_id)))
        }
        ConfChangeType::RemoveNode => PeerChange::Remove(id),
    })
}

fn transfer_leader(transfer: &pdpb::TransferLeader) -> Result<AdminAction, OrderError> {
    let to = transfer.peer.as_ref().or(transfer.peers.first());
    let to = to.ok_or(OrderError::NoPeer)?;
    Ok(AdminAction::TransferLeader {
        to: Some(PeerId(to.id)),
    })
}

/// Builds a merge from the local view of the target. The target's peers are on the same stores as
/// the region's, so this store has one.
fn merge_into(
    merge: &pdpb::Merge,
    for_epoch: Option<metapb::RegionEpoch>,
    neighbour: impl Fn(GroupId) -> Option<Region>,
) -> Result<AdminAction, OrderError> {
    let ordered = merge.target.as_ref();
    let id = GroupId(ordered.map_or(0, |target| target.id));
    let ordered = ordered.map(|target| epoch_from_proto(target.region_epoch));
    let target = neighbour(id).filter(|here| Some(here.epoch) == ordered);
    Ok(AdminAction::Merge {
        epoch: epoch_from_proto(for_epoch),
        target: target.ok_or(OrderError::NoTarget(id))?,
    })
}

/// Builds a split at the given keys, regardless of the policy. Without keys, the store finds the
/// middle itself.
fn split_region(split: &pdpb::SplitRegion, for_epoch: Option<metapb::RegionEpoch>) -> Task {
    let places = match split.keys.as_slice() {
        [] if split.policy() != pdpb::CheckPolicy::Usekey => SplitPoints::Middle,
        keys => SplitPoints::At(keys.to_vec()),
    };
    Task::Split {
        epoch: epoch_from_proto(for_epoch),
        places,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn region() -> Region {
        Region {
            id: GroupId(7),
            peers: vec![
                Peer::voter(PeerId(1), StoreId(1)),
                Peer::learner(PeerId(2), StoreId(2)),
            ],
            ..Region::default()
        }
    }

    fn nobody(_: GroupId) -> Option<Region> {
        None
    }

    fn change(id: u64, kind: ConfChangeType) -> pdpb::RegionHeartbeatResponse {
        pdpb::RegionHeartbeatResponse {
            region_id: 7,
            region_epoch: Some(metapb::RegionEpoch {
                conf_ver: 3,
                version: 1,
            }),
            change_peer: Some(pdpb::ChangePeer {
                peer: Some(metapb::Peer {
                    id,
                    store_id: id,
                    ..metapb::Peer::default()
                }),
                change_type: kind.into(),
            }),
            ..pdpb::RegionHeartbeatResponse::default()
        }
    }

    fn ordered(response: &pdpb::RegionHeartbeatResponse) -> PeerChange {
        let order = parse_order(response, Some(&region()), nobody)
            .expect("an order")
            .expect("an order");
        assert_eq!(order.group, GroupId(7));
        match order.task {
            Task::Admin(AdminAction::ChangePeers { epoch, changes }) => {
                let expected = RegionEpoch {
                    conf_ver: 3,
                    version: 1,
                };
                assert_eq!((epoch, changes.len()), (expected, 1));
                changes[0]
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn peers_are_added_as_learners_promoted_and_removed() {
        let learner = PeerChange::AddLearner(Peer::learner(PeerId(3), StoreId(3)));
        assert_eq!(ordered(&change(3, ConfChangeType::AddLearnerNode)), learner);
        assert_eq!(ordered(&change(3, ConfChangeType::AddNode)), learner);
        assert_eq!(
            ordered(&change(2, ConfChangeType::AddNode)),
            PeerChange::Promote(PeerId(2))
        );
        assert_eq!(
            ordered(&change(1, ConfChangeType::RemoveNode)),
            PeerChange::Remove(PeerId(1))
        );
    }

    #[test]
    fn several_peer_changes_become_one_joint_change() {
        let change = |id: u64, kind: ConfChangeType| pdpb::ChangePeer {
            peer: Some(metapb::Peer {
                id,
                store_id: id,
                ..metapb::Peer::default()
            }),
            change_type: kind.into(),
        };
        let ordered = |changes: &[pdpb::ChangePeer]| {
            let response = pdpb::RegionHeartbeatResponse {
                region_id: 7,
                change_peer_v2: Some(pdpb::ChangePeerV2 {
                    changes: changes.to_vec(),
                }),
                ..pdpb::RegionHeartbeatResponse::default()
            };
            parse_order(&response, Some(&region()), nobody).map(|order| {
                match order.map(|order| order.task) {
                    Some(Task::Admin(AdminAction::ChangePeers { changes, .. })) => changes,
                    other => panic!("{other:?}"),
                }
            })
        };
        let promote = change(2, ConfChangeType::AddNode);
        assert_eq!(
            ordered(&[promote, change(1, ConfChangeType::RemoveNode)]),
            Ok(vec![
                PeerChange::Promote(PeerId(2)),
                PeerChange::Remove(PeerId(1))
            ])
        );
        assert_eq!(
            ordered(&[promote, change(1, ConfChangeType::AddLearnerNode)]),
            Ok(vec![
                PeerChange::Promote(PeerId(2)),
                PeerChange::Demote(PeerId(1))
            ])
        );
        let no_peer = pdpb::ChangePeer::default();
        let refused = ordered(&[promote, no_peer]);
        assert_eq!(refused, Err(OrderError::NoPeer), "all or nothing");
    }

    #[test]
    fn split_keys_are_given_by_the_order_or_chosen_by_the_store() {
        let places = |policy: pdpb::CheckPolicy, keys: &[&'static [u8]]| {
            let mut split = pdpb::SplitRegion {
                keys: keys.iter().map(|key| Bytes::from_static(key)).collect(),
                ..pdpb::SplitRegion::default()
            };
            split.set_policy(policy);
            let response = pdpb::RegionHeartbeatResponse {
                region_id: 7,
                region_epoch: Some(metapb::RegionEpoch {
                    conf_ver: 3,
                    version: 1,
                }),
                split_region: Some(split),
                ..pdpb::RegionHeartbeatResponse::default()
            };
            let order = parse_order(&response, Some(&region()), nobody)
                .expect("an order")
                .expect("an order");
            match order.task {
                Task::Split { epoch, places } => {
                    assert_eq!((epoch.conf_ver, epoch.version), (3, 1));
                    places
                }
                other => panic!("{other:?}"),
            }
        };
        let keys = SplitPoints::At(vec![Bytes::from_static(b"k")]);
        assert_eq!(places(pdpb::CheckPolicy::Usekey, &[b"k"]), keys);
        assert_eq!(
            places(pdpb::CheckPolicy::Approximate, &[]),
            SplitPoints::Middle
        );
        assert_eq!(places(pdpb::CheckPolicy::Scan, &[]), SplitPoints::Middle);
        // The splitter refuses this with an explanation.
        assert_eq!(
            places(pdpb::CheckPolicy::Usekey, &[]),
            SplitPoints::At(Vec::new())
        );
    }

    #[test]
    fn an_empty_response_has_no_order_and_invalid_responses_are_errors() {
        let silent = pdpb::RegionHeartbeatResponse::default();
        assert!(parse_order(&silent, None, nobody).expect("fine").is_none());
        let refused = pdpb::RegionHeartbeatResponse {
            header: Some(pdpb::ResponseHeader {
                cluster_id: 1,
                error: Some(pdpb::Error {
                    message: "stale term".to_owned(),
                    ..pdpb::Error::default()
                }),
            }),
            ..pdpb::RegionHeartbeatResponse::default()
        };
        assert_eq!(
            parse_order(&refused, None, nobody).expect_err("refused"),
            OrderError::HeartbeatRefused("stale term".to_owned())
        );
        let to_nobody = pdpb::RegionHeartbeatResponse {
            transfer_leader: Some(pdpb::TransferLeader::default()),
            ..pdpb::RegionHeartbeatResponse::default()
        };
        assert_eq!(
            parse_order(&to_nobody, None, nobody).expect_err("nobody"),
            OrderError::NoPeer
        );
    }

    #[test]
    fn a_merge_order_must_match_the_local_target_region() {
        let merge_into = |version| {
            let epoch = |version| {
                Some(metapb::RegionEpoch {
                    conf_ver: 3,
                    version,
                })
            };
            let target = metapb::Region {
                id: 8,
                region_epoch: epoch(version),
                ..metapb::Region::default()
            };
            pdpb::RegionHeartbeatResponse {
                region_id: 7,
                region_epoch: epoch(1),
                merge: Some(pdpb::Merge {
                    target: Some(target),
                }),
                ..pdpb::RegionHeartbeatResponse::default()
            }
        };
        let here = Region {
            id: GroupId(8),
            start: Bytes::from_static(b"m"),
            epoch: RegionEpoch {
                conf_ver: 3,
                version: 5,
            },
            ..Region::default()
        };
        let neighbour = |group| (group == here.id).then(|| here.clone());
        let order_for = |version| parse_order(&merge_into(version), Some(&region()), neighbour);
        match order_for(5).expect("an order").expect("an order").task {
            Task::Admin(AdminAction::Merge { epoch, target }) => {
                assert_eq!((epoch.conf_ver, epoch.version), (3, 1));
                assert_eq!(target, here);
            }
            other => panic!("{other:?}"),
        }
        let moved = Err(OrderError::NoTarget(GroupId(8)));
        assert_eq!(order_for(4).map(|order| order.is_some()), moved);
        let gone = parse_order(&merge_into(5), Some(&region()), nobody);
        assert_eq!(gone.map(|order| order.is_some()), moved);
    }
}
