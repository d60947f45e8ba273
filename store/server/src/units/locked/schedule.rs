//! Groups the calls that wait for the same locks.
//!
//! Transactions with disjoint keys run side by side. This is only an optimisation: the locks themselves
//! keep transactions apart. Once a region runs as many as it may, unrelated calls share them too, so a
//! backlog makes each call cheaper.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_types::call::Call;

use crate::raw::locks::KEYS_MAX;
use crate::serve::blocked::RESPONSE_MARGIN;
use crate::serve::routing::RegionError;
use crate::units::budget::BudgetClass;
use crate::units::queue::{CALLS_MAX, HomeRegion, Job, NO_TURN, WAITING_MAX};

/// Maximum number of transactions that one region coordinates at a time. Further calls wait.
const RUNNING_MAX: usize = 32;

/// Number of transactions that a store's busy regions divide among themselves, and the least that each gets.
const STORE_RUNNING_MAX: usize = 128;
const RUNNING_MIN: usize = 4;

/// Maximum number of unrelated calls in a transaction. Each may add a Raft round in another region.
const UNRELATED_CALLS_MAX: usize = 16;

/// Number of waiting calls that are considered for a running transaction.
const CANDIDATES_MAX: usize = 2 * CALLS_MAX;

/// The running and waiting transactions of each region.
#[derive(Default)]
pub(crate) struct Schedule(Mutex<BTreeMap<HomeRegion, RegionQueue>>);

/// The history of a call, which decides its place in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    New,
    /// The call's group had no time left for it. Its wait counts from its first arrival.
    Postponed(Ticket),
    /// The call was too long for its group. It goes first, because finding that out took a transaction.
    Promoted,
}

/// The start of a call's wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    /// See [`Job::start_by`].
    pub(super) start_by: Duration,
    finished_before: usize,
}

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
    is_promoted: bool,
}

#[derive(Default)]
struct RegionQueue {
    /// The keys of the running groups.
    running: Vec<Arc<BTreeSet<Bytes>>>,
    /// Groups of one call each, in the order of their arrival. Promoted ones come first.
    waiting: Vec<Group>,
    /// The number of groups that have finished.
    finished: usize,
    /// The value of `finished` up to which unrelated calls stay apart, because a group has failed. Calls
    /// for an unavailable region would otherwise fail all others.
    apart_until: usize,
}

impl Schedule {
    /// Adds a call, and returns its ticket and the groups to start.
    pub(super) fn push(
        &self,
        mut job: Job,
        keys: BTreeSet<Bytes>,
        pace: BudgetClass,
        arrival: Arrival,
    ) -> Result<(Ticket, Vec<Group>), RegionError> {
        let mut lanes = self.0.lock();
        let running_max = running_max(lanes.len());
        let lane = lanes.entry(job.home()).or_default();
        let mut position = lane.waiting.len();
        if position >= WAITING_MAX {
            return Err(NO_TURN);
        }
        let mut finished_before = lane.finished;
        match arrival {
            Arrival::New => {}
            Arrival::Postponed(ticket) => {
                job.start_by = ticket.start_by;
                // A queue that was empty meanwhile counts from 0 again.
                finished_before = finished_before.min(ticket.finished_before);
            }
            Arrival::Promoted => {
                job.start_by = job.to.deadline.saturating_sub(RESPONSE_MARGIN);
                position = lane.waiting.partition_point(|it| it.is_promoted);
            }
        }
        let ticket = Ticket {
            start_by: job.start_by,
            finished_before,
        };
        let group = Group {
            home: job.home(),
            jobs: vec![job],
            keys: Arc::new(keys),
            budget_class: pace,
            finished_before,
            is_promoted: arrival == Arrival::Promoted,
        };
        lane.waiting.insert(position, group);
        Ok((ticket, lane.start_from(position, running_max)))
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

    /// Adds the calls that wait only for this running group, or only for room, to it.
    pub(super) fn absorb_waiting(&self, group: &mut Group) {
        let mut lanes = self.0.lock();
        let running_max = running_max(lanes.len());
        let RegionQueue {
            running,
            waiting,
            finished,
            apart_until,
        } = lanes.entry(group.home).or_default();
        let takes_unrelated = running.len() >= running_max && finished >= apart_until;
        running.retain(|keys| !Arc::ptr_eq(keys, &group.keys));
        let mut oldest = None::<Arc<BTreeSet<Bytes>>>;
        let absorb = |other: &mut Group| {
            let may_share = takes_unrelated
                && group.jobs.len() < UNRELATED_CALLS_MAX
                && oldest.iter().all(|keys| keys.is_disjoint(&other.keys));
            let joins = ![group.budget_class, other.budget_class].contains(&BudgetClass::Long)
                && group.jobs.len() < CALLS_MAX
                && group.keys.len() < KEYS_MAX
                && (may_share || !group.keys.is_disjoint(&other.keys))
                && running.iter().all(|keys| keys.is_disjoint(&other.keys));
            if joins {
                Arc::make_mut(&mut group.keys).extend(other.keys.iter().cloned());
                group.jobs.append(&mut other.jobs);
            } else if oldest.is_none() {
                oldest = Some(Arc::clone(&other.keys));
            }
            joins
        };
        let candidates = waiting.len().min(CANDIDATES_MAX);
        waiting.extract_if(..candidates, absorb).for_each(drop);
        running.push(Arc::clone(&group.keys));
    }

    /// Removes a group that has released its locks, and returns the groups to start.
    pub(super) fn finish(&self, group: &Group, has_failed: bool) -> Vec<Group> {
        let mut lanes = self.0.lock();
        let running_max = running_max(lanes.len());
        let lane = lanes.entry(group.home).or_default();
        lane.running.retain(|keys| !Arc::ptr_eq(keys, &group.keys));
        lane.finished += 1;
        if has_failed {
            lane.apart_until = lane.finished + RUNNING_MAX;
        }
        let started = lane.start_from(0, running_max);
        if lane.running.is_empty() {
            lanes.remove(&group.home);
        }
        started
    }
}

impl RegionQueue {
    /// Starts the waiting groups from `position` on whose keys are free. None may overtake the oldest
    /// on one of its keys, so a call with many keys cannot starve.
    fn start_from(&mut self, position: usize, running_max: usize) -> Vec<Group> {
        let mut oldest = self.waiting[..position]
            .first()
            .map(|it| Arc::clone(&it.keys));
        let running = &mut self.running;
        let starts = |group: &mut Group| {
            let mut taken = running.iter().chain(&oldest);
            let is_free =
                running.len() < running_max && taken.all(|keys| keys.is_disjoint(&group.keys));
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

/// Returns the number of transactions that each region may run while `regions` are busy.
fn running_max(regions: usize) -> usize {
    (STORE_RUNNING_MAX / regions.max(1)).clamp(RUNNING_MIN, RUNNING_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::call::Destination;

    /// Adds a call with one key.
    fn arrive(
        schedule: &Schedule,
        call: &Arc<Call>,
        key: usize,
        arrival: Arrival,
    ) -> (Ticket, Vec<Group>) {
        let to = Destination::new(None, "", Duration::from_secs(2)).expect("a destination");
        let (job, _) = Job::new(to, call, Duration::ZERO);
        let keys = BTreeSet::from([key.to_string().into()]);
        schedule
            .push(job, keys, BudgetClass::Quick, arrival)
            .expect("room")
    }

    /// Adds new calls with one key each, and returns the groups that start.
    fn push(schedule: &Schedule, keys: impl Iterator<Item = usize>) -> Vec<Group> {
        keys.flat_map(|key| arrive(schedule, &Arc::default(), key, Arrival::New).1)
            .collect()
    }

    #[test]
    fn promoted_calls_start_in_order_before_the_backlog() {
        let schedule = Schedule::default();
        let mut running = push(&schedule, [7; 10].into_iter()).remove(0);
        let promoted = [Arc::default(), Arc::default()];
        for call in &promoted {
            arrive(&schedule, call, 7, Arrival::Promoted);
        }
        for call in &promoted {
            running = schedule.finish(&running, false).remove(0);
            assert!(Arc::ptr_eq(&running.jobs[0].call, call));
        }
    }

    #[test]
    fn the_backlog_of_a_postponed_call_counts_from_its_first_arrival() {
        let (schedule, call) = (Schedule::default(), Arc::default());
        let (ticket, mut running) = arrive(&schedule, &call, 7, Arrival::New);
        push(&schedule, [7; 10].into_iter());
        for _ in 0..3 {
            running = schedule.finish(&running[0], false);
        }
        arrive(&schedule, &call, 7, Arrival::Postponed(ticket));
        assert!(!schedule.withdraw(running[0].home, &call, 4));
        assert!(schedule.withdraw(running[0].home, &call, 3));
    }

    #[test]
    fn a_backlog_of_unrelated_calls_shares_transactions_until_one_fails() {
        let schedule = Schedule::default();
        let mut running = push(&schedule, 0..200);
        assert_eq!(running.len(), RUNNING_MAX);
        schedule.absorb_waiting(&mut running[0]);
        assert_eq!(running[0].jobs.len(), UNRELATED_CALLS_MAX);
        assert_eq!(running[0].keys.len(), UNRELATED_CALLS_MAX);

        let mut next = schedule.finish(&running[0], true).remove(0);
        schedule.absorb_waiting(&mut next);
        assert_eq!(next.jobs.len(), 1);
    }
}
