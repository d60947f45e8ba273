//! An index of the regions on this node, for use outside their shards.
//!
//! Shards publish changes. Services look up regions by group or key, and read their lease cells and
//! leaders. An entry may be stale a moment after it is read, so it is only suitable for routing.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::RwLock;
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{LeaseCell as Granted, Region, RegionChange, RegionState};
use tokio::sync::watch;

use super::lease::{Lease, LeaseCell};
use super::timeline::Timeline;
use super::traffic::Traffic;

/// The published state of one local Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionView {
    /// The local peer.
    pub peer: PeerId,
    /// The region's locally applied state; `None` while the peer waits for its first snapshot.
    pub state: Option<Arc<RegionState>>,
    /// The leader, if known here.
    pub leader: Option<PeerId>,
    /// The term that this view refers to.
    pub term: Term,
    /// Whether the local peer is the leader.
    pub leads: bool,
}

/// The directory's entry for one local Raft group.
#[derive(Debug)]
pub struct RegionEntry {
    group: GroupId,
    lease: LeaseCell,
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

    /// Returns the region's read and write counters on this node.
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Calls `look` with the state machine's part of the region state. The slice is empty until the
    /// first state is published.
    pub fn machine<T>(&self, look: impl FnOnce(&[u8]) -> T) -> T {
        let view = self.view.load();
        look(view.state.as_ref().map_or(&[], |state| &state.machine))
    }

    /// Returns the group's current view.
    pub fn view(&self) -> Arc<RegionView> {
        self.view.load_full()
    }
}

/// The index of all local Raft groups.
#[derive(Debug, Default)]
pub struct Directory {
    tables: RwLock<Tables>,
    changes: watch::Sender<()>,
    timeline: Timeline,
}

#[derive(Debug, Default)]
struct Tables {
    by_group: BTreeMap<GroupId, Arc<RegionEntry>>,
    /// Entries by start key. The key includes the group id because a region and the one that
    /// replaces it may briefly both be present.
    by_start: BTreeMap<(Bytes, GroupId), Arc<RegionEntry>>,
}

impl Directory {
    /// Returns the groups' recent events.
    pub fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// Looks up a group by its id.
    pub fn group(&self, group: GroupId) -> Option<Arc<RegionEntry>> {
        self.tables.read().by_group.get(&group).cloned()
    }

    /// Returns the region that contains a routing key.
    pub fn find(&self, key: &[u8]) -> Option<Arc<RegionEntry>> {
        let tables = self.tables.read();
        let upto = (Bytes::copy_from_slice(key), GroupId(u64::MAX));
        let below = tables.by_start.range(..=upto).rev();
        below
            .map(|(_, entry)| entry)
            .find(|entry| {
                let view = entry.view.load();
                view.state
                    .as_ref()
                    .is_some_and(|state| state.region.contains(key))
            })
            .cloned()
    }

    /// Returns all groups, ordered by id.
    pub fn all(&self) -> Vec<Arc<RegionEntry>> {
        self.tables.read().by_group.values().cloned().collect()
    }

    /// Returns the number of groups that this node leads.
    pub fn leaders(&self) -> usize {
        let tables = self.tables.read();
        let leads = |entry: &&Arc<RegionEntry>| entry.view.load().leads;
        tables.by_group.values().filter(leads).count()
    }

    /// Subscribes to future changes. Updates of leases and of state machine state send no
    /// notification.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns another region whose range overlaps that of `region`, if there is one.
    pub(crate) fn overlapping(&self, region: &Region) -> Option<GroupId> {
        let tables = self.tables.read();
        let others = tables.by_start.values().filter(|entry| {
            let view = entry.view.load();
            let overlaps = |state: &Arc<RegionState>| state.region.overlaps(region);
            entry.group != region.id && view.state.as_ref().is_some_and(overlaps)
        });
        others.map(|entry| entry.group).next()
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
                let view = RegionView {
                    peer: *peer,
                    state: self.group(*group).and_then(|entry| {
                        let view = entry.view.load();
                        view.state.clone().filter(|_| view.peer == *peer)
                    }),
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

    /// Revokes a group's lease, so that later reads go through its shard.
    pub fn void_lease(&self, group: GroupId) {
        if let Some(entry) = self.group(group) {
            entry.lease.publish(None);
        }
    }

    /// Grants or extends a lease for the region as it is published here. Returns whether reads were
    /// served under the lease since its last extension.
    pub fn grant_lease(&self, lease: &Granted) -> bool {
        let Some(entry) = self.group(lease.group) else {
            return false;
        };
        let view = entry.view();
        let Some(state) = &view.state else {
            return false;
        };
        assert_eq!(
            state.region.epoch, lease.epoch,
            "group {}: a lease of another epoch than the published region's",
            lease.group
        );
        let region = match entry.lease.load() {
            Some(before) if *before.region == state.region => Arc::clone(&before.region),
            _ => Arc::new(state.region.clone()),
        };
        entry.lease.publish(Some(Lease {
            term: lease.term,
            peer: view.peer,
            region,
            valid_until: lease.valid_until,
        }));
        entry.lease.take_is_read()
    }

    fn put_region(&self, peer: PeerId, state: &Arc<RegionState>) {
        let group = state.region.id;
        let before = self.group(group).map(|entry| entry.view.load_full());
        let before = before.filter(|view| view.peer == peer);
        let view = match before {
            Some(view) => RegionView {
                state: Some(Arc::clone(state)),
                ..RegionView::clone(&view)
            },
            None => RegionView {
                peer,
                state: Some(Arc::clone(state)),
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
        if let Some(published) = &mut view.state {
            *published = Arc::clone(state);
            entry.view.store(Arc::new(view));
        }
    }

    fn put_view(&self, group: GroupId, view: RegionView) {
        let mut tables = self.tables.write();
        let start = |view: &RegionView| view.state.as_ref().map(|s| s.region.start.clone());
        let new_start = start(&view);
        let entry = match tables.by_group.get(&group) {
            Some(entry) => {
                let entry = Arc::clone(entry);
                let old = entry.view.swap(Arc::new(view));
                if let Some(old_start) = start(&old)
                    && new_start.as_ref() != Some(&old_start)
                {
                    tables.by_start.remove(&(old_start, group));
                }
                entry
            }
            None => {
                let entry = Arc::new(RegionEntry {
                    group,
                    lease: LeaseCell::new(),
                    traffic: Traffic::default(),
                    view: ArcSwap::from_pointee(view),
                });
                tables.by_group.insert(group, Arc::clone(&entry));
                entry
            }
        };
        if let Some(start) = new_start {
            tables.by_start.insert((start, group), entry);
        }
    }

    fn remove(&self, group: GroupId, peer: PeerId) {
        let mut tables = self.tables.write();
        let Some(entry) = tables.by_group.get(&group).cloned() else {
            return;
        };
        let view = entry.view.load();
        if view.peer != peer {
            return;
        }
        entry.lease.publish(None);
        tables.by_group.remove(&group);
        if let Some(state) = &view.state {
            tables.by_start.remove(&(state.region.start.clone(), group));
        }
    }
}

#[cfg(test)]
mod tests;
