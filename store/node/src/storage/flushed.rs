//! Tracks which applied indexes are durable. Shards need this to truncate logs and destroy peers.

use std::collections::BTreeMap;

use tinykv_lsm::{Lsm, OriginId};
use tinykv_raft::{GroupId, LogIndex};

/// A tracker that reports each flushed index once.
#[derive(Debug, Default)]
pub struct FlushedIndexes {
    told: BTreeMap<OriginId, u64>,
    /// The tree's change count at the last call of `take_news`.
    seen: Option<u64>,
}

impl FlushedIndexes {
    /// Returns the groups whose flushed index has advanced since the last call.
    pub fn take_news(&mut self, lsm: &Lsm) -> BTreeMap<GroupId, LogIndex> {
        let changes = lsm.changes().count();
        if self.seen.replace(changes) == Some(changes) {
            return BTreeMap::new();
        }
        let flushed = lsm.flushed();
        let is_news = |(origin, index): &(&OriginId, &u64)| self.told.get(*origin) != Some(*index);
        let news = flushed.iter().filter(is_news);
        let news = news.map(|(origin, index)| (GroupId(origin.0), LogIndex(*index)));
        let news = news.collect();
        self.told = flushed;
        news
    }

    /// Returns the tree's change count at the last call of `take_news`. The next call returns
    /// nothing unless that count has changed.
    pub(crate) fn seen(&self) -> Option<u64> {
        self.seen
    }
}
