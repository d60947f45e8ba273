//! Finds the regions whose load is too large a share of a store's for moves to balance it.
//!
//! These splits are not operators. The leader's store receives them with its heartbeats, samples the
//! region's keys, and may find that the load cannot be divided.
//!
//! Every region makes batches of writes smaller, so a split is requested only for an overloaded
//! store, and only if some store has no peer of the region. The parts are small enough not to be split
//! again, and large enough to stay hot, which keeps them from being merged.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tinykv_raft::GroupId;
use tinykv_replica::{Peer, StoreId};

use super::{MARGIN_DIVISOR, average_load, store_loads};
use crate::schedule::cluster::Cluster;
use crate::schedule::heat::{HotThreshold, WORK_MIN};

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
        let is_overloaded = |peer: Peer| {
            let load = loads.counts.get(&peer.store);
            load.is_some_and(|load| u64::from(*load) > load_max)
        };
        let part = PART_WORK_MIN.max((average << 10) / PARTS_PER_STORE);
        let busiest = self.view.regions.busiest();
        for region in busiest.take_while(|it| it.flow.last_work().leader >= part / 2) {
            let work = region.flow.work(self.now);
            let parts = work.leader.saturating_add(part / 2) / part;
            if parts > 1
                && !work.sustained_for.is_zero()
                && region.voters().count() < loads.counts.len()
                && let Some(leader) = region.leader
                && (is_overloaded(leader)
                    || (work.follower >= part / 2 && region.voters().any(is_overloaded)))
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
}
