//! The assignment of Raft groups to shards.
//!
//! A group is on its [home shard](home_shard) unless it is listed here: a child that a split has just
//! created on its parent's shard, or a group that was moved to even out the load. The list is not
//! stored.

use std::hash::BuildHasherDefault;

use dashmap::DashMap;
use tinykv_raft::{GroupHasher, GroupId};
use tinykv_replica::home_shard;

/// The mapping from each group of a process to its shard.
#[derive(Debug)]
pub(crate) struct ShardMap {
    count: usize,
    /// Groups that are not on their home shard. An entry outlives its peer, because the tombstone
    /// stays on that shard.
    overrides: DashMap<GroupId, usize, BuildHasherDefault<GroupHasher>>,
}

impl ShardMap {
    pub(crate) fn new(count: usize) -> ShardMap {
        ShardMap {
            count,
            overrides: DashMap::default(),
        }
    }

    /// Returns the number of the shard that owns a group.
    pub(crate) fn shard_of(&self, group: GroupId) -> usize {
        if self.count == 1 {
            return 0;
        }
        let elsewhere = self.overrides.get(&group);
        elsewhere.map_or_else(|| self.home(group), |shard| *shard)
    }

    /// Assigns a group to a shard. Returns whether it was assigned to another one before.
    pub(crate) fn set(&self, group: GroupId, shard: usize) -> bool {
        if self.shard_of(group) == shard {
            return false;
        }
        if self.home(group) == shard {
            self.overrides.remove(&group);
        } else {
            self.overrides.insert(group, shard);
        }
        true
    }

    pub(crate) fn home(&self, group: GroupId) -> usize {
        home_shard(group, self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_groups_off_their_home_shard_are_listed() {
        let (shard_map, group) = (ShardMap::new(2), GroupId(7));
        let home = shard_map.shard_of(group);
        assert!(!shard_map.set(group, home));
        assert!(shard_map.set(group, 1 - home));
        assert_eq!(shard_map.shard_of(group), 1 - home);
        assert!(shard_map.set(group, home));
        assert!(shard_map.overrides.is_empty());
    }
}
