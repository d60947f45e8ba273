//! Stores that lack processor time.

use super::*;
use crate::view::CpuStats;

/// Reports these timer delays twice, and returns whether store 1 is starved.
fn report(world: &mut World, delays_ms: [u64; 3], second: u64) -> bool {
    for (id, ms) in (1..=3).zip(delays_ms).cycle().take(6) {
        let stats = StoreStats {
            cpu: world.view.stores[&StoreId(id)].stats.cpu,
            timer_delay_us: Some(ms * 1_000),
            ..StoreStats::default()
        };
        world.view.on_store_heartbeat(
            StoreId(id),
            stats,
            &world.settings,
            NOW + Duration::from_secs(second),
        );
    }
    world.view.stores[&StoreId(1)].starvation.delay_us.is_some()
}

#[test]
fn only_a_store_that_is_far_later_than_the_others_loses_its_leaders() {
    for (delays_ms, transfers) in [
        ([95, 1, 2], 1),
        ([95, 90, 80], 0),
        ([95, 95, 1], 0),
        ([20, 1, 1], 0),
    ] {
        let mut world = World::new(3, 3);
        world.region(1, &[1, 2, 3]);
        report(&mut world, delays_ms, 0);
        assert_eq!(world.plan().len(), transfers, "{delays_ms:?}");
    }
}

#[test]
fn each_relapse_doubles_the_time_without_leaders() {
    let mut world = World::new(3, 3);
    let penalties = [0, 100, 200, 9_000].map(|start| {
        assert!(report(&mut world, [95, 1, 1], start));
        (1..).find(|later| !report(&mut world, [1; 3], start + later))
    });
    assert_eq!(penalties, [10, 20, 40, 10].map(Some));
}

/// Sets the used and the spare processor time of store 1. The others use a tenth of their one core.
fn set_cpu(world: &mut World, used: u64, spare: u64) {
    for (id, (used, spare)) in (1..).zip([(used, spare), (100, 900), (100, 900)]) {
        world.stats(id, |it| it.cpu = Some(CpuStats { used, spare }));
    }
}

#[test]
fn a_store_that_uses_up_an_ordinary_capacity_is_not_starved() {
    for (used, spare, is_starved) in [
        (1_000, 0, false),
        (600, 400, false),
        (100, 0, true),
        (50, 950, true),
    ] {
        let mut world = World::new(3, 3);
        set_cpu(&mut world, used, spare);
        assert_eq!(
            report(&mut world, [95, 1, 1], 0),
            is_starved,
            "{used} {spare}"
        );
    }
}

#[test]
fn an_idle_store_is_starved_also_if_all_hosts_are_busy() {
    for (used, is_starved) in [(10, true), (80, false)] {
        let mut world = World::new(3, 3);
        for id in 1..=3 {
            world.stats(id, |it| it.cpu = Some(CpuStats { used, spare: 0 }));
        }
        assert_eq!(report(&mut world, [95, 1, 1], 0), is_starved, "{used}");
    }
}

#[test]
fn the_delay_that_follows_an_overload_is_excused_for_ten_seconds() {
    let mut world = World::new(3, 3);
    set_cpu(&mut world, 1_000, 0);
    report(&mut world, [95, 1, 1], 0);
    set_cpu(&mut world, 100, 900);
    let starved_at = (1..).find(|second| report(&mut world, [95, 1, 1], *second));
    assert_eq!(starved_at, Some(10));
}
