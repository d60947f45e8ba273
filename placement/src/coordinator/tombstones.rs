//! Decides when the tombstone of a removed peer can safely be deleted.
//!
//! A store keeps a tombstone for each peer removed from it, because a peer that is unaware of the
//! removal could recreate it. Such a peer can be a lagging member, a removed peer that was never
//! notified, or a child that a lagging parent has yet to split off. A tombstone is therefore
//! deleted only when no such peer exists anywhere. That is the case when every store holds exactly
//! the peers listed in the routes, each at the epoch of its route ([`PeerDigest`]); any lagging or
//! surplus peer causes a mismatch. Each store must match twice, and nothing may change for
//! [`QUIET_PERIOD`], which is longer than a message stays in flight.
//!
//! A single silent store blocks the deletion of all tombstones, because its peers are unknown. A
//! store that has permanently left the cluster does not: the response that releases a tombstone lists
//! those stores, and its receiver refuses them durably first. A cluster keeps its tombstones until it
//! has been free of changes for [`QUIET_PERIOD`].

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{PeerDigest, StoreId};

use crate::state::StoreLifecycle;
use crate::view::ClusterView;

/// Time without region changes that is required before tombstones are deleted.
const QUIET_PERIOD: Duration = Duration::from_secs(5);
/// Minimum delay after a change before the stores' expected peers are recomputed.
const RECOMPUTE_DELAY: Duration = Duration::from_secs(1);
/// Time for which stores are asked to report their peers after any store has reported a tombstone.
const PRESENCE_REQUEST_PERIOD: Duration = Duration::from_mins(1);
/// Number of matching reports required from each store.
const MATCHING_REPORTS_MIN: u32 = 2;

/// A store's report on its removed and live peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TombstoneReport {
    /// A subset of the peers for which the store keeps tombstones.
    pub tombstones: Vec<(GroupId, PeerId)>,
    /// A summary of the store's live peers, if placement requested it.
    pub presence: Option<PeerDigest>,
}

/// The response to a store's report on removed peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TombstoneResponse {
    /// The reported tombstones that the store may delete.
    pub deletable: Vec<(GroupId, PeerId)>,
    /// Whether the store should report its live peers.
    pub wants_presence: bool,
}

/// The state of tombstone collection. See the module documentation.
#[derive(Clone, Debug, Default)]
pub(super) struct TombstoneCollector {
    /// The last time a store reported a tombstone.
    reported_at: Option<Duration>,
    /// The last time a region or the set of stores changed.
    changed_at: Option<Duration>,
    /// The expected peers of each store. Cleared on every change.
    census: Option<PeerCensus>,
}

#[derive(Clone, Debug)]
struct PeerCensus {
    /// The time of the last mismatch, or of the census's creation.
    since: Duration,
    stores: BTreeMap<StoreId, ExpectedPeers>,
}

#[derive(Clone, Copy, Debug, Default)]
struct ExpectedPeers {
    presence: PeerDigest,
    /// Number of matching reports from the store.
    matching_reports: u32,
}

impl PeerCensus {
    fn new(view: &ClusterView, now: Duration) -> PeerCensus {
        let stores = view.stores.values().map(|store| &store.record);
        let stores = stores.filter(|store| store.life != StoreLifecycle::Tombstone);
        let mut stores: BTreeMap<StoreId, ExpectedPeers> = stores
            .map(|store| (store.id, ExpectedPeers::default()))
            .collect();
        for (store, digest) in view.regions.digests() {
            stores.entry(store).or_default().presence = digest;
        }
        PeerCensus { since: now, stores }
    }

    /// Compares a store's reported peers with the expected ones. A mismatch resets all agreements.
    fn compare(&mut self, store: StoreId, found: PeerDigest, now: Duration) {
        match self.stores.get_mut(&store) {
            Some(expected) if expected.presence == found => expected.matching_reports += 1,
            _ => {
                self.since = now;
                for expected in self.stores.values_mut() {
                    expected.matching_reports = 0;
                }
            }
        }
    }

    fn is_settled(&self, now: Duration) -> bool {
        let mut stores = self.stores.values();
        now.saturating_sub(self.since) >= QUIET_PERIOD
            && stores.all(|it| it.matching_reports >= MATCHING_REPORTS_MIN)
    }
}

impl TombstoneCollector {
    /// Discards the census after a region changed or a store joined or left.
    pub(super) fn on_cluster_change(&mut self, now: Duration) {
        self.changed_at = Some(now);
        self.census = None;
    }

    /// Handles a store's report and returns the tombstones that it may delete.
    pub(super) fn on_report(
        &mut self,
        store: StoreId,
        remains: &TombstoneReport,
        view: &ClusterView,
        now: Duration,
    ) -> TombstoneResponse {
        if !remains.tombstones.is_empty() {
            self.reported_at = Some(now);
        }
        let is_recent = |at: Option<Duration>, span| at.is_some_and(|at| now < at + span);
        if !is_recent(self.reported_at, PRESENCE_REQUEST_PERIOD) {
            self.census = None;
            return TombstoneResponse::default();
        }
        if self.census.is_none() && !is_recent(self.changed_at, RECOMPUTE_DELAY) {
            self.census = Some(PeerCensus::new(view, now));
        }
        if let (Some(census), Some(found)) = (&mut self.census, remains.presence) {
            census.compare(store, found, now);
        }
        let is_settled = self.census.as_ref().is_some_and(|it| it.is_settled(now));
        let is_member = |group: &GroupId, peer: &PeerId| {
            let region = view.regions.get(group).map(|known| &known.region);
            region.is_some_and(|region| region.peer(*peer).is_some())
        };
        let mut forgotten = Vec::new();
        if is_settled || planted(Mutant::TombstoneForgottenEarly) {
            forgotten.clone_from(&remains.tombstones);
            forgotten.retain(|(group, peer)| !is_member(group, peer));
        }
        TombstoneResponse {
            deletable: forgotten,
            wants_presence: true,
        }
    }
}

#[cfg(test)]
mod tests;
