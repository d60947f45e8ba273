//! The shards of a simulated process, with their inboxes and the routing between them.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{
    Event, GroupStatus, Peer, PeerDigest, Replica, Shard, StateMachine, home_shard,
};

/// All shards of a process. Queries see the groups of all of them.
pub(crate) struct Shards<S: StateMachine> {
    pub(super) threads: Vec<ShardThread<S>>,
    /// The groups that are not on their home shard.
    pub(super) moved_groups: BTreeMap<GroupId, usize>,
}

/// One shard and the state of its thread.
pub(super) struct ShardThread<S: StateMachine> {
    pub(super) shard: Shard<S>,
    pub(super) inbox: Vec<Event>,
    /// Whether a run is scheduled.
    pub(super) run_scheduled: bool,
}

impl<S: StateMachine> Shards<S> {
    /// Returns the number of the shard that gets a group's events.
    pub(super) fn number(&self, group: GroupId) -> usize {
        let elsewhere = self.moved_groups.get(&group).copied();
        elsewhere.unwrap_or_else(|| home_shard(group, self.threads.len()))
    }

    /// Moves a group to shard `to`, as a store does. Returns whether it could move.
    pub(super) fn hand_over(&mut self, group: GroupId, to: usize) -> bool {
        let from = self.number(group);
        let ShardThread { shard, inbox, .. } = &mut self.threads[from];
        if from == to || inbox.iter().any(Event::prevents_move) {
            return false;
        }
        let Some(handover) = shard.hand_over(group) else {
            return false;
        };
        let events: Vec<Event> = inbox
            .extract_if(.., |it| it.group() == Some(group))
            .collect();
        self.threads[to].shard.take_over(handover);
        self.threads[to].inbox.extend(events);
        self.moved_groups.insert(group, to);
        true
    }

    /// Returns whether a shard other than `own` has found the disk stalled.
    pub(super) fn is_other_shard_stalled(&self, own: usize) -> bool {
        let mut others = self.all().enumerate().filter(|(number, _)| *number != own);
        others.any(|(_, shard)| shard.stalled_since().is_some())
    }

    pub(crate) fn replica(&self, group: GroupId) -> Option<&Replica<S>> {
        self.all().find_map(|shard| shard.replica(group))
    }

    pub(crate) fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.all().find_map(|shard| shard.status(group))
    }

    pub(crate) fn peer(&self, group: GroupId) -> Option<Peer> {
        self.replica(group).map(Replica::peer)
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.all().flat_map(Shard::groups)
    }

    pub(crate) fn stalled_since(&self) -> Option<Duration> {
        self.all().filter_map(Shard::stalled_since).min()
    }

    pub(crate) fn presence(&self) -> PeerDigest {
        PeerDigest(
            self.all()
                .fold(0, |sum, shard| sum.wrapping_add(shard.peer_digest().0)),
        )
    }

    /// Returns the tombstones of the groups after `above`, ascending.
    pub(crate) fn tombstones(&self, above: GroupId) -> impl Iterator<Item = (GroupId, PeerId)> {
        let mut all: Vec<_> = self
            .all()
            .flat_map(|shard| shard.tombstones(above))
            .collect();
        all.sort_unstable();
        all.into_iter()
    }

    fn all(&self) -> impl Iterator<Item = &Shard<S>> {
        self.threads.iter().map(|thread| &thread.shard)
    }
}
