//! Groups the calls that wait for the same locks.
//!
//! Transactions with disjoint keys run side by side. This is only an optimisation: the locks themselves
//! keep transactions apart. Once a region runs as many as it may, unrelated calls share them too, so a
//! backlog makes each call cheaper. Batches of pipelines and calls with watched keys share them much earlier.
//!
//! Only a few groups that may be long run at a time. The others would wait for a slot, or make first attempts
//! that cost as much as finishing a call. While they wait here, they can be refused in time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_types::call::Call;

use crate::raw::locks::KEYS_MAX;
use crate::serve::admission::{BacklogRule, Overload, Wait};
use crate::serve::blocked::RESPONSE_MARGIN;
use crate::units::budget::BudgetClass;
use crate::units::queue::{CALLS_MAX, HomeRegion, Job, WAITING_MAX};

/// Maximum number of transactions that one region coordinates at a time. Further calls wait.
const RUNNING_MAX: usize = 32;

/// Number of transactions that a store's busy regions divide among themselves, and the least that each gets.
const STORE_RUNNING_MAX: usize = 128;
const RUNNING_MIN: usize = 4;

/// Maximum number of a region's transactions that begin with a [batch](Group::is_batch). Each writes to most of
/// the regions that the next would, so sharing saves their entries.
const BATCHES_MAX: usize = 4;

/// Maximum number of unrelated calls in a transaction. Each may make it wait for another transaction.
const UNRELATED_CALLS_MAX: usize = 16;

/// Number of waiting calls that are considered for a running transaction.
const CANDIDATES_MAX: usize = 2 * CALLS_MAX;

/// The running and waiting transactions of each region.
pub(crate) struct Schedule {
    regions: Mutex<BTreeMap<HomeRegion, RegionQueue>>,
    /// Maximum number of a region's running groups that may be long.
    long_max: usize,
    backlog: BacklogRule,
}

/// The expected cost of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cost {
    Quick,
    /// The call is tried as a quick one, but a similar call was recently long.
    MaybeLong,
    Long,
}

/// The history of a call, which decides its place in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    New,
    /// The call's group had no time left for it. Its wait counts from its first arrival.
    Postponed(Wait),
    /// The call was too long for its group. It goes first, because finding that out took a transaction.
    Promoted,
}

/// The calls of one transaction.
pub(super) struct Group {
    home: HomeRegion,
    pub(super) jobs: Vec<Job>,
    /// The keys that the calls are known to need.
    pub(super) keys: Arc<BTreeSet<Bytes>>,
    /// The cost of the call that began the group. A long call is alone in its group.
    cost: Cost,
    /// See [`Arrival::Promoted`].
    pub(super) is_promoted: bool,
    /// Whether the group began with a pipeline across regions, or with watched keys. Those have come here because
    /// the region's log was busy, and a transaction for each would keep it so.
    is_batch: bool,
    /// Whether the call may need a silent region, and so shares no transaction.
    is_apart: bool,
}

#[derive(Default)]
struct RegionQueue {
    /// The keys of the running groups.
    running: Vec<Arc<BTreeSet<Bytes>>>,
    /// The number of running groups that may be long.
    running_long: usize,
    /// The number of running groups that are [batches](Group::is_batch).
    running_batches: usize,
    /// Groups of one call each, in the order of their arrival. Promoted ones come first.
    waiting: Vec<Group>,
    /// The number of groups that have finished, and of those among them that may have been long.
    finished: usize,
    finished_long: usize,
    /// The value of `finished` up to which unrelated calls stay apart, because a group has failed. Calls
    /// for an unavailable region would otherwise fail all others.
    apart_until: usize,
}

impl Group {
    pub(super) fn budget_class(&self) -> BudgetClass {
        match self.cost {
            Cost::Quick | Cost::MaybeLong => BudgetClass::Quick,
            Cost::Long => BudgetClass::Long,
        }
    }
}

impl Schedule {
    /// Creates the schedule of a store that has this many slots for long calls.
    pub(crate) fn new(long_slots: usize, backlog: BacklogRule) -> Schedule {
        Schedule {
            regions: Mutex::default(),
            long_max: 2 * long_slots,
            backlog,
        }
    }

    /// Adds a call, and returns its wait and the groups to start.
    pub(super) fn push(
        &self,
        mut job: Job,
        keys: BTreeSet<Bytes>,
        cost: Cost,
        arrival: Arrival,
    ) -> Result<(Wait, Vec<Group>), Overload> {
        let mut lanes = self.regions.lock();
        let running_max = running_max(lanes.len());
        let lane = lanes.entry(job.home()).or_default();
        let mut position = lane.waiting.len();
        if position >= WAITING_MAX {
            return Err(Overload::NoTurn);
        }
        match arrival {
            Arrival::New => {}
            Arrival::Postponed(first) => job.wait = first,
            Arrival::Promoted => {
                job.wait.start_by = job.to.deadline.saturating_sub(RESPONSE_MARGIN);
                position = lane.waiting.partition_point(|it| it.is_promoted);
            }
        }
        let waiting = if cost == Cost::Quick {
            0
        } else {
            self.waiting_long(lane)
        };
        job.wait.observe(lane.finished_for(cost), waiting);
        let wait = job.wait;
        let is_apart = job.call.units_max == Some(1);
        let has_watch = job.call.units.iter().any(|it| !it.watched.is_empty());
        let group = Group {
            is_batch: (job.call.spans_regions || has_watch) && cost == Cost::Quick && !is_apart,
            is_apart,
            home: job.home(),
            jobs: vec![job],
            keys: Arc::new(keys),
            cost,
            is_promoted: arrival == Arrival::Promoted,
        };
        lane.waiting.insert(position, group);
        Ok((wait, lane.start_from(position, running_max, self.long_max)))
    }

    /// Removes a call that is still waiting, and returns its refusal, if it is late behind a backlog or its
    /// request is about to end. A timely refusal is definite, whereas a timeout leaves a write in doubt.
    pub(super) fn withdraw(
        &self,
        home: HomeRegion,
        call: &Arc<Call>,
        now: Duration,
    ) -> Option<Overload> {
        let mut lanes = self.regions.lock();
        let lane = lanes.get_mut(&home)?;
        let is_call = |it: &Group| Arc::ptr_eq(&it.jobs[0].call, call);
        let position = lane.waiting.iter().position(is_call)?;
        let Group { cost, jobs, .. } = &lane.waiting[position];
        let mut wait = jobs[0].wait;
        wait.observe(lane.finished_for(*cost), self.waiting_long(lane));
        let refusal = if wait.is_overload(now) {
            Overload::Backlog
        } else if jobs[0].to.deadline <= now + RESPONSE_MARGIN {
            Overload::NoTurn
        } else {
            return None;
        };
        lane.waiting.remove(position);
        Some(refusal)
    }

    /// Counts the waiting calls that are long, or may be long and wait for `long_max`, up to a backlog.
    fn waiting_long(&self, lane: &RegionQueue) -> usize {
        let is_full = lane.running_long >= self.long_max;
        let counts = |it: &&Group| it.cost == Cost::Long || (it.cost == Cost::MaybeLong && is_full);
        lane.waiting
            .iter()
            .filter(counts)
            .take(self.backlog.0)
            .count()
    }

    /// Adds the calls that wait only for this running group, or only for room, to it. Late calls go last,
    /// because the group may have time for only one, whose request should outlast the attempt.
    pub(super) fn absorb_waiting(&self, group: &mut Group, now: Duration) {
        let mut lanes = self.regions.lock();
        let running_max = running_max(lanes.len());
        let lane = lanes.entry(group.home).or_default();
        // Their keys would be locked in vain, and they could not be refused meanwhile.
        if group.cost == Cost::MaybeLong && self.backlog.is_backlog(self.waiting_long(lane)) {
            return;
        }
        let RegionQueue {
            running,
            waiting,
            finished,
            apart_until,
            running_batches,
            ..
        } = lane;
        let takes_unrelated = running.len() >= running_max && finished >= apart_until;
        let takes_batches = group.is_batch && *running_batches >= BATCHES_MAX;
        running.retain(|keys| !Arc::ptr_eq(keys, &group.keys));
        let mut oldest = None::<Arc<BTreeSet<Bytes>>>;
        let absorb = |other: &mut Group| {
            let may_share = ((takes_batches && other.is_batch)
                || (takes_unrelated && group.jobs.len() < UNRELATED_CALLS_MAX))
                && oldest.iter().all(|keys| keys.is_disjoint(&other.keys));
            let joins = ![group.cost, other.cost].contains(&Cost::Long)
                && !(group.is_apart || other.is_apart)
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
        group.jobs.sort_by_key(|job| job.wait.start_by < now);
    }

    /// Removes a group that has released its locks, and returns the groups to start.
    pub(super) fn finish(&self, group: &Group, has_failed: bool) -> Vec<Group> {
        let mut lanes = self.regions.lock();
        let running_max = running_max(lanes.len());
        let lane = lanes.entry(group.home).or_default();
        lane.running.retain(|keys| !Arc::ptr_eq(keys, &group.keys));
        lane.finished += 1;
        lane.running_batches -= usize::from(group.is_batch);
        if group.cost != Cost::Quick {
            lane.running_long -= 1;
            lane.finished_long += 1;
        }
        if has_failed {
            lane.apart_until = lane.finished + RUNNING_MAX;
        }
        let started = lane.start_from(0, running_max, self.long_max);
        if lane.running.is_empty() {
            lanes.remove(&group.home);
        }
        started
    }
}

impl RegionQueue {
    /// Returns the number of finished groups that count as a backlog for a call. Quick groups delay a long
    /// call too little for that.
    fn finished_for(&self, cost: Cost) -> usize {
        match cost {
            Cost::Quick => self.finished,
            Cost::MaybeLong | Cost::Long => self.finished_long,
        }
    }

    /// Starts the waiting groups from `position` on whose keys are free. None may overtake the oldest
    /// on one of its keys, so a call with many keys cannot starve.
    fn start_from(&mut self, position: usize, running_max: usize, long_max: usize) -> Vec<Group> {
        let mut oldest = self.waiting[..position]
            .first()
            .map(|it| Arc::clone(&it.keys));
        let (running, running_long) = (&mut self.running, &mut self.running_long);
        let running_batches = &mut self.running_batches;
        let starts = |group: &mut Group| {
            let mut taken = running.iter().chain(&oldest);
            let is_free = running.len() < running_max
                && (group.cost == Cost::Quick || *running_long < long_max)
                && (!group.is_batch || *running_batches < BATCHES_MAX)
                && taken.all(|keys| keys.is_disjoint(&group.keys));
            if is_free {
                *running_long += usize::from(group.cost != Cost::Quick);
                *running_batches += usize::from(group.is_batch);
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
mod tests;
