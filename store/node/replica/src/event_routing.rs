//! The shards that an event is for.

use std::collections::BTreeMap;

use tinykv_raft::GroupId;

use crate::event::Event;

impl Event {
    /// Returns the group that the event concerns, if it concerns exactly one.
    pub fn group(&self) -> Option<GroupId> {
        match self {
            Event::Message(message) => Some(message.group),
            Event::Propose(proposal) => Some(proposal.group),
            Event::Read(request) => Some(request.group),
            Event::Admin(request) => Some(request.group),
            Event::Local(message) => Some(message.to),
            Event::EntriesFetched { request, .. } => Some(request.group),
            Event::SnapshotReceived(received) => Some(received.message.group),
            Event::Create(birth) => Some(birth.state.region.id),
            Event::ValuesFetched { group, .. }
            | Event::SnapshotInstalled { group, .. }
            | Event::SnapshotSent { group, .. }
            | Event::Destroyed { group, .. }
            | Event::ReadInLease(group)
            | Event::LeaseWanted(group)
            | Event::Destroy { group, .. }
            | Event::ForgetTombstone { group, .. } => Some(*group),
            Event::Tick
            | Event::Persisted(_)
            | Event::Flushed(_)
            | Event::LogCut(_)
            | Event::StoreUnreachable(_)
            | Event::StoreDead(_)
            | Event::StoreFresh(_)
            | Event::StoreLost(_)
            | Event::Support(..)
            | Event::Committed(_)
            | Event::SetLeaderPriority(_)
            | Event::PoolStuck
            | Event::NewPeersFrom(_)
            | Event::EvictLeaders { .. }
            | Event::Shutdown => None,
        }
    }

    /// Returns whether a group needs this queued event, and would miss it if it left its shard now.
    pub fn prevents_move(&self) -> bool {
        self.group().is_none()
            && !matches!(
                self,
                Event::Tick | Event::Persisted(_) | Event::Committed(_)
            )
    }

    /// Posts the event to the shard of its group, in parts to the shards of its groups, or else to
    /// all `shards`.
    ///
    /// # Panics
    /// For [`Event::Persisted`], which only the shard that wrote may get.
    pub fn route(
        self,
        shards: usize,
        shard_of: impl Fn(GroupId) -> usize,
        mut post: impl FnMut(usize, Event),
    ) {
        if let Some(group) = self.group() {
            return post(shard_of(group), self);
        }
        match self {
            Event::Persisted(token) => panic!("{token:?} names no shard"),
            Event::Flushed(flushed) => {
                for (shard, part) in partition_by_shard(flushed, shard_of) {
                    post(shard, Event::Flushed(part.into_iter().collect()));
                }
            }
            Event::LogCut(cuts) => {
                for (shard, part) in partition_by_shard(cuts, shard_of) {
                    post(shard, Event::LogCut(part));
                }
            }
            Event::Committed(commits) => {
                for (shard, part) in partition_by_shard(commits, shard_of) {
                    post(shard, Event::Committed(part));
                }
            }
            event => (0..shards).for_each(|shard| post(shard, event.clone())),
        }
    }
}

fn partition_by_shard<T>(
    items: impl IntoIterator<Item = (GroupId, T)>,
    shard_of: impl Fn(GroupId) -> usize,
) -> BTreeMap<usize, Vec<(GroupId, T)>> {
    let mut parts: BTreeMap<usize, Vec<_>> = BTreeMap::new();
    for item in items {
        parts.entry(shard_of(item.0)).or_default().push(item);
    }
    parts
}
