//! Load spreads and then stays in place, under all rules together.
//!
//! The model's callers run as fast as the busiest store allows. Its stores report every three seconds
//! with noise, and split a region after five seconds above their threshold or on placement's list.

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::*;
use crate::view::{Amount, CpuStats, TrafficSample};

/// The keys with load, which begin in one region.
const KEYS: std::ops::Range<u64> = 6..1_000_006;
const HOT_KEY: u64 = 400_000;
const SPLIT_QPS: f64 = 2_500.0;
const SEEDS: u8 = 2;

#[derive(Clone, Copy, Debug)]
struct Workload {
    /// The reads per second that one store can serve.
    capacity: f64,
    /// The shares of the calls that write, and that go to `HOT_KEY`.
    writes: f64,
    hot_key: f64,
}

const READS: Workload = Workload {
    capacity: 12_000.0,
    writes: 0.0,
    hot_key: 0.0,
};
const UNIFORM: [Workload; 4] = [
    READS,
    Workload {
        capacity: 3_500.0,
        ..READS
    },
    Workload {
        writes: 0.2,
        ..READS
    },
    Workload {
        writes: 1.0,
        ..READS
    },
];

struct Model {
    cluster: Simulation,
    workload: Workload,
    /// The calls per second from which stores split without a request.
    own_threshold: f64,
    random: TestRng,
    /// The seconds for which each region has been due for a split.
    watched: BTreeMap<GroupId, u32>,
}

fn key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn range(region: &Region) -> [u64; 2] {
    [&region.start, &region.end]
        .map(|key| u64::from_be_bytes(key[..].try_into().expect("a number")))
}

impl Model {
    fn new(stores: u64, workload: Workload, seed: u8) -> Model {
        let mut world = World::new(stores, 3);
        (1..=KEYS.start).for_each(|id| world.region(id, &[1, 2, 3]));
        world.known(KEYS.start).region.end = key(KEYS.end);
        world.stats(1, |it| it.splits.requests_per_s = SPLIT_QPS as u64);
        // The empty regions of a new cluster are never merged.
        (1..KEYS.start).for_each(|id| world.known(id).stats.keys = u64::from(u32::MAX));
        let cluster = Simulation {
            view: world.view,
            settings: Settings {
                split_merge_interval_ms: 30_000,
                ..Settings::default()
            },
            now: NOW,
            // A move takes two seconds.
            speed: MoveSpeed(Some(f64::from(4 << 20))),
            next_id: world.next_peer,
            begun: Vec::new(),
        };
        Model {
            cluster,
            workload,
            own_threshold: f64::INFINITY,
            random: TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]),
            watched: BTreeMap::new(),
        }
    }

    /// Returns a factor between 0.85 and 1.15.
    fn noise(&mut self) -> f64 {
        0.85 + 0.3 * f64::from(self.random.next_u32()) / f64::from(u32::MAX)
    }

    /// Returns the region's share of the calls: that of `HOT_KEY`, and that of all its keys.
    fn share(&self, region: &Region) -> (f64, f64) {
        let [start, end] = range(region).map(|it| it.max(KEYS.start));
        let uniform = (end - start) as f64 / (KEYS.end - KEYS.start) as f64;
        let hot = f64::from((start..end).contains(&HOT_KEY)) * self.workload.hot_key;
        (hot, hot + uniform * (1.0 - self.workload.hot_key))
    }

    /// Returns each store's cost per call. Writes cost more than placement assumes.
    fn costs(&self) -> Vec<f64> {
        let mut costs = vec![0.0; self.cluster.view.stores.len()];
        for known in self.cluster.view.regions.values() {
            for peer in known.voters() {
                let cost = if known.leader == Some(peer) {
                    1.0 + 4.0 * self.workload.writes
                } else {
                    2.3 * self.workload.writes
                };
                costs[peer.store.0 as usize - 1] += cost * self.share(&known.region).1;
            }
        }
        costs
    }

    /// Reports each store's use of its one core, and returns the calls per second.
    fn report_cpu(&mut self) -> f64 {
        let costs = self.costs();
        let highest = costs.iter().copied().fold(0.0, f64::max);
        for (store, cost) in self.cluster.view.stores.values_mut().zip(costs) {
            let used = (1_000.0 * cost / highest) as u64;
            let spare = 1_000_u64.saturating_sub(used);
            store.stats.cpu = Some(CpuStats { used, spare });
        }
        self.workload.capacity / highest
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.cluster
                .advance(self.cluster.now + Duration::from_secs(1));
            let Simulation {
                view,
                settings,
                now,
                ..
            } = &self.cluster;
            let splits = Cluster::new(view, settings, *now).load_splits();
            let regions = Vec::from_iter(view.regions.values().map(|it| it.region.clone()));
            for decision in plan(view, settings, *now) {
                self.cluster.begin(decision);
            }
            let rate = self.report_cpu();
            for region in regions {
                let (hot, share) = self.share(&region);
                let calls = rate * share * self.noise();
                self.report(region.id, calls);
                let request = splits.values().flatten().find(|it| it.region == region.id);
                let is_due = calls >= request.map_or(self.own_threshold, |_| SPLIT_QPS / 10.0);
                let watched = self.watched.entry(region.id).or_default();
                *watched = if is_due { *watched + 1 } else { 0 };
                if *watched > 5 && hot < 0.75 * share {
                    *watched = 0;
                    self.split(&region, request.map_or(2, |it| it.parts));
                }
            }
        }
    }

    fn report(&mut self, id: GroupId, calls: f64) {
        let amount = |share: f64| {
            let keys = (3.0 * calls * share) as u64;
            Amount {
                keys,
                bytes: 130 * keys,
            }
        };
        let sample = TrafficSample {
            read: amount(1.0 - self.workload.writes),
            written: amount(self.workload.writes),
            interval: Duration::from_secs(3),
        };
        let now = self.cluster.now;
        let known = self.cluster.view.regions.get_mut(&id).expect("a region");
        let since = known.leader_since.max(known.split_at.unwrap_or_default());
        if now > since && (now - since).as_secs().is_multiple_of(3) {
            known.flow.record(sample, now);
        }
    }

    fn split(&mut self, region: &Region, parts: u32) {
        let [start, end] = range(region);
        let width = (end - start) as f64 / f64::from(parts);
        let edge = |part| start + (width * (f64::from(part) + 2.0 * (self.noise() - 1.0))) as u64;
        let edges = Vec::from_iter([start].into_iter().chain((1..parts).map(edge)).chain([end]));
        let Simulation {
            view, now, next_id, ..
        } = &mut self.cluster;
        let (leader, mut part) = (view.regions[&region.id].leader, region.clone());
        part.epoch.version += 1;
        for edges in edges.windows(2) {
            (part.start, part.end) = (key(edges[0]), key(edges[1]));
            view.sync_region(&part, &[], *now);
            let known = view.regions.get_mut(&part.id).expect("just added");
            (known.leader, known.leader_since) = (leader, *now);
            part.id = GroupId(*next_id);
            *next_id += 1;
        }
    }

    /// Checks that the least and the most loaded store are near the mean.
    fn assert_spread(&self, seed: u8) {
        let costs = self.costs();
        let mean = costs.iter().sum::<f64>() / costs.len() as f64;
        let shares = Vec::from_iter(costs.iter().map(|it| it / mean));
        let is_spread = shares.iter().all(|it| (0.65..1.25).contains(it));
        assert!(is_spread, "seed {seed}, {:?}: {shares:.2?}", self.workload);
    }

    /// Checks that, after another minute, three minutes bring few operators and regions.
    fn assert_stable(&mut self, seed: u8) {
        self.run(60);
        self.cluster.begun.clear();
        self.run(180);
        let Simulation { view, begun, .. } = &self.cluster;
        let rules = Vec::from_iter(begun.iter().map(|it| it.reason.rule));
        let (regions, stores) = (view.regions.len(), view.stores.len());
        assert!(
            rules.len() <= stores && regions <= 10 * stores,
            "seed {seed}, {:?}: {regions} regions, {rules:?}",
            self.workload
        );
    }
}

#[test]
fn uniform_load_spreads_over_nine_stores_within_a_minute_and_stays() {
    for workload in UNIFORM {
        for seed in 0..SEEDS {
            let mut model = Model::new(9, workload, seed);
            model.run(60);
            model.assert_spread(seed);
            model.assert_stable(seed);
            model.assert_spread(seed);
        }
    }
}

#[test]
fn stores_that_join_under_load_get_their_share_within_a_minute() {
    for workload in UNIFORM {
        for seed in 0..SEEDS {
            let mut model = Model::new(3, workload, seed);
            model.run(40);
            for id in 4..=9 {
                let store = StoreView::from_record(StoreRecord::serving(id), model.cluster.now);
                model.cluster.view.stores.insert(StoreId(id), store);
            }
            model.run(60);
            model.assert_spread(seed);
        }
    }
}

#[test]
fn a_hot_key_gets_a_store_of_its_own_without_endless_splits() {
    for seed in 0..SEEDS {
        let mut model = Model::new(
            9,
            Workload {
                hot_key: 0.3,
                ..READS
            },
            seed,
        );
        model.run(60);
        model.assert_stable(seed);
        let costs = model.costs();
        assert!(costs.iter().all(|it| *it < 0.4), "seed {seed}: {costs:?}");
    }
}

#[test]
fn load_reaches_more_stores_than_one_round_tries() {
    let mut model = Model::new(40, UNIFORM[1], 0);
    model.run(180);
    model.assert_spread(0);
}

#[test]
fn regions_near_the_hot_threshold_do_not_pass_back_and_forth() {
    // The stores' own threshold leaves about 32 regions for each of them.
    let mut model = Model::new(
        4,
        Workload {
            capacity: 55_000.0,
            ..READS
        },
        0,
    );
    model.own_threshold = SPLIT_QPS;
    model.run(150);
    model.assert_spread(0);
    model.cluster.begun.clear();
    model.run(90);
    let rules = Vec::from_iter(model.cluster.begun.iter().map(|it| it.reason.rule));
    assert!(rules.len() <= 8, "{rules:?}");
}

#[test]
fn the_parts_merge_again_after_the_load_ends() {
    let mut model = Model::new(9, READS, 0);
    model.run(60);
    model.workload.capacity = 0.0;
    model.run(240);
    assert_eq!(model.cluster.view.regions.len() as u64, KEYS.start);
}

#[test]
fn load_spreads_only_within_the_placement_rules() {
    let mut model = Model::new(8, UNIFORM[2], 0);
    let view = &mut model.cluster.view;
    for (store, zone) in view.stores.values_mut().zip("abcabcdd".chars()) {
        store.record.labels.insert("zone".into(), zone.into());
    }
    let rule = PlacementRule::parse("", 0, "zone=a", "zone=a,zone=b,zone=c");
    view.rules = std::sync::Arc::new([rule].into_iter().collect());
    model.run(60);
    model.assert_stable(0);
    for (StoreId(store), counts) in model.cluster.view.store_counts() {
        assert_eq!(
            (counts.leaders > 0, counts.regions > 0),
            ([1, 4].contains(&store), store <= 6)
        );
    }
}
