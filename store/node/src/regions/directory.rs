//! An index of the regions on this node, for use outside their shards.
//!
//! Shards publish changes. Services look up regions by group or key, and read their lease cells and
//! leaders. An entry may be stale a moment after it is read, so it is only suitable for routing.

mod questions;
mod subsets;
mod waiting;

use std::collections::BTreeMap;
use std::hash::BuildHasherDefault;
use std::ops::Bound;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use crossbeam_skiplist::SkipMap;
use dashmap::DashMap;
use parking_lot::Mutex;
use tinykv_mutants::{Mutant, planted};
use tinykv_process::memory::region_bytes;
use tinykv_raft::{GroupHasher, GroupId, PeerId, SupportEpoch, Term};
use tinykv_replica::{
    Evidence, LeaseCell as Granted, Region, RegionChange, RegionState, ReplicaProgress,
    StateMachine, StoreId, SupportRenewal, Supporters,
};
use tokio::sync::watch;

use super::lease::{Expiry, Lease, LeaseCell, Support};
use super::read_cell::ReadCell;
use super::timeline::Timeline;
use super::traffic::{ActiveRegions, Traffic};
use questions::SharedQuestions;
use subsets::Subsets;

pub use waiting::{ANSWER_TIME_MAX, ReadShell};

/// The published state of one local Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionView {
    /// The local peer.
    pub peer: PeerId,
    /// The region's locally applied state; `None` while the peer waits for its first snapshot.
    pub state: Option<Arc<RegionState>>,
    /// A copy of `state.region`, which readers share.
    pub region: Option<Arc<Region>>,
    /// The leader, if known here.
    pub leader: Option<PeerId>,
    /// The term that this view refers to.
    pub term: Term,
    /// Whether the local peer is the leader.
    pub leads: bool,
}

impl RegionView {
    /// Returns the leader's store, if this peer follows a known leader.
    pub fn followed_store(&self) -> Option<StoreId> {
        let leader = self.leader.filter(|it| *it != self.peer)?;
        Some(self.state.as_ref()?.region.peer(leader)?.store)
    }

    /// Returns the memory that the replica takes, in bytes.
    fn memory_bytes(&self) -> u64 {
        let region = self.region.as_ref();
        region_bytes(region.map_or(0, |it| it.start.len() + it.end.len()))
    }
}

/// The directory's entry for one local Raft group.
#[derive(Debug)]
pub struct RegionEntry {
    group: GroupId,
    lease: LeaseCell,
    reads: ReadCell,
    traffic: Traffic,
    view: ArcSwap<RegionView>,
}

impl RegionEntry {
    /// Returns the group's id.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the cell in which the group's lease is published.
    pub fn lease(&self) -> &LeaseCell {
        &self.lease
    }

    /// Returns the cell in which the replica's progress is published.
    pub fn reads(&self) -> &ReadCell {
        &self.reads
    }

    /// Returns the region's read and write counters on this node.
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Calls `look` with the state machine's part of the region state. The slice is empty until the
    /// first state is published.
    pub fn with_machine_state<T>(&self, look: impl FnOnce(&[u8]) -> T) -> T {
        let view = self.view.load();
        look(view.state.as_ref().map_or(&[], |state| &state.machine))
    }

    /// Returns the group's current view.
    pub fn view(&self) -> Arc<RegionView> {
        self.view.load_full()
    }

    fn has_region(&self, matches: impl FnOnce(&Region) -> bool) -> bool {
        let view = self.view.load();
        view.state.as_ref().is_some_and(|it| matches(&it.region))
    }
}

/// The index of all local Raft groups.
#[derive(Debug, Default)]
pub struct Directory {
    by_group: DashMap<GroupId, Arc<RegionEntry>, BuildHasherDefault<GroupHasher>>,
    /// Entries by start key. The key includes the group id because a region and the one that
    /// replaces it may briefly both be present.
    by_start: SkipMap<(Bytes, GroupId), Arc<RegionEntry>>,
    /// Held by a shard while it changes both maps. Lookups do not take it.
    subsets: Mutex<Subsets>,
    upkeep_test: Option<fn(&[u8]) -> bool>,
    active: Arc<ActiveRegions>,
    changes: watch::Sender<()>,
    timeline: Timeline,
    /// The evidence on which this node serves reads.
    evidence: Evidence,
    questions: SharedQuestions,
    /// The newest epoch of each store that has supported this one, and the expiry of its promises.
    promises: Mutex<BTreeMap<StoreId, (SupportEpoch, Arc<Expiry>)>>,
}

impl Directory {
    /// Creates an empty directory for the groups of a state machine.
    pub fn new<S: StateMachine>() -> Directory {
        Directory {
            upkeep_test: Some(S::needs_upkeep),
            ..Directory::default()
        }
    }

    /// Sets whether reads trust leases, as [`crate::options::NodeOptions::lease_reads`] describes. By
    /// default they do not.
    #[must_use]
    pub fn with_lease_reads(self, is_on: bool) -> Directory {
        let evidence = if is_on {
            Evidence::Lease
        } else {
            Evidence::Terms
        };
        Directory { evidence, ..self }
    }

    /// Returns the groups' recent events.
    pub fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// Looks up a group by its id.
    pub fn group(&self, group: GroupId) -> Option<Arc<RegionEntry>> {
        let found = self.by_group.get(&group)?;
        Some(Arc::clone(found.value()))
    }

    /// Returns the region that contains a routing key.
    pub fn find(&self, key: &[u8]) -> Option<Arc<RegionEntry>> {
        let upto = (Bytes::copy_from_slice(key), GroupId(u64::MAX));
        let mut below = self.by_start.range(..=upto).rev();
        let found = below.find(|it| it.value().has_region(|region| region.contains(key)))?;
        Some(Arc::clone(found.value()))
    }

    /// Like [`Directory::find`], but examines only the region with the nearest start, so it is also
    /// fast for keys of other nodes. It can miss a region while a replaced one still overlaps it.
    pub fn find_nearest(&self, key: &Bytes) -> Option<Arc<RegionEntry>> {
        let upto = (key.clone(), GroupId(u64::MAX));
        let nearest = self.by_start.upper_bound(Bound::Included(&upto))?;
        let entry = nearest.value();
        let contains = entry.has_region(|region| region.contains(key));
        contains.then(|| Arc::clone(entry))
    }

    /// Returns the regions that start after the routing key `first` and up to `last`, and the one before them.
    pub fn between(&self, first: Bytes, last: Option<&[u8]>) -> Vec<Arc<RegionEntry>> {
        let from = (first, GroupId(u64::MAX));
        let before = self.by_start.upper_bound(Bound::Included(&from));
        let later = self
            .by_start
            .range(from..)
            .take_while(|it| last.is_none_or(|last| it.key().0 <= last));
        before
            .into_iter()
            .chain(later)
            .map(|it| Arc::clone(it.value()))
            .collect()
    }

    /// Subscribes to future changes. Updates of leases and of state machine state send no
    /// notification.
    pub fn subscribe_changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns another region whose range overlaps that of `region`, if there is one.
    pub(crate) fn overlapping(&self, region: &Region) -> Option<GroupId> {
        // By id, because an iteration by start key could miss a region whose start changes meanwhile.
        let others = self.by_group.iter().filter(|it| *it.key() != region.id);
        let found = others.filter(|it| it.value().has_region(|other| other.overlaps(region)));
        found.map(|it| *it.key()).min()
    }

    /// Applies a change that a shard has published.
    pub fn apply(&self, change: &RegionChange) {
        match change {
            RegionChange::Region { peer, state } => self.put_region(*peer, state),
            RegionChange::Machine(state) => return self.put_machine(state),
            RegionChange::Leader {
                group,
                peer,
                leader,
                term,
                is_here,
            } => {
                let before = self.group(*group).map(|entry| entry.view());
                let before = before.filter(|view| view.peer == *peer);
                let view = RegionView {
                    peer: *peer,
                    state: before.as_ref().and_then(|it| it.state.clone()),
                    region: before.and_then(|it| it.region.clone()),
                    leader: *leader,
                    term: *term,
                    leads: *is_here,
                };
                self.put_view(*group, view);
            }
            RegionChange::Gone { group, peer } => self.remove(*group, *peer),
        }
        self.changes.send_replace(());
    }

    /// Publishes a replica's progress before its run sends or writes anything.
    pub fn publish_commit(&self, progress: ReplicaProgress) {
        if let Some(entry) = self.group(progress.group) {
            entry.reads.update(|it| it.on_commit(progress));
        }
    }

    /// Publishes a replica's progress once its run's writes and regions are visible.
    pub fn publish_applied(&self, progress: ReplicaProgress) {
        if let Some(entry) = self.group(progress.group)
            && entry.reads.update(|it| it.on_applied(progress))
        {
            entry.reads.wake_readers();
        }
    }

    /// Revokes a group's lease, so that later reads go through its shard.
    pub fn revoke_lease(&self, group: GroupId) {
        if let Some(entry) = self.group(group) {
            entry.lease.publish(None);
        }
    }

    /// Grants or extends a lease for the region as it is published here, unless this node must
    /// not trust it. Returns whether reads were served under the lease since its last extension.
    pub fn grant_lease(&self, lease: &Granted) -> bool {
        let Some(entry) = self.group(lease.group) else {
            return false;
        };
        let view = entry.view.load();
        let Some(state) = &view.state else {
            return false;
        };
        assert_eq!(
            state.region.epoch, lease.epoch,
            "group {}: a lease of another epoch than the published region's",
            lease.group
        );
        // No other peer can be elected without a sole voter, however wrong its clock is.
        let is_trusted = self.evidence == Evidence::Lease
            || state.region.is_sole_voter(view.peer)
            || planted(Mutant::LeaseTrusted);
        if !is_trusted {
            // The region may just have gained its second voter.
            if entry.lease.is_granted() {
                entry.lease.publish(None);
            }
            return false;
        }
        let is_same = |it: &Lease| {
            let supporters = it.support.as_ref().map(|it| &it.supporters);
            (it.term, it.peer, it.region.epoch) == (lease.term, view.peer, lease.epoch)
                && supporters == lease.supporters.as_ref()
        };
        if !entry.lease.renew(lease.valid_until, is_same) {
            entry.lease.publish(Some(Lease {
                term: lease.term,
                peer: view.peer,
                region: Arc::new(state.region.clone()),
                valid_until: Expiry::at(lease.valid_until),
                support: lease.supporters.as_ref().map(|it| self.support(it)),
            }));
        }
        entry.lease.take_is_read()
    }

    /// Extends all leases that rely on one epoch of a store's support.
    pub fn renew_support(&self, renewal: SupportRenewal) {
        let mut promises = self.promises.lock();
        let fresh = || (renewal.epoch, Arc::default());
        let newest = promises.entry(renewal.store).or_insert_with(fresh);
        if newest.0 < renewal.epoch {
            *newest = fresh();
        }
        if newest.0 == renewal.epoch {
            newest.1.set(renewal.valid_until.max(newest.1.get()));
        }
    }

    fn support(&self, supporters: &Arc<Supporters>) -> Support {
        let promises = self.promises.lock();
        let current = supporters.stores.iter().filter_map(|(store, epoch)| {
            let (newest, expiry) = promises.get(store)?;
            (newest == epoch).then(|| Arc::clone(expiry))
        });
        Support {
            supporters: Arc::clone(supporters),
            promises: current.collect(),
        }
    }

    fn put_region(&self, peer: PeerId, state: &Arc<RegionState>) {
        let group = state.region.id;
        let before = self.group(group).map(|entry| entry.view.load_full());
        let before = before.filter(|view| view.peer == peer);
        let region = Some(Arc::new(state.region.clone()));
        let view = match before {
            Some(view) => RegionView {
                state: Some(Arc::clone(state)),
                region,
                ..RegionView::clone(&view)
            },
            None => RegionView {
                peer,
                state: Some(Arc::clone(state)),
                region,
                leader: None,
                term: Term(0),
                leads: false,
            },
        };
        self.put_view(group, view);
    }

    fn put_machine(&self, state: &Arc<RegionState>) {
        let Some(entry) = self.group(state.region.id) else {
            return;
        };
        let mut view = RegionView::clone(&entry.view.load());
        let needed_upkeep = self.needs_upkeep(&view);
        if let Some(published) = &mut view.state {
            *published = Arc::clone(state);
            if self.needs_upkeep(&view) == needed_upkeep {
                entry.view.store(Arc::new(view));
            } else {
                self.put_view(entry.group, view);
            }
        }
    }

    fn put_view(&self, group: GroupId, view: RegionView) {
        let mut subsets = self.subsets.lock();
        let start = |view: &RegionView| view.state.as_ref().map(|s| s.region.start.clone());
        self.classify(&mut subsets, group, Some(&view));
        let (new_start, region, leader) = (start(&view), view.region.clone(), view.leader);
        subsets.memory_bytes += view.memory_bytes();
        let (entry, old_start) = match self.group(group) {
            Some(entry) => {
                let old = entry.view.swap(Arc::new(view));
                subsets.memory_bytes -= old.memory_bytes();
                (entry, start(&old))
            }
            None => {
                let entry = Arc::new(RegionEntry {
                    group,
                    lease: LeaseCell::new(),
                    reads: ReadCell::new(self.evidence),
                    traffic: Traffic::new(group, &self.active),
                    view: ArcSwap::from_pointee(view),
                });
                self.by_group.insert(group, Arc::clone(&entry));
                (entry, None)
            }
        };
        if entry.reads.update(|it| it.on_view(region.as_ref(), leader)) {
            entry.reads.wake_readers();
        }
        // Inserting a key again would first remove it, and a reader could miss the region.
        if new_start != old_start {
            if let Some(start) = new_start {
                self.by_start.insert((start, group), entry);
            }
            if let Some(start) = old_start {
                self.by_start.remove(&(start, group));
            }
        }
    }

    fn remove(&self, group: GroupId, peer: PeerId) {
        let mut subsets = self.subsets.lock();
        let Some(entry) = self.group(group) else {
            return;
        };
        let view = entry.view.load();
        if view.peer != peer {
            return;
        }
        entry.lease.publish(None);
        // Readers may still hold the entry while its data is dropped.
        entry.reads.update(|it| {
            it.on_commit(ReplicaProgress {
                version: None,
                leads: false,
                ..it.progress()
            })
        });
        entry.reads.wake_readers();
        self.by_group.remove(&group);
        self.classify(&mut subsets, group, None);
        subsets.memory_bytes -= view.memory_bytes();
        if let Some(state) = &view.state {
            self.by_start.remove(&(state.region.start.clone(), group));
        }
    }
}

#[cfg(test)]
mod tests;
