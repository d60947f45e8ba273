//! A shard's replicas, and the list of those that the current run has touched.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use tinykv_raft::{GroupId, GroupMap};

use crate::machine::StateMachine;
use crate::replica::Replica;

/// A slab of replicas. A replica stays at its position until it is removed, so a run looks up each
/// group once per event, and then reaches it through its [`Handle`].
pub(super) struct Replicas<S: StateMachine> {
    slots: Vec<Option<Box<Slot<S>>>>,
    /// The positions of the empty slots.
    free: Vec<usize>,
    positions: GroupMap<usize>,
    /// The replicas that the run has yet to finish, lowest group first.
    touched: BinaryHeap<Reverse<Handle>>,
}

struct Slot<S: StateMachine> {
    group: GroupId,
    is_touched: bool,
    /// The number of events since the last call of `take_loads`.
    load: u64,
    replica: Replica<S>,
}

/// The position of a group's replica. It finds nothing once the replica is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Handle {
    pub(super) group: GroupId,
    position: usize,
}

impl<S: StateMachine> Replicas<S> {
    pub(super) fn new() -> Replicas<S> {
        Replicas {
            slots: Vec::new(),
            free: Vec::new(),
            positions: GroupMap::default(),
            touched: BinaryHeap::new(),
        }
    }

    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.positions.get(group).is_some()
    }

    pub(super) fn get(&self, group: GroupId) -> Option<&Replica<S>> {
        let slot = self.slots[*self.positions.get(group)?].as_ref()?;
        Some(&slot.replica)
    }

    pub(super) fn get_mut(&mut self, group: GroupId) -> Option<&mut Replica<S>> {
        let position = *self.positions.get(group)?;
        self.at(Handle { group, position })
    }

    pub(super) fn at(&mut self, handle: Handle) -> Option<&mut Replica<S>> {
        let slot = self.slots[handle.position].as_mut()?;
        (slot.group == handle.group).then_some(&mut slot.replica)
    }

    /// Returns all replicas, ascending by group.
    pub(super) fn iter(&self) -> impl Iterator<Item = (GroupId, &Replica<S>)> {
        let slots = self.positions.iter().flat_map(|(_, it)| &self.slots[*it]);
        slots.map(|slot| (slot.group, &slot.replica))
    }

    /// Adds a replica and touches it.
    pub(super) fn insert(&mut self, group: GroupId, replica: Replica<S>) {
        let position = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        let before = self.positions.insert(group, position);
        assert!(
            before.is_none(),
            "group {group} has two replicas on one shard"
        );
        self.slots[position] = Some(Box::new(Slot {
            group,
            is_touched: false,
            load: 0,
            replica,
        }));
        self.touch(group);
    }

    pub(super) fn remove(&mut self, group: GroupId) -> Option<Replica<S>> {
        let position = self.positions.remove(group)?;
        self.free.push(position);
        self.slots[position].take().map(|slot| slot.replica)
    }

    /// Returns a replica, which the current run will finish.
    pub(super) fn touch(&mut self, group: GroupId) -> Option<&mut Replica<S>> {
        let position = *self.positions.get(group)?;
        let slot = self.slots[position].as_mut()?;
        slot.load += 1;
        if !std::mem::replace(&mut slot.is_touched, true) {
            self.touched.push(Reverse(Handle { group, position }));
        }
        Some(&mut slot.replica)
    }

    /// Calls `change` for every replica, ascending by group, and touches those for which it returns
    /// `true`.
    pub(super) fn touch_where(&mut self, mut change: impl FnMut(&mut Replica<S>) -> bool) {
        for (group, &position) in self.positions.iter() {
            if let Some(slot) = &mut self.slots[position]
                && change(&mut slot.replica)
                && !std::mem::replace(&mut slot.is_touched, true)
            {
                self.touched.push(Reverse(Handle { group, position }));
            }
        }
    }

    /// Calls `change` for every replica, ascending by group, and touches them all.
    pub(super) fn touch_all(&mut self, mut change: impl FnMut(&mut Replica<S>)) {
        self.touch_where(|replica| {
            change(replica);
            true
        });
    }

    /// Returns the number of events of each group that had any, and restarts the count.
    pub(super) fn take_loads(&mut self) -> Vec<(GroupId, u64)> {
        let slots = self.slots.iter_mut().flatten().filter(|slot| slot.load > 0);
        slots
            .map(|slot| (slot.group, std::mem::take(&mut slot.load)))
            .collect()
    }

    /// Returns the touched replicas, in any order.
    pub(super) fn touched(&self) -> impl Iterator<Item = &Replica<S>> {
        let slots = self
            .touched
            .iter()
            .flat_map(|it| &self.slots[it.0.position]);
        slots.map(|slot| &slot.replica)
    }

    /// Removes the lowest group from the touched ones.
    pub(super) fn pop_touched(&mut self) -> Option<Handle> {
        let Reverse(handle) = self.touched.pop()?;
        if let Some(slot) = &mut self.slots[handle.position]
            && slot.group == handle.group
        {
            slot.is_touched = false;
        }
        Some(handle)
    }
}
