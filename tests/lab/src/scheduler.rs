//! Placement's state and coordinator, driven as its leader drives them, with simulated stores.
//!
//! Time is simulated, and only the coordinator's work is measured by the clock. A store executes an
//! order within one tick, and sends or receives one snapshot at a time. After their first heartbeats,
//! regions report only changes. Placement's Raft log and its RPCs are left out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tinykv_placement::coordinator::Coordinator;
use tinykv_placement::schedule::{Change, OperatorIds, Order};
use tinykv_placement::state::{
    Command, PlacementRule, Reply, Settings, State, StoreLifecycle, StoreRecord,
};
use tinykv_placement::view::{
    Amount, RegionReport, RegionStats, StoreStats, TrafficSample, UnreachableReport,
};
use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{Peer, Region, RegionEpoch, StoreId};
use tokio::time::Instant;

/// The number of zones. Stores are assigned to them in turn.
pub(crate) const ZONES: usize = 3;

/// The setting `down_after_ms`.
pub(crate) const DOWN_AFTER: Duration = Duration::from_secs(5);

/// The interval of placement's leader loop.
const TICK: Duration = Duration::from_millis(50);

const REGION_BYTES: u64 = 64 << 20;

/// The time to copy a region at 100 MiB a second.
const COPY_TIME: Duration = Duration::from_millis(640);

/// One in this many regions has a hundred times the traffic of the others.
const HOT_EVERY: usize = 997;

/// The rounds of the scheduler: plans, and the starts of their operators.
#[derive(Default)]
pub(crate) struct Rounds {
    pub(crate) count: u32,
    pub(crate) operators: usize,
    pub(crate) total: Duration,
    pub(crate) longest: Duration,
}

/// A simulated cluster. See the module documentation.
pub(crate) struct Model {
    pub(crate) now: Duration,
    pub(crate) rounds: Rounds,
    /// The number of replicas that remain on lost stores.
    pub(crate) lost_replicas: usize,
    state: State,
    coordinator: Coordinator,
    stores: Vec<StoreId>,
    lost: BTreeSet<StoreId>,
    /// The orders that leaders execute in the next tick.
    orders: Vec<Order>,
    /// The learners that wait for a snapshot, by the time of its arrival.
    copies: BTreeSet<(Duration, GroupId, PeerId)>,
    /// The end of the last snapshot that each store sends or receives.
    busy_until: BTreeMap<StoreId, Duration>,
}

impl Model {
    /// Creates a cluster whose regions have one replica in each zone.
    pub(crate) fn new(stores: u32, regions: u32) -> Model {
        let mut state = State::default();
        apply(
            &mut state,
            Command::InitCluster {
                cluster_id: 1,
                version: CLUSTER_VERSION_MAX,
            },
        );
        let stores: Vec<_> = reserve_ids(&mut state, stores).map(StoreId).collect();
        let first = new_region(&mut state, &stores[..1]);
        apply(
            &mut state,
            Command::Bootstrap {
                store: store_record(0, stores[0]),
                regions: vec![first],
            },
        );
        for (position, id) in stores.iter().enumerate() {
            apply(&mut state, Command::PutStore(store_record(position, *id)));
        }
        for (name, value) in [
            ("down_after_ms", DOWN_AFTER.as_millis().to_string()),
            ("isolation_level", "zone".to_owned()),
            ("split_merge_interval_ms", "0".to_owned()),
        ] {
            apply(
                &mut state,
                Command::ChangeSetting {
                    name: name.to_owned(),
                    value,
                },
            );
        }
        let bound = |number: usize| match number % regions as usize {
            0 => Bytes::new(),
            _ => Bytes::from(format!("customers/{number:022}")),
        };
        for number in 0..regions as usize {
            // The zones advance at different speeds, so that a store shares regions with many others.
            let on: [StoreId; ZONES] = std::array::from_fn(|zone| {
                let size = (stores.len() - zone).div_ceil(ZONES);
                stores[(number + zone * (number / size)) % size * ZONES + zone]
            });
            let mut region = new_region(&mut state, &on);
            (region.start, region.end) = (bound(number), bound(number + 1));
            region.epoch.version += 1;
            apply(
                &mut state,
                Command::UpdateRegions {
                    regions: vec![region],
                },
            );
        }
        Model {
            now: Duration::ZERO,
            rounds: Rounds::default(),
            lost_replicas: 0,
            coordinator: Coordinator::new(&state, Duration::ZERO),
            state,
            stores,
            lost: BTreeSet::new(),
            orders: Vec::new(),
            copies: BTreeSet::new(),
            busy_until: BTreeMap::new(),
        }
    }

    /// Sends the first heartbeat of every region, and returns the time that this takes.
    pub(crate) fn report_all(&mut self) -> Duration {
        let (ids, began) = (self.region_ids(|_| true), Instant::now());
        let mut leaders = BTreeMap::<StoreId, u32>::new();
        for (number, id) in ids.into_iter().enumerate() {
            let mut report = self.last_report(id);
            let peers = report.region.peers.iter();
            report.leader = *peers
                .min_by_key(|it| leaders.get(&it.store))
                .expect("a region has peers");
            *leaders.entry(report.leader.store).or_default() += 1;
            let keys = if number % HOT_EVERY == 0 { 30_000 } else { 300 };
            let amount = Amount {
                bytes: keys * 100,
                keys,
            };
            report.stats.traffic = Some(TrafficSample {
                read: amount,
                written: amount,
                interval: Duration::from_secs(10),
            });
            self.report(report);
        }
        began.elapsed()
    }

    /// Ends the stores at these positions. Their regions elect other leaders.
    pub(crate) fn lose(&mut self, positions: impl IntoIterator<Item = usize>) {
        for position in positions {
            self.lost.insert(self.stores[position]);
            self.coordinator.on_stream_ended(self.stores[position]);
        }
        let ids = self.region_ids(|it| it.peers.iter().any(|peer| self.lost.contains(&peer.store)));
        self.lost_replicas = ids.len();
        for id in ids {
            self.report(self.last_report(id));
        }
    }

    /// Sets a rule that prefers the first zone for all leaders.
    pub(crate) fn prefer_first_zone(&mut self) {
        let leaders = [("zone".to_owned(), "0".to_owned())].into_iter().collect();
        apply(
            &mut self.state,
            Command::SetRule(PlacementRule {
                leaders,
                ..PlacementRule::default()
            }),
        );
        self.coordinator.sync_view(&self.state);
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.tick();
        }
    }

    /// Runs the stores and one iteration of the leader loop.
    pub(crate) fn tick(&mut self) {
        let settings = *self.state.settings();
        if self.now.subsec_nanos() == 0 {
            self.report_stores(&settings);
        }
        for order in std::mem::take(&mut self.orders) {
            self.execute(order);
        }
        let later = self.copies.split_off(&(self.now, GroupId(0), PeerId(0)));
        for (_, id, learner) in std::mem::replace(&mut self.copies, later) {
            let mut report = self.last_report(id);
            report.pending.remove(&learner);
            self.report(report);
        }
        self.plan(&settings);
        self.now += TICK;
    }

    fn plan(&mut self, settings: &Settings) {
        // Only these rounds are known to plan. The others would lower the mean.
        let (is_due, began) = (self.coordinator.wants_plan(), Instant::now());
        self.orders
            .extend(self.coordinator.resend_orders(settings, self.now));
        for decision in self.coordinator.plan_if_due(settings, self.now) {
            let ids = OperatorIds::from_range(&reserve_ids(&mut self.state, OperatorIds::COUNT));
            self.orders
                .extend(self.coordinator.admit(decision, ids, settings, self.now));
            self.rounds.operators += 1;
        }
        self.rounds.longest = self.rounds.longest.max(began.elapsed());
        if is_due {
            self.rounds.count += 1;
            self.rounds.total += began.elapsed();
        }
    }

    fn report_stores(&mut self, settings: &Settings) {
        let unreached = self.lost.iter().map(|store| UnreachableReport {
            store: *store,
            address: String::new(),
            reason: String::new(),
        });
        let stats = StoreStats {
            unreached: unreached.collect(),
            ..StoreStats::default()
        };
        for store in self.stores.iter().filter(|it| !self.lost.contains(it)) {
            self.coordinator
                .on_store_heartbeat(*store, stats.clone(), settings, self.now);
        }
    }

    fn execute(&mut self, order: Order) {
        let mut report = self.last_report(order.region);
        if (report.region.epoch, report.leader) != (order.epoch, order.leader) {
            return;
        }
        let (added, removed) = match order.change {
            Change::AddLearner(learner) => {
                let ends = [order.leader.store, learner.store];
                let busy = ends
                    .iter()
                    .filter_map(|it| self.busy_until.get(it).copied());
                let arrival = busy.fold(self.now, Duration::max) + COPY_TIME;
                self.busy_until.extend(ends.map(|it| (it, arrival)));
                self.copies.insert((arrival, order.region, learner.id));
                report.pending.insert(learner.id);
                (vec![learner], Vec::new())
            }
            Change::Promote(peer) => (vec![peer], Vec::new()),
            Change::Joint { promote, remove } => (promote, remove),
            Change::Remove(peer) => (Vec::new(), vec![peer]),
            Change::TransferLeader(peer) if self.lost.contains(&peer.store) => return,
            Change::TransferLeader(leader) => {
                return self.report(RegionReport {
                    leader,
                    term: Term(report.term.0 + 1),
                    ..report
                });
            }
            Change::Split(_) | Change::Merge(_) => unreachable!("all regions have a medium size"),
        };
        let repaired = removed.iter().filter(|it| self.lost.contains(&it.store));
        self.lost_replicas = self.lost_replicas.saturating_sub(repaired.count());
        let peers = &mut report.region.peers;
        peers.retain(|peer| !added.iter().chain(&removed).any(|it| it.id == peer.id));
        peers.extend(added);
        report.region.epoch.conf_ver += 1;
        self.report(report);
    }

    /// Returns a heartbeat that repeats placement's view, after an election if there is no leader.
    fn last_report(&self, id: GroupId) -> RegionReport {
        let known = &self.coordinator.view().regions[&id];
        let elected = || known.voters().find(|it| !self.lost.contains(&it.store));
        RegionReport {
            region: known.region.clone(),
            leader: known
                .leader
                .or_else(elected)
                .expect("only one zone is lost"),
            term: Term(known.term.0 + u64::from(known.leader.is_none())),
            pending: known.pending.clone(),
            down: BTreeMap::new(),
            stats: RegionStats {
                size_bytes: REGION_BYTES,
                ..RegionStats::default()
            },
        }
    }

    fn report(&mut self, mut report: RegionReport) {
        let lost = report
            .region
            .peers
            .iter()
            .filter(|it| self.lost.contains(&it.store));
        report.down = lost.map(|it| (it.id, TICK)).collect();
        let update = self
            .state
            .route_update(std::slice::from_ref(&report.region));
        if let Some(command) = update.expect("the epoch is the newest") {
            apply(&mut self.state, command);
        }
        let outcome = self
            .coordinator
            .on_region_heartbeat(report, &[], &self.state, self.now);
        self.orders
            .extend(outcome.expect("the term is the newest").orders);
    }

    fn region_ids(&self, is_wanted: impl Fn(&Region) -> bool) -> Vec<GroupId> {
        self.state
            .routes()
            .regions()
            .filter(|it| is_wanted(it))
            .map(|it| it.id)
            .collect()
    }
}

fn apply(state: &mut State, command: Command) {
    let reply = state.apply(command, &mut Vec::new());
    assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
}

fn reserve_ids(state: &mut State, count: u32) -> std::ops::Range<u64> {
    let first = state.next_id();
    apply(state, Command::ReserveIds { count });
    first..state.next_id()
}

/// Returns a region of all keys, with a voter on each of the stores.
fn new_region(state: &mut State, stores: &[StoreId]) -> Region {
    let ids = reserve_ids(state, 1 + ZONES as u32);
    Region {
        id: GroupId(ids.start),
        epoch: RegionEpoch::FIRST,
        peers: ids
            .skip(1)
            .zip(stores)
            .map(|(id, store)| Peer::voter(PeerId(id), *store))
            .collect(),
        ..Region::default()
    }
}

fn store_record(position: usize, id: StoreId) -> StoreRecord {
    let labels = [("zone", position % ZONES), ("host", position)];
    StoreRecord {
        id,
        address: format!("store-{position}.invalid:20160"),
        peer_address: String::new(),
        status_address: String::new(),
        version: String::new(),
        labels: labels
            .map(|(key, value)| (key.to_owned(), value.to_string()))
            .into(),
        incarnation: 1,
        start_number: 1,
        process: 0,
        life: StoreLifecycle::Serving,
    }
}
