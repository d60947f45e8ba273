//! Connectivity failures between stores, as reported in their heartbeats.
//!
//! A store reports only stores that it currently or recently needed to contact. A report is valid
//! until the store's next heartbeat, and at most for [`REPORT_TTL`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_replica::StoreId;

use super::RegionView;

/// Time after which a report of an unreachable store expires.
const REPORT_TTL: Duration = Duration::from_secs(10);

/// One store's report that it cannot reach another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreachableReport {
    /// The unreachable store.
    pub store: StoreId,
    /// The address that was tried, as `host:port`.
    pub address: String,
    /// The error of the last attempt.
    pub reason: String,
}

/// The recent reports of all stores. Its size is bounded by the number of store pairs.
#[derive(Clone, Debug, Default)]
pub struct Reachability {
    /// The latest report and its time, keyed by the unreachable store and the reporting store.
    reports: BTreeMap<(StoreId, StoreId), (UnreachableReport, Duration)>,
}

impl Reachability {
    /// Replaces the list of stores that `from` cannot reach.
    pub(super) fn on_report(
        &mut self,
        from: StoreId,
        unreached: &[UnreachableReport],
        now: Duration,
    ) {
        self.reports
            .retain(|(_, by), (_, at)| *by != from && *at + REPORT_TTL > now);
        for it in unreached {
            self.reports.insert((it.store, from), (it.clone(), now));
        }
    }

    /// Discards the reports about a store that has a new address or has left.
    pub(super) fn forget(&mut self, store: StoreId) {
        self.reports.retain(|(unreached, _), _| *unreached != store);
    }

    /// Returns whether `from` has reported that it cannot reach `store`.
    pub fn is_link_down(&self, from: StoreId, store: StoreId, now: Duration) -> bool {
        let told = self.reports.get(&(store, from));
        told.is_some_and(|(_, at)| *at + REPORT_TTL > now)
    }

    /// Returns the stores that cannot reach `store`, with their reports.
    pub fn reports_about(
        &self,
        store: StoreId,
        now: Duration,
    ) -> impl Iterator<Item = (StoreId, &UnreachableReport)> {
        let (first, last) = ((store, StoreId(0)), (store, StoreId(u64::MAX)));
        let told = self.reports.range(first..=last);
        let told = told.filter(move |(_, (_, at))| *at + REPORT_TTL > now);
        told.map(|((_, from), (unreached, _))| (*from, unreached))
    }

    /// Returns the stores that are unreachable from most of the stores that need to contact them.
    pub fn unreachable_stores<'a>(
        &self,
        regions: impl Iterator<Item = &'a RegionView>,
        now: Duration,
    ) -> BTreeSet<StoreId> {
        let mut cut: BTreeMap<StoreId, usize> = BTreeMap::new();
        for ((store, _), (_, at)) in &self.reports {
            if *at + REPORT_TTL > now {
                *cut.entry(*store).or_default() += 1;
            }
        }
        if cut.is_empty() {
            return BTreeSet::new();
        }
        let mut reached = BTreeSet::new();
        for region in regions {
            let Some(leader) = region.leader else {
                continue;
            };
            let others = region.region.peers.iter();
            let current =
                others.filter(|peer| peer.id != leader.id && region.is_caught_up(peer.id));
            reached.extend(current.map(|peer| (peer.store, leader.store)));
        }
        let reaching = |store| reached.iter().filter(|(to, _)| *to == store).count();
        let most = cut
            .into_iter()
            .filter(|(store, cut)| *cut > reaching(*store));
        most.map(|(store, _)| store).collect()
    }
}

#[cfg(test)]
mod tests;
