//! Unequal regions on unequal disks.

use tinykv_env::Prng;

use super::*;
use crate::view::{Purpose, SpaceStats};

const MIB: u64 = 1 << 20;
const RESERVE: u64 = 128 * MIB;

impl World {
    /// Gives each store this many MiB above its data and its reserve.
    pub(super) fn set_free_mib(&mut self, free: &[u64]) {
        for (id, free) in (1..).zip(free) {
            let used_bytes = self.view.regions.store_bytes(StoreId(id));
            self.stats(id, |it| {
                (it.used_bytes, it.available_bytes) = (used_bytes, free * MIB + RESERVE);
                it.space = Some(SpaceStats {
                    reserve_bytes: RESERVE,
                    ..SpaceStats::default()
                });
            });
        }
    }

    fn settled(self) -> Simulation {
        let mut simulation = Simulation {
            view: self.view,
            settings: self.settings,
            now: NOW,
            speed: MoveSpeed(None),
            next_id: 1 << 20,
            begun: Vec::new(),
        };
        assert!(simulation.run(|| true), "placement does not settle");
        simulation
    }

    fn shortfall_without(&self, store: u64) -> String {
        Cluster::new(&self.view, &self.settings, NOW)
            .shortfall_without(StoreId(store), Purpose::Planned)
            .to_string()
    }
}

/// Four stores with 30 of 40 regions each. Region `id` avoids store `id % 4 + 1`.
fn four_stores(mib: fn(u64) -> u64, free: [u64; 4]) -> World {
    let mut world = World::new(4, 3);
    for id in 1..=40 {
        world.region(id, &[1, 2, 3].map(|it| (id + it) % 4 + 1));
        world.known(id).stats.size_bytes = mib(id) * MIB;
    }
    world.set_free_mib(&free);
    world
}

fn free_mib(simulation: &Simulation) -> Vec<i64> {
    simulation
        .view
        .stores
        .values()
        .map(|it| (it.stats.available_bytes / MIB).cast_signed() - 128)
        .collect()
}

#[test]
fn equal_counts_of_unequal_regions_are_balanced_in_both() {
    let settled = four_stores(|id| if id % 4 == 0 { 90 } else { 1 }, [9_000; 4]).settled();
    for (store, counts) in settled.view.store_counts() {
        let mib = settled.view.regions.store_bytes(store) / MIB;
        assert!(
            (550..800).contains(&mib) && (29..=31).contains(&counts.regions),
            "{mib} MiB, {counts:?}"
        );
    }
}

#[test]
fn a_low_store_sheds_only_its_excess() {
    let mut world = four_stores(|_| 50, [9_000, 9_000, 9_000, 20]);
    let settled = world.clone().settled();
    assert_eq!((settled.move_count(), free_mib(&settled)[3]), (3, 170));
    assert!(world.planned().iter().all(|it| it.ends_with("(low-space)")));
    world.stats(4, |it| {
        it.space.as_mut().expect("set").garbage_bytes = 200 * MIB
    });
    assert!(world.plan().is_empty(), "its garbage leaves first");
    assert!(
        four_stores(|_| 50, [20; 4]).plan().is_empty(),
        "no store has room"
    );
}

#[test]
fn a_low_store_is_relieved_even_if_the_only_target_is_avoided() {
    let mut world = four_stores(|_| 50, [9_000, 9_000, 9_000, 20]);
    for id in 1..=40 {
        world.view.avoid(GroupId(id), StoreId(id % 4 + 1), NOW);
    }
    assert_eq!(world.plan().len(), 3);
}

#[test]
fn stuck_moves_give_way_to_those_of_other_regions() {
    let mut world = four_stores(|_| 50, [9_000, 9_000, 9_000, 20]);
    world.admit();
    assert_eq!((world.view.operators.len(), world.plan().len()), (3, 0));
    let stuck = Vec::from_iter(world.view.operators.values().cloned());
    world.view.operators = Operators::default();
    for mut operator in stuck {
        operator.progressed_at = NOW - Duration::from_secs(15);
        world.view.operators.begin(operator);
    }
    world.admit();
    assert_eq!((world.view.operators.len(), world.plan().len()), (6, 0));
}

#[test]
fn a_leaving_leader_is_not_succeeded_on_a_store_that_cannot_lead() {
    let faults: [fn(&mut StoreStats); 3] = [
        |it| it.is_out_of_space = true,
        |it| it.stalled_ms = Some(5_000),
        |it| it.is_stopping = true,
    ];
    for fault in faults {
        for (faulty, other) in [(2, 3), (3, 2)] {
            let mut world = World::new(3, 3);
            world.region(1, &[1, 2, 3]);
            world.stats(faulty, fault);
            let region = &world.view.regions[&GroupId(1)];
            let successor = Cluster::new(&world.view, &world.settings, NOW)
                .successor(region, region.leader.expect("a leader").id);
            assert_eq!(successor.map(|it| it.store), Some(StoreId(other)));
        }
    }
}

#[test]
fn only_a_failed_write_reveals_a_quota_and_the_store_is_not_filled_again() {
    for (errors, regions) in [(0, 30), (1, 27)] {
        let mut world = four_stores(|_| 50, [9_000; 4]);
        for is_out_of_space in [true, false] {
            let mut stats = world.view.stores[&StoreId(4)].stats.clone();
            stats.is_out_of_space = is_out_of_space;
            stats.space.as_mut().expect("set").no_space_errors = errors;
            world
                .view
                .on_store_heartbeat(StoreId(4), stats, &world.settings, NOW);
        }
        assert_eq!(
            world.settled().view.store_counts()[&StoreId(4)].regions,
            regions
        );
    }
}

#[test]
fn a_drain_without_room_is_foreseen_and_pauses() {
    assert_eq!(four_stores(|_| 50, [700; 4]).shortfall_without(4), "");
    let mut world = four_stores(|_| 50, [200; 4]);
    assert_eq!(
        world.shortfall_without(4),
        "the new replicas need 1500 MiB, and the stores that may take them have room for 300 MiB"
    );
    world.join(4, StoreLifecycle::Leaving);
    assert_eq!(free_mib(&world.settled()), [100, 100, 100, 500]);
}

#[test]
fn a_finished_move_counts_until_heartbeats_include_it() {
    let mut world = four_stores(|_| 50, [150, 0, 0, 9_000]);
    world.join(4, StoreLifecycle::Leaving);
    world.admit();
    assert_eq!(world.view.operators.len(), 1);
    let operator = world.view.operators.take(GroupId(4)).expect("it runs");
    world.view.record_arrivals(&operator);
    assert!(world.plan().is_empty());
    let request = ManualRequest::AddPeer { to: StoreId(1) };
    let refusal =
        decide(&world.view, &world.settings, GroupId(8), &request, NOW).expect_err("no room");
    assert_eq!(
        refusal.to_string(),
        "the region needs 50 MiB, and store 1 has room for 17 MiB: name another store"
    );
}

#[test]
fn an_overtaken_heartbeat_frees_no_room() {
    let mut world = four_stores(|_| 50, [0; 4]);
    world.join(4, StoreLifecycle::Leaving);
    for (time_ms, free_mib, moves) in [(2_000, 0, 0), (1_000, 150, 0), (3_000, 150, 1)] {
        let stats = StoreStats {
            time_ms,
            available_bytes: RESERVE + free_mib * MIB,
            ..world.view.stores[&StoreId(1)].stats.clone()
        };
        world
            .view
            .on_store_heartbeat(StoreId(1), stats, &world.settings, NOW);
        assert_eq!(world.plan().len(), moves);
    }
}

#[test]
fn random_clusters_settle_without_filling_a_store() {
    for seed in 0..60 {
        let mut random = Prng::new(seed);
        let (stores, regions) = (random.between(4, 8), random.between(10, 80));
        let (mut world, holders) = (World::new(stores, 3), random.between(3, stores));
        if random.chance(3) {
            world.set_zones("abcaabca");
        }
        for id in 1..=regions {
            let first = random.below(holders);
            world.region(id, &[0, 1, 2].map(|it| (first + it) % holders + 1));
            let most = *random.pick(&[1, 20, 96, 96, 400]).expect("not empty");
            world.known(id).stats.size_bytes = random.below(most * MIB);
        }
        world.set_free_mib(&Vec::from_iter((0..stores).map(|_| 16 << random.below(12))));
        if random.chance(2) {
            world.join(1, StoreLifecycle::Leaving);
        }
        let settled = world.settled();
        assert!(free_mib(&settled).iter().all(|it| *it >= 0), "seed {seed}");
        assert!(
            settled.move_count() <= 3 * regions,
            "seed {seed}: {} moves",
            settled.move_count()
        );
    }
}
