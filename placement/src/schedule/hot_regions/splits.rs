//! Finds the regions whose load is too large a share of a store's for moves to balance it.
//!
//! These splits are not operators. The leader's store receives them with its heartbeats, samples the
//! region's keys, and may find that the load cannot be divided.
//!
//! Every region makes batches of writes smaller, so a split is requested only for a store that has more
//! than the average load and is at the limit of its processors, and only if another store has room. The
//! parts are small enough not to be split again, and large enough to stay hot, which keeps them from being
//! merged.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use tinykv_raft::GroupId;
use tinykv_replica::{Peer, StoreId};

use super::{MARGIN_DIVISOR, average_load, store_loads};
use crate::schedule::cluster::Cluster;
use crate::schedule::heat::{HotThreshold, WORK_MIN};
use crate::schedule::store_loads::StoreLoads;
use crate::view::CpuStats;

/// The number of parts whose leaders add up to the load of an average store.
const PARTS_PER_STORE: u64 = 4;
/// Minimum work of a part's leader.
const PART_WORK_MIN: u64 = 4 * WORK_MIN;
/// Maximum number of parts of one split.
const PARTS_MAX: u64 = 32;
/// Maximum number of requests for one store. The busiest regions come first.
const REQUESTS_MAX: usize = 4;

/// A request to split a region into parts of equal load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoadSplit {
    pub(crate) region: GroupId,
    /// The version of the region that had this load.
    pub(crate) version: u64,
    pub(crate) parts: u32,
}

/// The requested splits, by the leader's store.
pub(crate) type LoadSplits = BTreeMap<StoreId, Vec<LoadSplit>>;

impl Cluster<'_> {
    /// Returns the splits that the stores should attempt.
    pub(crate) fn load_splits(self) -> LoadSplits {
        let mut splits = LoadSplits::new();
        if !HotThreshold::new(self).is_active() {
            return splits;
        }
        let loads = store_loads(self);
        let average = average_load(&loads);
        let load_max = average + average / u64::from(MARGIN_DIVISOR);
        let relieved = self.stores_to_relieve(&loads, load_max);
        let is_overloaded = |peer: Peer| relieved.contains(&peer.store);
        let part = PART_WORK_MIN.max((average << 10) / PARTS_PER_STORE);
        let busiest = self.view.regions.busiest();
        for region in busiest.take_while(|it| it.flow.last_work().leader >= part / 2) {
            let work = region.flow.work(self.now);
            let parts = work.leader.saturating_add(part / 2) / part;
            // If every store has a peer, only leaderships can spread. A store that reports no processor time
            // decides that by itself.
            let can_move = region.voters().count() < loads.counts.len();
            let burdens_followers = can_move && work.follower >= part / 2;
            if parts > 1
                && !work.sustained_for.is_zero()
                && let Some(leader) = region.leader
                && (can_move || self.cpu_of(leader.store).is_some())
                && (is_overloaded(leader)
                    || (burdens_followers && region.voters().any(is_overloaded)))
                && !self.is_in_cooldown(region)
            {
                splits.entry(leader.store).or_default().push(LoadSplit {
                    region: region.region.id,
                    version: region.region.epoch.version,
                    parts: parts.min(PARTS_MAX) as u32,
                });
            }
        }
        for requests in splits.values_mut() {
            requests.sort_by_key(|it| (Reverse(it.parts), it.region));
            requests.truncate(REQUESTS_MAX);
        }
        splits
    }

    /// Returns the stores above `load_max` that are at their limit while another has room. A store that
    /// reports no processor time counts as such.
    fn stores_to_relieve(self, loads: &StoreLoads, load_max: u64) -> BTreeSet<StoreId> {
        let stores = loads.counts.iter();
        let stores =
            Vec::from_iter(stores.map(|(id, load)| (*id, u64::from(*load), self.cpu_of(*id))));
        let can_be_relieved = |load: u64, cpu: CpuStats| {
            // Stores that share a machine have the same spare time, and the less loaded a lower capacity.
            // An equal store with less load has room even without spare time, because its batches grow.
            let has_room = |other_load: u64, other: CpuStats| {
                other.spare >= cpu.used / 4
                    || (other.capacity() >= cpu.capacity() / 8 * 7 && other_load <= load / 4 * 3)
            };
            let mut others = stores.iter();
            cpu.is_at_limit() && others.any(|it| it.2.is_some_and(|other| has_room(it.1, other)))
        };
        let overloaded = stores.iter().filter(|(_, load, cpu)| {
            *load > load_max && cpu.is_none_or(|cpu| can_be_relieved(*load, cpu))
        });
        overloaded.map(|it| it.0).collect()
    }

    fn cpu_of(self, store: StoreId) -> Option<CpuStats> {
        self.view.stores.get(&store)?.stats.cpu
    }
}
