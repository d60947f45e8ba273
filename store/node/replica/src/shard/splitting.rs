//! The split protocol, and the interaction of parents and children on one store.
//!
//! # Steps
//!
//! A committed split is applied in two steps. First, when apply reaches the entry and its epoch,
//! keys and ids are still valid for the region, the parent pauses and the children's birth records
//! are logged ([`tinykv_wal::Record::Birth`], with the parent and the split's index). Second, once
//! these are durable, one batch holds the parent's new state and applied index and each child's
//! first state and applied index. The children are announced before the parent shrinks, and are
//! active from then on. No child is therefore visible before its birth record is durable, and the
//! engine never holds a group that is unknown to the log.
//!
//! # Crash recovery
//!
//! Let `i` be the split's index and `f` the parent's flushed index.
//!
//! * *No birth record is durable.* Then `f < i`, because the batch is written after the birth
//!   records, and the parent repeats both steps.
//! * *Some or all birth records are durable, `f < i`.* The engine has nothing of the children,
//!   because it lost the parent's and the children's writes together. Such a child has a parent in
//!   its birth record and no applied index. It waits without handling messages, requests or ticks.
//!   Its log and hard state preserve its votes and acknowledgements from before the crash. The
//!   parent replays its log up to `i` on its own: a birth record proves that `i` is committed, so
//!   the recovered commit index is raised to it. Until then, the parent is not removed and accepts
//!   no snapshot, which would skip the children's initial data. Missing birth records are logged,
//!   existing ones are reused, and the split completes as usual.
//! * *`f >= i`.* The split is complete.
//! * *The child is destroyed* (it has a tombstone) *and `f < i`.* Replaying the parent's log
//!   restores the child's data, and the batch that applies the split deletes it. The destruction
//!   continues only after that.
//! * *A child, or a newer peer of its group, has its own applied index and `f < i`.* This should
//!   not happen, because shells flush everything before they install or drop ranges. The peer is
//!   left untouched.
//! * *The parent is removed.* It is destroyed only once its applied state up to its last split is
//!   flushed, because its tombstone discards the log. If it is damaged before it applies the split,
//!   its children are marked as damaged too and are replaced like any damaged peer.
//! * *The parent is damaged and its child is destroyed.* The child's destruction does not wait. Its
//!   keys belong to the parent until the parent is destroyed too, so no newer peer can be created
//!   on them. The tombstone is kept, so a restart that finds the parent intact does not recreate
//!   the child, and the batch that applies the split deletes the child's data.
//!
//! # Shard placement
//!
//! A child and its tombstone are on the parent's shard until the parent has applied the split. Either
//! may then move (`handover.rs`). A restart that has lost the split puts them on one shard again
//! (`placing.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{GroupId, LogIndex};

use super::Shard;
use super::replicas::Handle;
use crate::event::BirthParams;
use crate::machine::StateMachine;
use crate::outcome::{Outcome, Refusal};
use crate::record::SplitPoint;
use crate::region::{Region, RegionState, StoreId};
use crate::replica::{LifecycleState, Origin, Replica};
use crate::run::Run;
use crate::tombstone::Stage;

/// Maximum number of regions in the reply to a request with a stale epoch.
const REGIONS_MAX: usize = 16;

impl<S: StateMachine> Shard<S> {
    /// Advances the split that the group's apply is blocked on, if any. Logs the children's birth
    /// records and, once all are durable, activates the children and unblocks the parent. Returns
    /// whether the parent may continue.
    pub(super) fn prepare_split(&mut self, handle: Handle, run: &mut Run<'_, S::Reply>) -> bool {
        let Some(parent) = self.replicas.at(handle) else {
            return false;
        };
        let Some((point, children)) = parent.split_prepared() else {
            return false;
        };

        // Raise the floor before creating any child. The children get their data only when the parent
        // applies this entry, which a snapshot or a removal would skip.
        parent.raise_split_floor(point.index);
        let here = self.config.store;
        let elsewhere = parent.leader().map(|it| it.store).filter(|it| *it != here);
        let leader = parent.is_leader().then_some(here).or(elsewhere);

        // Log the birth records. The loop visits every child, so that one sync covers them all. Nothing
        // may reveal a child before its record is durable, so a later run continues from here.
        let mut all_born = true;
        for state in &children {
            all_born &= self.ensure_child_created(point, state, run);
        }
        if !all_born {
            return false;
        }

        // Activate the children while the parent is still paused. Their first pairs come from its state
        // before the split, and they must be announced before it shrinks, so that no key lacks a
        // region.
        for state in &children {
            self.initialize_child(point, state, leader, run);
        }

        // Unblock the parent. The caller resumes its apply in this run, so one batch holds the states
        // of all parts, and a crash keeps all or none of them (M4).
        if let Some(parent) = self.replicas.at(handle) {
            parent.proceed_with_split();
        }
        true
    }

    /// Creates the child if necessary. Returns whether its birth record is durable or not needed.
    fn ensure_child_created(
        &mut self,
        point: SplitPoint,
        state: &Arc<RegionState>,
        run: &mut Run<'_, S::Reply>,
    ) -> bool {
        let group = state.region.id;
        if let Some(child) = self.replicas.get(group) {
            return !matches!(child.lifecycle(), LifecycleState::Creating(Origin::Split));
        }
        let Some(peer) = state.region.peer_on(self.config.store) else {
            return true;
        };
        if self.range_owners.is_destroyed(group, peer.id) && !planted(Mutant::SplitOverTombstone) {
            return true;
        }
        let birth = BirthParams {
            peer,
            state: state.as_ref().clone(),
        };
        let machine = (self.factory)(group);
        let child = Replica::create_by_split(birth, point, machine, run);
        self.register_child(point.group, group);
        self.replicas.insert(group, child);
        false
    }

    fn initialize_child(
        &mut self,
        point: SplitPoint,
        state: &Arc<RegionState>,
        leader: Option<StoreId>,
        run: &mut Run<'_, S::Reply>,
    ) {
        let group = state.region.id;
        match self.replicas.get_mut(group) {
            Some(child) if child.lifecycle().awaits_split() && child.parent() == Some(point) => {
                child.activate_child(leader, run);
                let parent = self.parent_at(point).expect("it is applying the split");
                for (key, value) in parent.first_pairs_of(&state.region) {
                    run.effects.apply.put(key, value);
                }
                self.activated_children.insert(group);
                self.touch(group);
            }
            Some(_) => {}
            None => {
                for range in S::ranges(&state.region) {
                    run.effects.apply.delete_range(range.start, range.end);
                }
            }
        }
    }

    /// Continues after the previous run's batch is written: activated children may apply entries,
    /// and deferred tombstones may drop their data.
    pub(super) fn after_splits(&mut self, run: &mut Run<'_, S::Reply>) {
        for group in std::mem::take(&mut self.activated_children) {
            if let Some(child) = self.replicas.get_mut(group) {
                child.enable_apply();
                self.touch(group);
            }
        }
        // A tombstone proceeds once the parent has applied or skipped the split, or is gone or
        // damaged.
        for group in std::mem::take(&mut self.tombstones_awaiting_split) {
            let Some(tombstone) = self.tombstones.get(&group) else {
                continue;
            };
            if tombstone
                .record
                .parent
                .is_some_and(|parent| self.is_split_pending(parent))
            {
                self.tombstones_awaiting_split.insert(group);
            } else if let Some(tombstone) = self.tombstones.get_mut(&group)
                && tombstone.stage == Stage::AwaitingSplit
            {
                tombstone.stage = Stage::Recording;
                tombstone.on_recorded::<S>(group, run);
            }
        }
    }

    /// Returns whether the parent is on this shard, is undamaged and has yet to apply the split.
    pub(super) fn is_split_pending(&self, parent: SplitPoint) -> bool {
        let replica = self.parent_at(parent);
        replica.is_some_and(|replica| replica.has_yet_to_apply(parent.index))
    }

    /// Returns whether the parent is on this shard and might create its children again, possibly
    /// after a restart that finds it intact.
    pub(super) fn is_split_possible(&self, parent: SplitPoint) -> bool {
        let replica = self.parent_at(parent);
        replica.is_some_and(|replica| replica.lags_behind(parent.index))
    }

    fn parent_at(&self, parent: SplitPoint) -> Option<&Replica<S>> {
        let replica = self.replicas.get(parent.group);
        replica.filter(|replica| replica.peer().id == parent.peer)
    }

    pub(super) fn register_child(&mut self, parent: GroupId, child: GroupId) {
        self.children.entry(parent).or_default().insert(child);
    }

    /// Marks the waiting children of a damaged parent as damaged, because their split will never be
    /// applied.
    pub(super) fn fail_waiting_children(&mut self, parent: GroupId, run: &mut Run<'_, S::Reply>) {
        let children = self.children.get(&parent).cloned().unwrap_or_default();
        for group in children {
            let is_waiting = |child: &&mut Replica<S>| {
                child.lifecycle().awaits_split()
                    && child.parent().is_some_and(|it| it.group == parent)
            };
            if let Some(child) = self.replicas.get_mut(group).filter(is_waiting) {
                child.fail_waiting_child(parent, run);
                self.touch(group);
            }
        }
    }

    /// Adds the region's descendants to every reply that rejects a stale epoch.
    pub(super) fn add_descendants_to_replies(&self, run: &mut Run<'_, S::Reply>) {
        for (_, outcome) in &mut run.effects.replies {
            let Outcome::DefinitelyNot(Refusal::EpochNotMatch { regions }) = outcome else {
                continue;
            };
            if let Some(group) = regions.first().map(|region| region.id) {
                self.add_descendants(group, regions);
            }
        }
    }

    fn add_descendants(&self, group: GroupId, regions: &mut Vec<Arc<Region>>) {
        let mut seen = BTreeSet::from([group]);
        let mut open = vec![group];
        while let Some(group) = open.pop() {
            for child in self.children.get(&group).into_iter().flatten() {
                if !seen.insert(*child) {
                    continue;
                }
                open.push(*child);
                let replica = self.replicas.get(*child);
                let replica = replica.filter(|replica| !replica.lifecycle().awaits_split());
                if let Some(region) = replica.and_then(Replica::region) {
                    regions.push(Arc::clone(region));
                }
            }
        }
        // Sort the nearest regions first. A split's children are to the right of the requested
        // region.
        regions[1..].sort_by(|a, b| a.start.cmp(&b.start));
        regions.truncate(REGIONS_MAX);
    }
}

/// Returns, for each parent, the index of the last split that it must apply before its waiting
/// children can start. `waiting` covers the children that have no data in the engine.
pub(super) fn split_floors(
    waiting: impl Iterator<Item = SplitPoint>,
) -> BTreeMap<GroupId, LogIndex> {
    let mut floors = BTreeMap::new();
    for point in waiting {
        let floor: &mut LogIndex = floors.entry(point.group).or_default();
        *floor = point.index.max(*floor);
    }
    floors
}
