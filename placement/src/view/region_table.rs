//! The regions of the view, indexed by store, key and work, so that no heartbeat or plan visits them all.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::OnceLock;

use bytes::Bytes;
use tinykv_raft::GroupId;
use tinykv_replica::{Peer, PeerDigest, RegionEpoch, StoreId};

use super::{Counts, RegionView, replica_memory_bytes};

/// All regions. It is read as a map by id, and changed only by methods that maintain its indexes.
#[derive(Clone, Debug, Default)]
pub struct RegionTable {
    by_id: BTreeMap<GroupId, RegionView>,
    /// Built at the first use.
    indexes: OnceLock<Indexes>,
}

#[derive(Clone, Debug, Default)]
struct Indexes {
    by_start: BTreeSet<(Bytes, GroupId)>,
    by_store: BTreeMap<StoreId, BTreeSet<GroupId>>,
    leader_counts: BTreeMap<StoreId, u32>,
    store_bytes: BTreeMap<StoreId, u64>,
    store_memory_bytes: BTreeMap<StoreId, u64>,
    digests: BTreeMap<StoreId, PeerDigest>,
    /// The regions with work, by its binary logarithm, which seldom changes.
    by_work: BTreeSet<(u32, GroupId)>,
    /// The work of each store's peers, and of all leaders, in KiB per second.
    store_work_kib: BTreeMap<StoreId, u64>,
    leader_work_kib: u64,
}

/// The indexed fields of a region.
struct Entry {
    start: Bytes,
    peers: Vec<Peer>,
    epoch: RegionEpoch,
    leader: Option<StoreId>,
    bytes: u64,
    memory_bytes: u64,
    /// The work of the leader and of each follower.
    work_kib: [u32; 2],
}

impl RegionTable {
    /// Adds or replaces a region.
    pub fn insert(&mut self, id: GroupId, region: RegionView) {
        self.remove(&id);
        if let Some(indexes) = self.indexes.get_mut() {
            indexes.add(id, Entry::of(&region));
        }
        self.by_id.insert(id, region);
    }

    /// Removes and returns a region.
    pub fn remove(&mut self, id: &GroupId) -> Option<RegionView> {
        let region = self.by_id.remove(id)?;
        if let Some(indexes) = self.indexes.get_mut() {
            indexes.remove(*id, Entry::of(&region));
        }
        Some(region)
    }

    /// Changes a region. Returns `None` if it is unknown.
    pub fn update<T>(
        &mut self,
        id: GroupId,
        change: impl FnOnce(&mut RegionView) -> T,
    ) -> Option<T> {
        let region = self.by_id.get_mut(&id)?;
        let before = Entry::of(region);
        let result = change(region);
        let after = Entry::of(region);
        if let Some(indexes) = self.indexes.get_mut() {
            indexes.replace(id, before, after);
        }
        Some(result)
    }

    /// Returns the regions with a peer on the store, by id.
    pub fn on_store(&self, store: StoreId) -> impl Iterator<Item = &RegionView> {
        self.on_store_from(store, GroupId(0))
    }

    /// Like [`RegionTable::on_store`], but starts at `first` and wraps around.
    pub fn on_store_from(
        &self,
        store: StoreId,
        first: GroupId,
    ) -> impl Iterator<Item = &RegionView> {
        let ids = self.indexes().by_store.get(&store).into_iter();
        ids.flat_map(move |ids| ids.range(first..).chain(ids.range(..first)))
            .map(|id| &self.by_id[id])
    }

    /// Returns the region that contains a routing key.
    pub fn containing(&self, key: &Bytes) -> Option<&RegionView> {
        let last = self.last_before((key.clone(), GroupId(u64::MAX)));
        last.filter(|it| it.region.contains(key))
    }

    /// Returns the regions before and after this one in key order. There may be gaps between them.
    pub fn neighbours(&self, region: &RegionView) -> impl Iterator<Item = &RegionView> {
        let position = (region.region.start.clone(), region.region.id);
        let next = self.indexes().by_start.range(&position..).nth(1);
        self.last_before(position)
            .into_iter()
            .chain(next.map(|(_, id)| &self.by_id[id]))
    }

    /// Returns the regions with work. No region has twice the work of an earlier one.
    pub fn busiest(&self) -> impl Iterator<Item = &RegionView> {
        self.indexes()
            .by_work
            .iter()
            .rev()
            .map(|(_, id)| &self.by_id[id])
    }

    /// Returns the last reported work of a store's peers, in KiB per second.
    pub fn store_work_kib(&self, store: StoreId) -> u64 {
        self.indexes()
            .store_work_kib
            .get(&store)
            .copied()
            .unwrap_or(0)
    }

    /// Returns the total size of the regions with a peer on the store.
    pub fn store_bytes(&self, store: StoreId) -> u64 {
        self.indexes().store_bytes.get(&store).copied().unwrap_or(0)
    }

    /// Returns the memory that the store's peers take, in bytes.
    pub(super) fn store_memory_bytes(&self, store: StoreId) -> u64 {
        let by_store = &self.indexes().store_memory_bytes;
        by_store.get(&store).copied().unwrap_or(0)
    }

    /// Returns the last reported work of all leaders, in KiB per second.
    pub fn leader_work_kib(&self) -> u64 {
        self.indexes().leader_work_kib
    }

    /// Returns all regions in key order.
    pub fn in_key_order(&self) -> impl Iterator<Item = &RegionView> {
        self.indexes()
            .by_start
            .iter()
            .map(|(_, id)| &self.by_id[id])
    }

    /// Returns the digest of every store that has a peer.
    pub fn digests(&self) -> impl Iterator<Item = (StoreId, PeerDigest)> {
        let indexes = self.indexes();
        indexes
            .digests
            .iter()
            .filter(|(store, _)| !indexes.by_store[store].is_empty())
            .map(|(store, it)| (*store, *it))
    }

    /// Returns the counts of every store that has a peer or a leader.
    pub(super) fn counts(&self) -> impl Iterator<Item = (StoreId, Counts)> {
        let indexes = self.indexes();
        let all = indexes.by_store.iter().map(|(store, ids)| {
            let leaders = indexes.leader_counts.get(store).copied().unwrap_or(0);
            (
                *store,
                Counts {
                    regions: u32::try_from(ids.len()).unwrap_or(u32::MAX),
                    leaders,
                },
            )
        });
        all.filter(|(_, counts)| *counts != Counts::default())
    }

    fn last_before(&self, position: (Bytes, GroupId)) -> Option<&RegionView> {
        let (_, id) = self.indexes().by_start.range(..position).next_back()?;
        Some(&self.by_id[id])
    }

    fn indexes(&self) -> &Indexes {
        self.indexes.get_or_init(|| {
            let mut indexes = Indexes::default();
            for (id, region) in &self.by_id {
                indexes.add(*id, Entry::of(region));
            }
            indexes
        })
    }
}

impl FromIterator<RegionView> for RegionTable {
    fn from_iter<I: IntoIterator<Item = RegionView>>(regions: I) -> RegionTable {
        let table = RegionTable {
            by_id: regions.into_iter().map(|it| (it.region.id, it)).collect(),
            indexes: OnceLock::new(),
        };
        // The first plan would otherwise build them, and block heartbeats meanwhile.
        table.indexes();
        table
    }
}

impl Deref for RegionTable {
    type Target = BTreeMap<GroupId, RegionView>;

    fn deref(&self) -> &Self::Target {
        &self.by_id
    }
}

/// Tests change regions freely, at the cost of new indexes.
#[cfg(test)]
impl std::ops::DerefMut for RegionTable {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.indexes.take();
        &mut self.by_id
    }
}

impl Indexes {
    fn replace(&mut self, id: GroupId, old: Entry, new: Entry) {
        if (&old.start, &old.peers, old.epoch, old.leader)
            != (&new.start, &new.peers, new.epoch, new.leader)
            || old.memory_bytes != new.memory_bytes
        {
            self.remove(id, old);
            self.add(id, new);
            return;
        }
        if old.work_kib != new.work_kib {
            self.change_work(id, &old, new.work_kib);
        }
        if old.bytes != new.bytes {
            self.change_bytes(&old.peers, old.bytes, new.bytes);
        }
    }

    fn change_bytes(&mut self, peers: &[Peer], old: u64, new: u64) {
        for Peer { store, .. } in peers {
            let sum = self.store_bytes.entry(*store).or_default();
            *sum = sum.wrapping_add(new).wrapping_sub(old);
        }
    }

    /// Replaces the work of `old`, on the same stores.
    fn change_work(&mut self, id: GroupId, old: &Entry, new: [u32; 2]) {
        let change = |sum: &mut u64, role: usize| {
            *sum = *sum + u64::from(new[role]) - u64::from(old.work_kib[role])
        };
        change(&mut self.leader_work_kib, 0);
        for Peer { store, .. } in &old.peers {
            change(
                self.store_work_kib.entry(*store).or_default(),
                usize::from(old.leader != Some(*store)),
            );
        }
        let [before, after] = [old.work_kib[0], new[0]].map(|kib| Some((kib.checked_ilog2()?, id)));
        if before != after {
            if let Some(before) = before {
                self.by_work.remove(&before);
            }
            self.by_work.extend(after);
        }
    }

    fn add(&mut self, id: GroupId, mut entry: Entry) {
        let work_kib = std::mem::take(&mut entry.work_kib);
        self.change_work(id, &entry, work_kib);
        self.change_bytes(&entry.peers, 0, entry.bytes);
        self.by_start.insert((entry.start, id));
        for Peer {
            id: peer, store, ..
        } in entry.peers
        {
            self.digests
                .entry(store)
                .or_default()
                .add(id, peer, entry.epoch);
            self.by_store.entry(store).or_default().insert(id);
            *self.store_memory_bytes.entry(store).or_default() += entry.memory_bytes;
        }
        if let Some(store) = entry.leader {
            *self.leader_counts.entry(store).or_default() += 1;
        }
    }

    fn remove(&mut self, id: GroupId, entry: Entry) {
        self.change_work(id, &entry, [0, 0]);
        self.change_bytes(&entry.peers, entry.bytes, 0);
        self.by_start.remove(&(entry.start, id));
        for Peer {
            id: peer, store, ..
        } in entry.peers
        {
            self.digests
                .entry(store)
                .or_default()
                .remove(id, peer, entry.epoch);
            self.by_store.entry(store).or_default().remove(&id);
            *self.store_memory_bytes.entry(store).or_default() -= entry.memory_bytes;
        }
        if let Some(store) = entry.leader {
            *self.leader_counts.entry(store).or_default() -= 1;
        }
    }
}

impl Entry {
    fn of(known: &RegionView) -> Entry {
        Entry {
            start: known.region.start.clone(),
            peers: known.region.peers.clone(),
            epoch: known.region.epoch,
            leader: known.leader.map(|it| it.store),
            bytes: known.stats.size_bytes,
            memory_bytes: replica_memory_bytes(&known.region),
            work_kib: known.flow.last_work().kib(),
        }
    }
}
