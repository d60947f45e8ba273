//! Tracks which applied indexes are durable. Shards need this to truncate logs and destroy peers.

use std::collections::BTreeMap;

use tinykv_lsm::{Lsm, OriginId};
use tinykv_raft::{GroupId, LogIndex};

/// A tracker that reports each flushed index once.
#[derive(Debug, Default)]
pub struct FlushedIndexes {
    reported: BTreeMap<OriginId, u64>,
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
        let flushed = lsm.flushed();
        let is_news =
            |(origin, index): &(&OriginId, &u64)| self.reported.get(*origin) != Some(*index);
        let news = flushed.iter().filter(is_news);
        let news = news.map(|(origin, index)| (GroupId(origin.0), LogIndex(*index)));
        let news = news.collect();
        self.reported = flushed;
        news
    }

    /// Returns the tree's change count at the last call of `take_advanced`. The next call returns
    /// nothing unless that count has changed.
    pub(crate) fn last_change_count(&self) -> Option<u64> {
        self.last_change_count
    }
}
