//! The placement leader's view of stores and regions, as of their last heartbeats.
//!
//! The view is volatile. A new leader starts with the routes of the replicated state. It learns
//! region leaders and store health only from heartbeats, and serves routes in the meantime. All
//! times are monotonic.
//!
//! A heartbeat never reverts a region to an older leader (M8). A lower term is rejected here, and
//! an older epoch is rejected earlier by [`Routes::check`](crate::state::Routes::check).

mod allowance;
mod flow;
mod reach;
mod regions;
mod stores;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Region, StoreId};

use crate::state::{Settings, State, StoreLife, StoreRecord};

pub use allowance::Allowance;
pub use flow::{Amount, Counted, Flow};
pub use reach::{Reach, Unreached};
pub use regions::{Indivisible, RegionReport, RegionStats, RegionView, StaleTerm};
pub use stores::{FeedStats, NetworkStats, SplitThresholds, StoreState, StoreStats, StoreView};

/// Time for which the rules skip a region after a manual operator ends, unless one of its voters is
/// unhealthy.
pub const HANDS_OFF: Duration = Duration::from_secs(60);
/// Time for which a region's operators prefer other stores after an operator got stuck on one.
const AVOIDED_FOR: Duration = Duration::from_secs(10 * 60);
/// Maximum number of avoided pairs of region and store. Further pairs are not recorded.
const AVOIDED_MAX: usize = 10_000;

/// Stores and regions, as the leader knows them.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// The start of this leadership. The silence of a store without heartbeats is measured from
    /// here.
    pub since: Duration,
    /// Number of voters that every region should have.
    pub replicas_wanted: u32,
    /// Every store that joined.
    pub stores: BTreeMap<StoreId, StoreView>,
    /// Stores that must not have leaders.
    pub evicted: BTreeSet<StoreId>,
    /// The connectivity failures between stores.
    pub reach: Reach,
    /// The stores on which a region's operator got stuck, with the time until which other stores
    /// are preferred. Dropped when the leadership ends.
    pub avoided: BTreeMap<(GroupId, StoreId), Duration>,
    /// All regions in the routes.
    pub regions: BTreeMap<GroupId, RegionView>,
    /// The regions being scattered, each with its remaining operator budget. Dropped when the
    /// leadership ends.
    pub scattering: BTreeMap<GroupId, u32>,
    /// Regions that were recently changed manually. Dropped when the leadership ends.
    pub left_alone: BTreeMap<GroupId, LeftAlone>,
}

/// The period in which the rules skip a region after a manual change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeftAlone {
    /// The end of the period. The region is skipped only while it is healthy.
    pub until: Duration,
    /// Whether a peer was removed manually, so that the missing replica is intentional.
    pub lacks_on_purpose: bool,
}

impl ClusterView {
    /// Creates the view of a leadership that starts at `now` and has received no heartbeats.
    pub fn new(state: &State, now: Duration) -> ClusterView {
        let mut view = ClusterView {
            since: now,
            ..ClusterView::default()
        };
        view.follow_stores(state, now);
        for region in state.routes().regions() {
            view.regions
                .insert(region.id, RegionView::unheard(region.clone()));
        }
        view
    }

    /// Updates the stores and the replica count from the replicated state.
    pub fn follow_stores(&mut self, state: &State, now: Duration) {
        self.replicas_wanted = state.replicas_wanted();
        self.evicted.clone_from(state.evicted());
        self.stores.retain(|id, _| state.stores().contains_key(id));
        for record in state.stores().values() {
            self.follow_store(record, now);
        }
    }

    fn follow_store(&mut self, record: &StoreRecord, now: Duration) {
        match self.stores.get_mut(&record.id) {
            Some(known) => {
                let start = |of: &StoreRecord| (of.peer_address.clone(), of.start_number);
                if start(&known.record) != start(record) || record.life == StoreLife::Tombstone {
                    self.reach.forget(record.id);
                }
                known.record = record.clone();
            }
            None => {
                self.stores
                    .insert(record.id, StoreView::unheard(record.clone(), now));
            }
        }
    }

    /// Updates a region's description from the replicated state. `removed` lists the regions that
    /// it replaced; their operators detect this when they are next advanced. A description that has
    /// been superseded in the meantime is ignored (M8).
    pub fn follow_region(&mut self, region: &Region, removed: &[GroupId], now: Duration) {
        for id in removed {
            self.regions.remove(id);
        }
        match self.regions.get_mut(&region.id) {
            Some(known) if region.epoch.is_behind(known.region.epoch) => {}
            Some(known) => known.follow(region, now),
            None => {
                let born = RegionView {
                    cut_at: Some(now),
                    ..RegionView::unheard(region.clone())
                };
                self.regions.insert(region.id, born);
            }
        }
    }

    /// Records a store heartbeat. Returns false if the store is unknown.
    pub fn on_store_heartbeat(
        &mut self,
        store: StoreId,
        stats: StoreStats,
        settings: &Settings,
        now: Duration,
    ) -> bool {
        let damaged = self.damaged_peers(store, &stats);
        self.reach.hear(store, &stats.unreached, now);
        match self.stores.get_mut(&store) {
            Some(known) => {
                known.on_heartbeat(stats, settings, now);
                known.damaged = damaged;
                true
            }
            None => false,
        }
    }

    /// Maps a store's damaged regions to the peers that it had when it first reported them. Once
    /// such a peer is replaced, a report may refer to it or to its successor. The next heartbeat
    /// resolves that.
    fn damaged_peers(&self, store: StoreId, stats: &StoreStats) -> BTreeMap<GroupId, PeerId> {
        let before = self.stores.get(&store).map(|known| &known.damaged);
        let regions = stats.damaged_regions.iter().map(|id| GroupId(*id));
        let meant = regions.filter_map(|region| {
            let reported = before.and_then(|before| before.get(&region).copied());
            let there = self.regions.get(&region)?.region.peer_on(store)?.id;
            let is_new = reported.is_some_and(|reported| reported != there);
            (!is_new).then_some((region, there))
        });
        meant.collect()
    }

    /// Records a region heartbeat whose description is already in the routes.
    pub fn on_region_heartbeat(
        &mut self,
        report: RegionReport,
        now: Duration,
    ) -> Result<(), StaleTerm> {
        let id = report.region.id;
        let store = report.leader.store;
        let unheard = || RegionView::unheard(report.region.clone());
        let known = self.regions.entry(id).or_insert_with(unheard);
        let silent = report.down.clone();
        known.on_heartbeat(report, now)?;
        for (peer, silence) in silent {
            let peer = known.region.peer(peer);
            if let Some(store) = peer.and_then(|peer| self.stores.get_mut(&peer.store)) {
                store.on_missed(silence, now);
            }
        }
        if let Some(store) = self.stores.get_mut(&store) {
            store.on_sign_of_life(now);
        }
        Ok(())
    }

    /// Forgets the leaders on a store whose stream has ended. Its regions may have new leaders, and
    /// clients must not be sent to it on a stale hint (WIRE A2). The store reports again on its
    /// next stream.
    pub fn on_stream_ended(&mut self, store: StoreId) {
        if let Some(known) = self.stores.get_mut(&store) {
            known.on_stream_ended();
        }
        for region in self.regions.values_mut() {
            region.forget_leader_on(store);
        }
    }

    /// Returns a store's current state.
    pub fn store_state(&self, store: StoreId, settings: &Settings, now: Duration) -> StoreState {
        match self.stores.get(&store) {
            Some(known) => known.state(settings, now),
            None => StoreState::Unknown,
        }
    }

    /// Records that an operator of the region got stuck on the store, so that other stores are
    /// preferred for a while.
    pub fn avoid(&mut self, region: GroupId, store: StoreId, now: Duration) {
        self.avoided.retain(|_, until| *until > now);
        if self.avoided.len() < AVOIDED_MAX {
            self.avoided.insert((region, store), now + AVOIDED_FOR);
        }
    }

    /// Returns whether other stores are preferred over this one for the region.
    pub fn is_avoided(&self, region: GroupId, store: StoreId, now: Duration) -> bool {
        let until = self.avoided.get(&(region, store));
        until.is_some_and(|until| *until > now)
    }

    /// Returns the stores that reported a full disk.
    pub fn stores_out_of_space(&self) -> impl Iterator<Item = &StoreView> {
        let stores = self.stores.values();
        stores.filter(|store| store.stats.is_out_of_space)
    }

    /// Makes the rules skip the region for a while after a manual change.
    pub fn leave_alone(&mut self, region: GroupId, now: Duration) {
        self.left_alone.retain(|_, alone| alone.until > now);
        let alone = LeftAlone {
            until: now + HANDS_OFF,
            lacks_on_purpose: false,
        };
        self.left_alone.insert(region, alone);
    }

    /// Like [`ClusterView::leave_alone`], and also marks the region's missing replicas as
    /// intentional.
    pub fn leave_lacking(&mut self, region: GroupId, now: Duration) {
        self.leave_alone(region, now);
        if let Some(alone) = self.left_alone.get_mut(&region) {
            alone.lacks_on_purpose = true;
        }
    }

    /// Returns the number of peers and leaders on each store.
    pub fn counts(&self) -> BTreeMap<StoreId, Counts> {
        self.count(self.regions.values())
    }

    /// Like [`ClusterView::counts`], but only for these regions.
    pub fn count<'a>(
        &self,
        regions: impl Iterator<Item = &'a RegionView>,
    ) -> BTreeMap<StoreId, Counts> {
        let mut counts: BTreeMap<StoreId, Counts> = self
            .stores
            .keys()
            .map(|id| (*id, Counts::default()))
            .collect();
        for region in regions {
            for peer in &region.region.peers {
                counts.entry(peer.store).or_default().regions += 1;
            }
            if let Some(leader) = &region.leader {
                counts.entry(leader.store).or_default().leaders += 1;
            }
        }
        counts
    }
}

/// The number of peers and leaders on a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of regions with a peer on the store.
    pub regions: u32,
    /// Number of regions whose leader is on the store.
    pub leaders: u32,
}
