//! Groups the calls that wait for the same locks.
//!
//! Transactions with disjoint keys run side by side. This is only an optimisation: the locks themselves
//! keep transactions apart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_types::call::Call;

use crate::raw::locks::KEYS_MAX;
use crate::serve::routing::RegionError;
use crate::units::budget::BudgetClass;
use crate::units::queue::{CALLS_MAX, HomeRegion, Job, NO_TURN, WAITING_MAX};

/// Maximum number of transactions that one region coordinates at a time. Further calls wait.
const RUNNING_MAX: usize = 32;

/// The running and waiting transactions of each region.
#[derive(Default)]
pub(crate) struct Schedule(Mutex<BTreeMap<HomeRegion, RegionQueue>>);

/// The calls of one transaction.
pub(super) struct Group {
    home: HomeRegion,
    pub(super) jobs: Vec<Job>,
    /// The keys that the calls are known to need.
    pub(super) keys: Arc<BTreeSet<Bytes>>,
    /// A long call is alone in its group.
    pub(super) budget_class: BudgetClass,
    /// The value of [`RegionQueue::finished`] at the group's arrival.
    finished_before: usize,
}

#[derive(Default)]
struct RegionQueue {
    /// The keys of the running groups.
    running: Vec<Arc<BTreeSet<Bytes>>>,
    /// Groups of one call each, in the order of their arrival.
    waiting: Vec<Group>,
    /// The number of groups that have finished.
    finished: usize,
}

impl Schedule {
    /// Adds a call, and returns the groups to start.
    pub(super) fn push(
        &self,
        job: Job,
        keys: BTreeSet<Bytes>,
        pace: BudgetClass,
    ) -> Result<Vec<Group>, RegionError> {
        let mut lanes = self.0.lock();
        let lane = lanes.entry(job.home()).or_default();
        let position = lane.waiting.len();
        if position >= WAITING_MAX {
            return Err(NO_TURN);
        }
        lane.waiting.push(Group {
            home: job.home(),
            jobs: vec![job],
            keys: Arc::new(keys),
            budget_class: pace,
            finished_before: lane.finished,
        });
        Ok(lane.start_from(position))
    }

    /// Removes a call that is still waiting, if at least `backlog` other groups have finished since its
    /// arrival or are long and wait too. Returns whether it was removed.
    pub(super) fn withdraw(&self, home: HomeRegion, call: &Arc<Call>, backlog: usize) -> bool {
        let mut lanes = self.0.lock();
        let Some(RegionQueue {
            waiting, finished, ..
        }) = lanes.get_mut(&home)
        else {
            return false;
        };
        let Some(position) = waiting
            .iter()
            .position(|it| Arc::ptr_eq(&it.jobs[0].call, call))
        else {
            return false;
        };
        let missing = backlog.saturating_sub(*finished - waiting[position].finished_before);
        let long = waiting
            .iter()
            .filter(|it| it.budget_class == BudgetClass::Long);
        let is_due = long.take(missing).count() == missing;
        if is_due {
            waiting.remove(position);
        }
        is_due
    }

    /// Adds the calls that wait only for this running group to it.
    pub(super) fn absorb_waiting(&self, group: &mut Group) {
        let mut lanes = self.0.lock();
        let RegionQueue {
            running, waiting, ..
        } = lanes.entry(group.home).or_default();
        running.retain(|keys| !Arc::ptr_eq(keys, &group.keys));
        for other in std::mem::take(waiting) {
            let joins = ![group.budget_class, other.budget_class].contains(&BudgetClass::Long)
                && group.jobs.len() < CALLS_MAX
                && group.keys.len() < KEYS_MAX
                && !group.keys.is_disjoint(&other.keys)
                && running.iter().all(|keys| keys.is_disjoint(&other.keys));
            if joins {
                Arc::make_mut(&mut group.keys).extend(other.keys.iter().cloned());
                group.jobs.extend(other.jobs);
            } else {
                waiting.push(other);
            }
        }
        running.push(Arc::clone(&group.keys));
    }

    /// Removes a group that has released its locks, and returns the groups to start.
    pub(super) fn finish(&self, group: &Group) -> Vec<Group> {
        let mut lanes = self.0.lock();
        let lane = lanes.entry(group.home).or_default();
        lane.running.retain(|keys| !Arc::ptr_eq(keys, &group.keys));
        lane.finished += 1;
        let started = lane.start_from(0);
        if lane.running.is_empty() {
            lanes.remove(&group.home);
        }
        started
    }
}

impl RegionQueue {
    /// Starts the waiting groups from `position` on whose keys are free. None may overtake the oldest
    /// on one of its keys, so a call with many keys cannot starve.
    fn start_from(&mut self, position: usize) -> Vec<Group> {
        let mut oldest = self.waiting[..position]
            .first()
            .map(|it| Arc::clone(&it.keys));
        let running = &mut self.running;
        let starts = |group: &mut Group| {
            let mut taken = running.iter().chain(&oldest);
            let is_free =
                running.len() < RUNNING_MAX && taken.all(|keys| keys.is_disjoint(&group.keys));
            if is_free {
                running.push(Arc::clone(&group.keys));
            } else if oldest.is_none() {
                oldest = Some(Arc::clone(&group.keys));
            }
            is_free
        };
        self.waiting.extract_if(position.., starts).collect()
    }
}
