//! Tracks which applied indexes are durable. Shards need this to truncate logs and destroy peers.

use std::collections::BTreeMap;

use tinykv_lsm::{FlushCursor, Lsm};
use tinykv_raft::{GroupId, LogIndex};

/// A tracker that reports each flushed index once.
#[derive(Debug, Default)]
pub struct FlushedIndexes {
    cursor: FlushCursor,
    /// The tree's change count at the last call of `take_advanced`.
    last_change_count: Option<u64>,
}

impl FlushedIndexes {
    /// Returns the groups whose flushed index has advanced since the last call.
    pub fn take_advanced(&mut self, lsm: &Lsm) -> BTreeMap<GroupId, LogIndex> {
        let changes = lsm.changes().count();
        if self.last_change_count.replace(changes) == Some(changes) {
            return BTreeMap::new();
        }
        let advanced = lsm.flushed_since(&mut self.cursor).into_iter();
        advanced
            .map(|(origin, index)| (GroupId(origin.0), LogIndex(index)))
            .collect()
    }

    /// Returns the tree's change count at the last call of `take_advanced`. The next call returns
    /// nothing unless that count has changed.
    pub(crate) fn last_change_count(&self) -> Option<u64> {
        self.last_change_count
    }
}
