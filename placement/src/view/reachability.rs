//! Connectivity failures between stores, as reported in their heartbeats.
//!
//! A store reports only stores that it currently or recently needed to contact. A report is valid
//! until the store's next heartbeat, and at most for [`REPORT_TTL`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_replica::StoreId;

use super::RegionTable;

/// Time after which a report of an unreachable store expires.
const REPORT_TTL: Duration = Duration::from_secs(10);

/// Time after a store's start in which the others may still report their attempts from before it.
const RESTART_GRACE: Duration = Duration::from_secs(10);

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
    /// The stores in the latest report of each store.
    reported: BTreeMap<StoreId, Vec<StoreId>>,
    /// The time at which each store was last started again.
    restarts: BTreeMap<StoreId, Duration>,
}

impl Reachability {
    /// Replaces the list of stores that `from` cannot reach.
    pub(super) fn on_report(
        &mut self,
        from: StoreId,
        unreached: &[UnreachableReport],
        now: Duration,
    ) {
        let stores = unreached.iter().map(|it| it.store).collect();
        for store in self.reported.insert(from, stores).unwrap_or_default() {
            self.reports.remove(&(store, from));
        }
        for it in unreached {
            self.reports.insert((it.store, from), (it.clone(), now));
        }
    }

    /// Discards the reports about a store that has started again or has left.
    pub(super) fn forget(&mut self, store: StoreId, now: Duration) {
        self.restarts.retain(|_, at| *at + RESTART_GRACE > now);
        self.restarts.insert(store, now);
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

    /// Like [`Reachability::reports_about`], but without those that a restart of `store` explains.
    pub fn settled_reports_about(
        &self,
        store: StoreId,
        now: Duration,
    ) -> impl Iterator<Item = (StoreId, &UnreachableReport)> {
        let restart = self.restarts.get(&store);
        let is_settled = restart.is_none_or(|at| *at + RESTART_GRACE <= now);
        self.reports_about(store, now).filter(move |_| is_settled)
    }

    /// Returns whether a store is unreachable from most of the stores that need to contact it.
    pub fn is_unreachable(&self, store: StoreId, regions: &RegionTable, now: Duration) -> bool {
        let (cut, mut reaching) = (self.reports_about(store, now).count(), BTreeSet::new());
        let mut leaders = regions.on_store(store).filter_map(|region| {
            let (leader, peer) = (region.leader?, region.region.peer_on(store)?);
            (peer.id != leader.id && region.is_caught_up(peer.id)).then_some(leader.store)
        });
        cut > 0 && !leaders.any(|leader| reaching.insert(leader) && reaching.len() >= cut)
    }
}

#[cfg(test)]
mod tests;
