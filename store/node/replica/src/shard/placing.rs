//! Finds the splits that must be reapplied after a restart, and the groups that must therefore
//! share a shard.

use std::collections::BTreeMap;

use tinykv_raft::{GroupId, LogIndex, PeerId};

use super::{RecoveredReplica, RecoveredTombstone};
use crate::balance::home_shard;
use crate::record::{BirthRecord, SplitPoint, TombstoneRecord};

/// The applied index of each local peer at restart.
#[derive(Default)]
pub(super) struct AppliedLogs {
    peers: BTreeMap<GroupId, (PeerId, LogIndex)>,
}

impl AppliedLogs {
    pub(super) fn insert(&mut self, group: GroupId, peer: PeerId, applied: LogIndex) {
        self.peers.insert(group, (peer, applied));
    }

    /// Returns whether the parent is on this store and has yet to reapply the split.
    pub(super) fn must_replay_split(&self, split: &SplitPoint) -> bool {
        let parent = self.peers.get(&split.group);
        parent.is_some_and(|(peer, applied)| *peer == split.peer && *applied < split.index)
    }
}

/// The replicas and tombstones that one shard recovers.
#[derive(Clone, Debug, Default)]
pub struct RecoveredShard {
    /// The replicas that were found in the log.
    pub replicas: Vec<RecoveredReplica>,
    /// The tombstones of destroyed replicas.
    pub tombstones: Vec<RecoveredTombstone>,
}

impl RecoveredShard {
    /// Returns the groups of the replicas and of the tombstones.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        let replicas = self.replicas.iter().map(|it| it.group);
        replicas.chain(self.tombstones.iter().map(|it| it.group))
    }
}

/// Divides a store's recovered groups among its shards. Each goes to its [home](home_shard), unless
/// its parent has to reapply the split that created it.
pub fn divide_recovered(
    groups: Vec<RecoveredReplica>,
    tombstones: Vec<RecoveredTombstone>,
    shards: usize,
) -> Vec<RecoveredShard> {
    let beside = colocated_groups(&groups, &tombstones);
    let shard_of = |group| home_shard(*beside.get(&group).unwrap_or(&group), shards);
    let mut parts = vec![RecoveredShard::default(); shards];
    for found in groups {
        parts[shard_of(found.group)].replicas.push(found);
    }
    for found in tombstones {
        parts[shard_of(found.group)].tombstones.push(found);
    }
    parts
}

/// Maps each group that must be recovered on another group's shard to that group. Such a group's
/// parent has yet to reapply the split and must find the child on its own shard. All other groups
/// may be recovered on any shard. A record that cannot be decoded adds no constraint, and
/// [`super::Shard::recover_in`] reports it.
fn colocated_groups(
    groups: &[RecoveredReplica],
    tombstones: &[RecoveredTombstone],
) -> BTreeMap<GroupId, GroupId> {
    let (mut applied, mut parents) = (AppliedLogs::default(), BTreeMap::new());
    for found in tombstones {
        let record = TombstoneRecord::decode(&found.payload).ok();
        parents.insert(found.group, record.and_then(|record| record.parent));
    }
    // An earlier peer's tombstone goes to the same shard as the group's current peer.
    for found in groups {
        let birth = BirthRecord::decode(&found.log.birth).ok();
        if let Some(birth) = &birth {
            applied.insert(found.group, birth.peer.id, found.applied);
        }
        parents.insert(found.group, birth.and_then(|birth| birth.parent));
    }
    let parent_of = |group: &GroupId| {
        let split = parents.get(group)?.as_ref()?;
        applied.must_replay_split(split).then_some(split.group)
    };
    let beside = parents.keys().filter_map(|group| {
        let parent = parent_of(group)?;
        // A parent is older than its children, so the chain ends. Bound it anyway, in case of
        // damaged records.
        let ancestors = std::iter::successors(Some(parent), parent_of);
        Some((*group, ancestors.take(parents.len()).last()?))
    });
    beside.collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tinykv_wal::RecoveredGroup;

    use super::*;
    use crate::region::{Peer, RegionEpoch, StoreId};

    const APPLIED: u64 = 10;

    /// Returns a peer whose id equals its group's. `split` is its parent and the split's index.
    fn found(group: u64, split: Option<(u64, u64)>) -> RecoveredReplica {
        let birth = BirthRecord {
            peer: Peer::voter(PeerId(group), StoreId(1)),
            epoch: RegionEpoch::FIRST,
            start: Bytes::new(),
            state: None,
            parent: split.map(|(parent, index)| SplitPoint {
                group: GroupId(parent),
                peer: PeerId(parent),
                index: LogIndex(index),
            }),
            may_have_existed: false,
        };
        RecoveredReplica {
            group: GroupId(group),
            log: RecoveredGroup {
                birth: birth.encode(),
                ..RecoveredGroup::default()
            },
            tail: Vec::new(),
            applied: LogIndex(APPLIED),
        }
    }

    #[test]
    fn children_of_a_replayed_split_recover_on_the_parent_shard() {
        let groups = [
            found(1, None),
            found(2, Some((1, APPLIED + 1))),
            found(3, Some((2, APPLIED + 1))),
            found(4, Some((1, APPLIED))),
            found(5, Some((9, APPLIED + 1))),
        ];
        let beside = colocated_groups(&groups, &[]);
        let expected = [(GroupId(2), GroupId(1)), (GroupId(3), GroupId(1))];
        assert_eq!(beside, BTreeMap::from(expected));
    }

    #[test]
    fn cyclic_parent_records_do_not_hang_recovery() {
        let groups = [found(1, Some((2, 99))), found(2, Some((1, 99)))];
        assert_eq!(colocated_groups(&groups, &[]).len(), 2);
    }
}
