//! Tests the eviction of leaders from stores.

use super::*;

fn evict(world: &mut World, store: u64) {
    world.view.evicted.insert(StoreId(store));
}

fn evictions(world: &World) -> Vec<String> {
    let mut lines = world.planned();
    lines.retain(|line| line.contains("evict-leaders"));
    lines
}

#[test]
fn evicted_leaders_move_to_the_stores_with_the_fewest_leaders() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3]);
    world.region(2, &[1, 2, 3]);
    world.region(3, &[2, 1, 4]);
    evict(&mut world, 1);
    assert_eq!(
        evictions(&world),
        [
            "1: leader 1 to 3 (evict-leaders)",
            "2: leader 1 to 2 (evict-leaders)"
        ]
    );
    assert_eq!(
        world.plan()[0].reason.to_string(),
        "evict-leaders: from store 1; store 3 chosen (score 0); not store 1 (its leaders are \
         evicted), not store 4 (has no peer of the region), not store 2 (score 1)"
    );
    world.admit();
    assert_eq!(evictions(&world), [""; 0], "they are under way");
}

#[test]
fn evictions_obey_the_transfer_limit_and_yield_to_repairs() {
    let mut world = World::new(4, 3);
    world.settings.transfers_max = 2;
    world.region(1, &[1, 2]);
    for id in 2..=5 {
        world.region(id, &[1, 2, 3]);
    }
    evict(&mut world, 1);
    let planned = world.planned();
    assert_eq!(evictions(&world).len(), 2, "{planned:?}");
    assert!(planned[0].starts_with("1: add on "), "{planned:?}");
    assert!(planned[1].starts_with("2: leader 1 to "), "{planned:?}");
    assert!(planned[2].starts_with("3: leader 1 to "), "{planned:?}");
}

#[test]
fn no_leader_is_transferred_to_an_evicted_store() {
    let mut world = World::new(3, 3);
    for id in 1..=6 {
        world.region(id, &[2, 1, 3]);
    }
    evict(&mut world, 1);
    let planned = world.planned();
    assert!(!planned.is_empty(), "balance goes on between the others");
    assert!(
        planned.iter().all(|line| line.contains("leader 2 to 3")),
        "{planned:?}"
    );
    let request = ManualRequest::TransferLeader { to: StoreId(1) };
    let refused = decide(&world.view, &world.settings, GroupId(1), &request, NOW);
    assert_eq!(
        refused.expect_err("its leaders are evicted").to_string(),
        "store 1 may not have leaders: name another store, or end that with \
         `store cancel-evict-leader`"
    );
}

#[test]
fn a_blocked_eviction_reports_its_reasons() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3]);
    world.region(2, &[1, 2, 4]);
    world.region(3, &[2, 1, 3]);
    evict(&mut world, 1);
    world.silent_for(2, 60);
    world.silent_for(3, 60);
    let blocked = |world: &World| eviction_blockers(&world.view, &world.settings, StoreId(1), NOW);
    let only = "no other store can lead region 1: store 2 (not up), store 3 (not up), \
                store 1 (its leaders are evicted)";
    assert_eq!(blocked(&world), [only], "store 4 can lead region 2");
    world.view.start_cooldown(GroupId(2), NOW);
    for store in 2..=3 {
        world.beat(store);
    }
    assert_eq!(blocked(&world), [""; 0]);
    assert_eq!(
        evictions(&world),
        [
            "1: leader 1 to 3 (evict-leaders)",
            "2: leader 1 to 4 (evict-leaders)"
        ],
        "a manual command delays no eviction"
    );
}

#[test]
fn leaders_move_from_a_full_store_to_stores_with_space() {
    let mut world = World::new(3, 3);
    world.region(1, &[1, 2, 3]);
    world.region(2, &[3, 1, 2]);
    world.stats(1, |stats| stats.is_out_of_space = true);
    assert_eq!(evictions(&world), ["1: leader 1 to 2 (evict-leaders)"]);
    assert_eq!(
        world.plan()[0].reason.to_string(),
        "evict-leaders: out of space: store 1; store 2 chosen (score 0); not store 1 (no space on its \
         disk), not store 3 (score 1)"
    );
    world.view.start_cooldown(GroupId(1), NOW);
    assert_eq!(evictions(&world).len(), 1, "it takes no writes where it is");
    for request in [
        ManualRequest::TransferLeader { to: StoreId(1) },
        ManualRequest::AddPeer { to: StoreId(4) },
    ] {
        world.join(4, StoreLifecycle::Serving);
        world.beat(4);
        world.stats(4, |stats| stats.is_out_of_space = true);
        let refused = decide(&world.view, &world.settings, GroupId(2), &request, NOW);
        let refused = refused.expect_err("it has no space").to_string();
        assert!(refused.contains("has no space on its disk"), "{refused}");
    }
}

#[test]
fn a_manual_command_keeps_no_leader_on_a_stalled_store() {
    let mut world = World::new(3, 3);
    world.region(1, &[1, 2, 3]);
    world.view.start_cooldown(GroupId(1), NOW);
    world.stats(1, |stats| stats.stalled_ms = Some(5_000));
    assert_eq!(evictions(&world), ["1: leader 1 to 2 (evict-leaders)"]);
}

#[test]
fn leaders_stay_where_no_store_has_space() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2]);
    for store in 1..=4 {
        world.stats(store, |stats| stats.is_out_of_space = true);
    }
    assert_eq!(
        world.planned(),
        [""; 0],
        "no leader moves, no peer is added"
    );
}
