//! Clusters with more regions or stores than one plan examines.

use super::*;

#[test]
fn a_lost_store_is_repaired_at_once_and_other_regions_in_their_turn() {
    let (mut world, last) = (World::new(4, 1), WINDOW_REGIONS as u64 + 2);
    (1..=last - 2).for_each(|id| world.region(id, &[1]));
    world.region(last - 1, &[2, 3]);
    world.region(last, &[2, 4]);
    world.silent_for(4, 700);
    let repaired = |world: &World| Vec::from_iter(world.plan().iter().map(|it| it.region.0));
    assert_eq!(repaired(&world), [last]);
    world.view.advance_patrol(NOW);
    assert_eq!(repaired(&world), [last - 1, last]);
}

#[test]
fn more_stores_run_more_operators_with_bounded_records() {
    let mut world = World::new(48, 3);
    world.next_peer = 1_000_000;
    (1..=250).for_each(|id| world.region(id, &[1, 2]));
    for running in [64, 128, 192, 192] {
        world.admit();
        assert_eq!(world.view.operators.len(), running);
    }
    for operator in world.view.operators.values() {
        let stores = &operator.scores.stores;
        assert!(stores.len() < 40 && operator.reason.rejected.len() < 40);
        assert!(stores.iter().any(|(_, before, after)| before < after));
    }
}

#[test]
fn a_store_is_filled_although_many_emptier_ones_cannot_be() {
    let mut world = World::new(60, 1);
    world.set_zones(&format!("a{}a", "b".repeat(58)));
    world.set_rules([PlacementRule::parse("", 0, "", "zone=a")]);
    (1..=5).for_each(|id| world.region(id, &[1]));
    assert!((0..50).any(|_| {
        world.view.advance_patrol(NOW);
        world
            .planned()
            .contains(&"1: move 1 to 60 (balance-regions)".to_owned())
    }));
}

#[test]
fn the_work_of_a_store_follows_reports_transfers_and_silence() {
    let mut world = World::new(2, 2);
    world.region(1, &[1, 2]);
    let work = |world: &World| [1, 2].map(|it| world.view.regions.store_work_kib(StoreId(it)));
    assert_eq!(work(&world), [0, 0]);
    let mut sample = crate::view::TrafficSample {
        interval: Duration::from_secs(1),
        ..Default::default()
    };
    sample.read.bytes = 100 << 10;
    world
        .view
        .regions
        .update(GroupId(1), |it| it.flow.record(sample, NOW));
    assert_eq!(work(&world), [100, 0]);
    world
        .view
        .regions
        .update(GroupId(1), |it| it.leader = it.region.peer_on(StoreId(2)));
    assert_eq!(
        (work(&world), world.view.regions.busiest().count()),
        ([0, 100], 1)
    );
    world.view.advance_patrol(NOW + Duration::from_mins(1));
    assert_eq!(
        (work(&world), world.view.regions.busiest().count()),
        ([0, 0], 0)
    );
}
