//! The subsets of the directory that periodic tasks need, so that they do not visit every region.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use tinykv_raft::GroupId;

use super::{Directory, RegionEntry, RegionView};
use crate::regions::traffic::{Flow, TrafficReader};

/// Maximum number of regions in one round of a task that must reach all of them in turn.
const ROUND_REGIONS_MAX: usize = 1024;

/// The ids of groups by their views. A view is published while this is locked, if it changes a set.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Subsets {
    all: BTreeSet<GroupId>,
    led: BTreeSet<GroupId>,
    leaderless: BTreeSet<GroupId>,
    needing_upkeep: BTreeSet<GroupId>,
    /// The sum of [`RegionView::memory_bytes`] over all groups.
    pub(super) memory_bytes: u64,
}

impl Directory {
    /// Returns the number of groups.
    pub fn count(&self) -> usize {
        self.subsets.lock().all.len()
    }

    /// Returns the memory that all groups take, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.subsets.lock().memory_bytes
    }

    /// Returns the number of groups that this node leads.
    pub fn leader_count(&self) -> usize {
        self.subsets.lock().led.len()
    }

    /// Returns all groups, ordered by id.
    pub fn all(&self) -> Vec<Arc<RegionEntry>> {
        self.entries(|it| &it.all)
    }

    /// Returns the groups without a known leader, ordered by id.
    pub fn leaderless(&self) -> Vec<Arc<RegionEntry>> {
        self.entries(|it| &it.leaderless)
    }

    /// Returns the groups that [need upkeep](tinykv_replica::StateMachine::needs_upkeep), ordered by id.
    pub fn needing_upkeep(&self) -> Vec<Arc<RegionEntry>> {
        self.entries(|it| &it.needing_upkeep)
    }

    /// Returns the groups with ids above `last`, in order.
    pub fn after(&self, last: GroupId) -> impl Iterator<Item = Arc<RegionEntry>> {
        let next = |it: &GroupId| {
            self.subsets
                .lock()
                .all
                .range((Bound::Excluded(*it), Bound::Unbounded))
                .next()
                .copied()
        };
        std::iter::successors(next(&last), next).filter_map(|it| self.group(it))
    }

    /// Returns a limited number of the groups led here, beginning after `last` and wrapping around.
    pub fn round_of_led(&self, last: GroupId) -> Vec<Arc<RegionEntry>> {
        let led = &self.subsets.lock().led;
        let ids = led
            .range((Bound::Excluded(last), Bound::Unbounded))
            .chain(led.range(..=last));
        ids.take(ROUND_REGIONS_MAX)
            .filter_map(|it| self.group(*it))
            .collect()
    }

    /// Returns the regions with traffic since this reader's last call, and that traffic.
    pub fn take_traffic(&self, reader: TrafficReader) -> Vec<(Arc<RegionEntry>, Flow)> {
        let entries = self
            .active
            .take(reader)
            .into_iter()
            .filter_map(|it| self.group(it));
        entries
            .map(|entry| {
                let flow = entry.traffic.take(reader);
                (entry, flow)
            })
            .collect()
    }

    /// Returns whether the subsets agree with a visit to every group.
    pub fn has_exact_subsets(&self) -> bool {
        let (subsets, mut expected) = (self.subsets.lock(), Subsets::default());
        for entry in &self.by_group {
            self.classify(&mut expected, entry.group, Some(&entry.view()));
            expected.memory_bytes += entry.view().memory_bytes();
        }
        *subsets == expected
    }

    pub(super) fn needs_upkeep(&self, view: &RegionView) -> bool {
        self.upkeep_test
            .zip(view.state.as_ref())
            .is_some_and(|(test, state)| test(&state.machine))
    }

    /// Updates the subsets for a group's new view, or for its removal.
    pub(super) fn classify(
        &self,
        subsets: &mut Subsets,
        group: GroupId,
        view: Option<&RegionView>,
    ) {
        for (set, is_member) in [
            (&mut subsets.all, view.is_some()),
            (&mut subsets.led, view.is_some_and(|it| it.leads)),
            (
                &mut subsets.leaderless,
                view.is_some_and(|it| it.leader.is_none()),
            ),
            (
                &mut subsets.needing_upkeep,
                view.is_some_and(|it| self.needs_upkeep(it)),
            ),
        ] {
            if is_member {
                set.insert(group);
            } else {
                set.remove(&group);
            }
        }
    }

    fn entries(&self, set: fn(&Subsets) -> &BTreeSet<GroupId>) -> Vec<Arc<RegionEntry>> {
        let ids = Vec::from_iter(set(&self.subsets.lock()).iter().copied());
        ids.into_iter().filter_map(|it| self.group(it)).collect()
    }
}
