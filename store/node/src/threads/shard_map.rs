//! The assignment of Raft groups to shards.
//!
//! By default a group's id determines its shard. A region created by a split starts on its parent's
//! shard and stays there until the process exits. After a restart its id determines its shard
//! again, unless the parent has to replay the split and needs the child on the same shard.

use dashmap::DashMap;
use tinykv_raft::GroupId;

/// The mapping from each group of a process to its shard.
#[derive(Debug)]
pub(crate) struct ShardMap {
    count: usize,
    /// Groups that are not on their default shard. An entry outlives its peer, because the
    /// tombstone stays on that shard.
    elsewhere: DashMap<GroupId, usize>,
}

impl ShardMap {
    pub(crate) fn new(count: usize) -> ShardMap {
        ShardMap {
            count,
            elsewhere: DashMap::new(),
        }
    }

    /// Returns the number of the shard that owns a group.
    pub(crate) fn of(&self, group: GroupId) -> usize {
        let elsewhere = self.elsewhere.get(&group);
        elsewhere.map_or(self.by_id(group), |shard| *shard)
    }

    pub(crate) fn set(&self, group: GroupId, shard: usize) {
        if self.of(group) == shard {
            return;
        }
        if self.by_id(group) == shard {
            self.elsewhere.remove(&group);
        } else {
            self.elsewhere.insert(group, shard);
        }
    }

    /// Assigns a recovered group to the default shard of `other`.
    pub(crate) fn set_beside(&self, group: GroupId, other: GroupId) {
        self.set(group, self.by_id(other));
    }

    fn by_id(&self, group: GroupId) -> usize {
        let number = group.0 % self.count as u64;
        usize::try_from(number).expect("below the number of shards")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_live_with_their_parents() {
        let shard_map = ShardMap::new(2);
        let (even, odd) = (GroupId(4), GroupId(7));
        assert_eq!((shard_map.of(even), shard_map.of(odd)), (0, 1));
        shard_map.set(odd, 0);
        assert_eq!((shard_map.of(even), shard_map.of(odd)), (0, 0));
        shard_map.set(odd, 1);
        assert_eq!(shard_map.of(odd), 1);
        assert!(shard_map.elsewhere.is_empty());
    }
}
