//! The placement leader's view of stores and regions, as of their last heartbeats.
//!
//! The view is volatile. A new leader starts with the routes of the replicated state. It learns
//! region leaders and store health only from heartbeats, and serves routes in the meantime. All
//! times are monotonic.
//!
//! A heartbeat never reverts a region to an older leader (M8). A lower term is rejected here, and
//! an older epoch is rejected earlier by [`Routes::check`](crate::state::Routes::check).

mod addition_limit;
mod flow;
mod integrity;
mod reachability;
mod region_memory;
mod region_table;
mod regions;
mod space;
mod starvation;
mod stores;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Region, StoreId};

use crate::state::{Pins, PlacementRules, Settings, State, StoreLifecycle, StoreRecord};

pub use addition_limit::AdditionLimit;
pub use flow::{Amount, Flow, TrafficSample, Work};
pub use integrity::{IntegrityStats, PassStats};
pub use reachability::{Reachability, UnreachableReport};
pub use region_memory::split_memory_bytes;
pub(crate) use region_memory::{REGION_MEMORY_REMEDY, RegionMemory, replica_memory_bytes};
pub use region_table::RegionTable;
pub use regions::{RegionReport, RegionStats, RegionView, StaleTerm, UnsplittableReason};
pub(crate) use space::Purpose;
pub use space::SpaceHistory;
pub use starvation::Starvation;
pub use stores::{
    CpuStats, FeedStats, NetworkStats, SpaceStats, SplitThresholds, StoreState, StoreStats,
    StoreView,
};
pub use usage::{FollowerReads, Usage};

/// Time for which the rules skip a region after a manual operator ends, unless one of its voters is
/// unhealthy.
pub const MANUAL_COOLDOWN: Duration = Duration::from_secs(60);
/// Time after a change of labels for which the remaining stores may still get theirs.
pub const LABELLING_PAUSE: Duration = Duration::from_mins(10);
/// Time for which a region's operators prefer other stores after an operator got stuck on one.
const AVOID_DURATION: Duration = Duration::from_secs(10 * 60);
/// Maximum number of avoided pairs of region and store. Further pairs are not recorded.
const AVOIDED_MAX: usize = 10_000;

/// Stores and regions, as the leader knows them.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// The start of this leadership. The silence of a store without heartbeats is measured from
    /// here.
    pub since: Duration,
    /// Number of voters of a region whose rule names none.
    pub replicas_wanted: u32,
    /// The placement rules.
    pub rules: Arc<PlacementRules>,
    /// The bounds, replicas and leaders that balancing leaves in place.
    pub pins: Arc<Pins>,
    /// Whether the regions refuse merges, as those of a standby do.
    pub refuses_merges: bool,
    /// Every store that joined.
    pub stores: BTreeMap<StoreId, StoreView>,
    /// The time of the latest change of a store's labels, unless all stores have labels on the same
    /// levels. Dropped when the leadership ends.
    pub partly_labelled_at: Option<Duration>,
    /// Stores that must not have leaders.
    pub evicted: BTreeSet<StoreId>,
    /// The connectivity failures between stores.
    pub reachability: Reachability,
    /// The stores on which a region's operator got stuck, with the time until which other stores
    /// are preferred. Dropped when the leadership ends.
    pub avoided: BTreeMap<(GroupId, StoreId), Duration>,
    /// All regions in the routes.
    pub regions: RegionTable,
    /// Regions that were recently changed manually. Dropped when the leadership ends.
    pub cooldowns: BTreeMap<GroupId, Cooldown>,
    /// The reads that followers serve. They count as use, but do not load the leader.
    pub follower_reads: FollowerReads,
}

/// The period in which the rules skip a region after a manual change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cooldown {
    /// The end of the period. The region is skipped only while it is healthy.
    pub until: Duration,
    /// Whether a peer was removed manually, so that the missing replica is intentional.
    pub allows_missing_voter: bool,
}

impl ClusterView {
    /// Creates the view of a leadership that starts at `now` and has received no heartbeats.
    pub fn new(state: &State, now: Duration) -> ClusterView {
        let mut view = ClusterView {
            since: now,
            regions: state
                .routes()
                .regions()
                .cloned()
                .map(RegionView::from_route)
                .collect(),
            ..ClusterView::default()
        };
        view.sync_stores(state, now);

        view
    }

    /// Updates the stores, the rules, the pins and the replica count from the replicated state. The
    /// stores' records get their default labels here.
    pub fn sync_stores(&mut self, state: &State, now: Duration) {
        self.replicas_wanted = state.replicas_wanted();
        self.refuses_merges = state.archive().is_closed;
        self.rules = Arc::clone(state.placement_rules());
        self.pins = Arc::clone(state.pins());
        self.evicted.clone_from(state.evicted_stores());
        self.stores.retain(|id, _| state.stores().contains_key(id));
        for record in state.stores().values() {
            self.sync_store(state.with_default_host(record), now);
        }
        if !state.is_partly_labelled() {
            self.partly_labelled_at = None;
        }
    }

    fn sync_store(&mut self, record: StoreRecord, now: Duration) {
        match self.stores.get_mut(&record.id) {
            Some(known) => {
                let start = |of: &StoreRecord| (of.peer_address.clone(), of.start_number);
                if start(&known.record) != start(&record)
                    || record.life == StoreLifecycle::Tombstone
                {
                    self.reachability.forget(record.id, now);
                }
                if known.record.labels != record.labels {
                    self.partly_labelled_at = Some(now);
                }
                known.record = record;
            }
            None => {
                self.stores
                    .insert(record.id, StoreView::from_record(record, now));
            }
        }
    }

    /// Updates a region's description from the replicated state. `removed` lists the regions that
    /// it replaced; their operators detect this when they are next advanced. A description that has
    /// been superseded in the meantime is ignored (M8).
    pub fn sync_region(&mut self, region: &Region, removed: &[GroupId], now: Duration) {
        for id in removed {
            self.regions.remove(id);
        }
        match self.regions.get(&region.id) {
            Some(known) if region.epoch.is_behind(known.region.epoch) => {}
            Some(known) if known.region == *region => {}
            Some(_) => {
                self.regions
                    .update(region.id, |it| it.update_region(region, now));
            }
            None => {
                let born = RegionView {
                    split_at: Some(now),
                    ..RegionView::from_route(region.clone())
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
        let known = (stats.follower_reads.iter()).filter(|it| self.regions.contains_key(&it.0));
        self.follower_reads.record(known.copied(), now);
        let damaged = self.damaged_peers(store, &stats);
        self.update_starvation(store, &stats, settings, now);
        self.reachability.on_report(store, &stats.unreached, now);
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
        if !self.regions.contains_key(&id) {
            self.regions
                .insert(id, RegionView::from_route(report.region.clone()));
        }
        let silent = report.down.clone();
        self.regions
            .update(id, |it| it.on_heartbeat(report, now))
            .transpose()?;
        for (peer, silence) in silent {
            let peer = self.regions[&id].region.peer(peer);
            if let Some(store) = peer.and_then(|peer| self.stores.get_mut(&peer.store)) {
                store.on_peer_down(silence, now);
            }
        }
        if let Some(store) = self.stores.get_mut(&store) {
            store.on_message(now);
        }
        Ok(())
    }

    /// Forgets the leaders on a store whose stream has ended. Its regions may have new leaders, and
    /// clients must not be sent to it on a stale hint (WIRE 2). The store reports again on its
    /// next stream.
    pub fn on_stream_ended(&mut self, store: StoreId) {
        if let Some(known) = self.stores.get_mut(&store) {
            known.on_stream_ended();
        }
        for id in Vec::from_iter(self.regions.on_store(store).map(|it| it.region.id)) {
            self.regions.update(id, |it| it.forget_leader_on(store));
        }
    }

    /// Returns the number of voters that a region should have.
    pub fn voters_wanted(&self, region: &RegionView) -> u32 {
        let rule = self.rules.of_region(&region.region);
        rule.and_then(|it| it.replicas)
            .unwrap_or(self.replicas_wanted)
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
            self.avoided.insert((region, store), now + AVOID_DURATION);
        }
    }

    /// Returns whether other stores are preferred over this one for the region.
    pub fn is_avoided(&self, region: GroupId, store: StoreId, now: Duration) -> bool {
        let until = self.avoided.get(&(region, store));
        until.is_some_and(|until| *until > now)
    }

    /// Returns whether stores are being labelled one by one.
    pub fn is_being_labelled(&self, now: Duration) -> bool {
        self.partly_labelled_at
            .is_some_and(|at| now < at + LABELLING_PAUSE)
    }

    /// Returns the stores that reported a full disk.
    pub fn stores_out_of_space(&self) -> impl Iterator<Item = &StoreView> {
        let stores = self.stores.values();
        stores.filter(|store| store.stats.is_out_of_space)
    }

    /// Makes the rules skip the region for a while after a manual change.
    pub fn start_cooldown(&mut self, region: GroupId, now: Duration) {
        self.cooldowns.retain(|_, alone| alone.until > now);
        let alone = Cooldown {
            until: now + MANUAL_COOLDOWN,
            allows_missing_voter: false,
        };
        self.cooldowns.insert(region, alone);
    }

    /// Like [`ClusterView::start_cooldown`], and also marks the region's missing replicas as
    /// intentional.
    pub fn start_cooldown_after_removal(&mut self, region: GroupId, now: Duration) {
        self.start_cooldown(region, now);
        if let Some(alone) = self.cooldowns.get_mut(&region) {
            alone.allows_missing_voter = true;
        }
    }

    /// Like [`ClusterView::start_cooldown`], but a recent removal stays intentional.
    pub fn extend_cooldown(&mut self, region: GroupId, now: Duration) {
        match self.cooldowns.get_mut(&region) {
            Some(cooldown) if cooldown.until > now => cooldown.until = now + MANUAL_COOLDOWN,
            _ => self.start_cooldown(region, now),
        }
    }

    /// Returns the number of peers and leaders on each store.
    pub fn store_counts(&self) -> BTreeMap<StoreId, Counts> {
        let mut counts = self.store_counts_for(std::iter::empty());
        counts.extend(self.regions.counts());
        counts
    }

    /// Like [`ClusterView::store_counts`], but only for these regions.
    pub fn store_counts_for<'a>(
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
