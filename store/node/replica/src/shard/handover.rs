//! Moves a running group to another shard of its store.
//!
//! The group does not pause. All shards write through one log in order, so the new shard learns of
//! the old one's writes by waiting for a write of its own. The old shard's applied writes are in the
//! engine before the move, so the engine still holds a prefix of each group's entries.
//!
//! The shell must make these steps atomic with respect to the posting of events:
//!
//! 1. Check that no queued event [prevents a move](crate::Event::prevents_move). The replica has then
//!    seen every event that all shards get.
//! 2. Call [`Shard::hand_over`], after executing the last run's effects.
//! 3. Queue the [`Handover`] for the new shard, followed by the group's queued events.
//! 4. Route the group's later events to the new shard.
//!
//! The new shard calls [`Shard::take_over`] before the run that processes those events.

use std::collections::BTreeSet;

use tinykv_raft::GroupId;

use crate::machine::StateMachine;
use crate::outcome::WaiterId;
use crate::replica::{Replica, Timer};
use crate::run::Run;
use crate::tombstone::{Stage, Tombstone};

use super::Shard;

/// A group on its way between two shards.
pub struct Handover<S: StateMachine> {
    group: GroupId,
    replica: Replica<S>,
    /// The tombstone of an earlier peer of the group.
    tombstone: Option<Tombstone>,
    children: Option<BTreeSet<GroupId>>,
}

impl<S: StateMachine> Handover<S> {
    /// Returns the waiters that the new shard will answer.
    pub fn waiters(&self) -> impl Iterator<Item = WaiterId> {
        self.replica.waiters()
    }
}

impl<S: StateMachine> Shard<S> {
    /// Removes a group for another shard to take over. Returns `None` if it is not here, or while
    /// its creation, a split, a merge or a snapshot ties it to this shard.
    pub fn hand_over(&mut self, group: GroupId) -> Option<Handover<S>> {
        let replica = self.replicas.get(group)?;
        let splits = self.tombstones.values().filter_map(|it| it.record.parent);
        let mut splits = splits
            .filter(|split| split.group == group)
            .chain(replica.parent());
        let is_tied = !replica.may_move()
            || splits.any(|split| self.is_split_possible(split))
            || self
                .tombstones
                .get(&group)
                .is_some_and(|it| it.stage != Stage::Closed);
        if is_tied || self.is_shut_down || self.arrivals.contains(&group) {
            return None;
        }
        let mut replica = self.remove(group)?;
        replica.timer = Timer::default();
        Some(Handover {
            group,
            replica,
            tombstone: self.tombstones.remove(&group),
            children: self.children.remove(&group),
        })
    }

    /// Adds a group that another shard has handed over. A run must follow, even without events.
    pub fn take_over(&mut self, handover: Handover<S>) {
        let group = handover.group;
        self.replicas.insert(group, handover.replica);
        self.tombstones
            .extend(handover.tombstone.map(|it| (group, it)));
        self.children
            .extend(handover.children.map(|it| (group, it)));
        self.arrivals.push(group);
    }

    /// Returns each group's number of events since the last call, if it had any.
    pub fn take_loads(&mut self) -> Vec<(GroupId, u64)> {
        self.replicas.take_loads()
    }

    /// Connects the groups that were taken over since the last run to this shard.
    pub(super) fn after_moves(&mut self, run: &mut Run<'_, S::Reply>) {
        for group in self.arrivals.drain(..) {
            if let Some(replica) = self.replicas.get_mut(group) {
                replica.on_moved(run);
            }
        }
    }
}
