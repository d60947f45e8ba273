//! Tests the scattering of regions on request.

use super::*;

fn scatters(world: &World) -> Vec<String> {
    let mut lines = world.planned();
    lines.retain(|line| line.contains("(scatter)"));
    lines
}

/// Carries out at once what the plan says, until it says nothing more of this.
fn settle(world: &mut World) {
    for _ in 0..1_000 {
        let mut decisions = world.plan();
        decisions.retain(|decision| decision.reason.rule == Rule::Scatter);
        if decisions.is_empty() {
            return;
        }
        for decision in decisions {
            world.next_peer += 1;
            let new_peer = PeerId(world.next_peer);
            let known = world.known(decision.region.0);
            match decision.action {
                Action::ReplaceReplica { old, to, .. } => {
                    let peer = Peer::voter(new_peer, to);
                    let led = known.leader.is_some_and(|leader| leader.id == old);
                    known.region.peers.retain(|known| known.id != old);
                    known.region.peers.push(peer);
                    if led {
                        known.leader = known.region.peers.first().copied();
                    }
                }
                Action::TransferLeader { to, .. } => known.leader = known.region.peer_on(to),
                other => panic!("no part of it: {other:?}"),
            }
        }
    }
    panic!("it never comes to rest");
}

fn spread(world: &World, ids: impl Iterator<Item = u64>) -> Vec<(u32, u32)> {
    let regions = ids.map(|id| &world.view.regions[&GroupId(id)]);
    let held = world.view.store_counts_for(regions);
    held.values()
        .map(|held| (held.regions, held.leaders))
        .collect()
}

#[test]
fn regions_are_scattered_only_on_request() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3]);
    assert_eq!(scatters(&world), [""; 0]);
}

#[test]
fn a_scatter_balances_only_the_requested_regions() {
    let mut world = World::new(6, 3);
    for id in 1..=12 {
        world.region(id, &[1, 2, 3]);
    }
    for id in 13..=24 {
        world.region(id, &[4, 5, 6]);
    }
    world.scatter(1..=12);
    settle(&mut world);
    assert_eq!(
        spread(&world, 1..=12),
        [(6, 2); 6],
        "36 peers and 12 leaders over six stores"
    );
    assert_eq!(
        spread(&world, 13..=24),
        [(0, 0), (0, 0), (0, 0), (12, 12), (12, 0), (12, 0)]
    );
}

#[test]
fn a_scatter_plans_one_operator_per_region_with_a_reason() {
    let mut world = World::new(4, 2);
    for id in 1..=2 {
        world.region(id, &[1, 2]);
    }
    world.scatter([1, 2]);
    let planned = scatters(&world);
    assert_eq!(
        planned,
        ["1: move 1 to 3 (scatter)", "2: move 2 to 4 (scatter)"]
    );
    assert_eq!(
        world.plan()[0].reason.to_string(),
        "scatter: from store 1, peers of the set there 2, peers of the set at the target 0, \
         difference left alone 1; store 3 chosen (score 0); not store 2 (has a peer already), not \
         store 4 (score 0)"
    );
    world.admit();
    assert_eq!(scatters(&world), [""; 0], "both are under way");
}

#[test]
fn a_scatter_obeys_concurrency_limits_and_skips_unhealthy_regions() {
    let mut world = World::new(6, 3);
    for id in 1..=20 {
        world.region(id, &[1, 2, 3]);
        world.known(id).stats.size_bytes = TINY_BYTES;
    }
    world.scatter(1..=20);
    assert_eq!(scatters(&world).len(), 8);
    world.settings.additions_per_store_max = 1;
    let mut moves = scatters(&world);
    moves.retain(|line| line.contains("move"));
    assert_eq!(moves.len(), 3, "one for each new store: {moves:?}");
    for id in 1..=20 {
        world.known(id).pending.insert(PeerId(id * 100 + 2));
    }
    assert_eq!(scatters(&world), [""; 0]);
}

#[test]
fn a_scatter_never_reduces_isolation() {
    let mut world = World::new(3, 2);
    for (store, zone) in [(1, "a"), (2, "b"), (3, "b")] {
        let known = world.view.stores.get_mut(&StoreId(store)).expect("joined");
        known.record.labels.insert("zone".into(), zone.into());
    }
    for id in 1..=6 {
        world.region(id, &[1, 2]);
    }
    world.scatter(1..=6);
    settle(&mut world);
    let held: Vec<u32> = spread(&world, 1..=6).iter().map(|held| held.0).collect();
    assert_eq!(held, [6, 3, 3], "zone a keeps a replica of each");
}

/// Returns six stores, three of which hold all of these regions, with a scatter of them.
fn piled(count: u64) -> World {
    let mut world = World::new(6, 3);
    world.next_peer = 1_000_000;
    (1..=count).for_each(|id| world.region(id, &[1, 2, 3]));
    world.scatter(1..=count);
    world
}

fn progress(world: &mut World, now: Duration) -> ScatterProgress {
    world.view.end_scatters(&world.settings, now);
    Cluster::new(&world.view, &world.settings, now).scatter_progress(None)
}

#[test]
fn regions_that_are_named_one_at_a_time_are_spread_together() {
    let mut world = World::new(6, 3);
    (1..=24).for_each(|id| world.region(id, &[1, 2, 3]));
    for id in 1..=24 {
        world.scatter([id]);
        settle(&mut world);
        assert_eq!(progress(&mut world, NOW), ScatterProgress::default());
    }
    assert_eq!(spread(&world, 1..=24), [(12, 4); 6]);
}

#[test]
fn each_request_is_spread_by_itself() {
    let mut world = piled(12);
    (13..=24).for_each(|id| world.region(id, &[4, 5, 6]));
    world.scatter(13..=24);
    settle(&mut world);
    for ids in [1..=12, 13..=24] {
        let peers = Vec::from_iter(spread(&world, ids).iter().map(|it| it.0));
        assert_eq!(peers, [6; 6]);
    }
    assert_eq!(progress(&mut world, NOW), ScatterProgress::default());
}

#[test]
fn tiny_regions_move_many_at_a_time_and_leave_room_for_repairs() {
    let mut world = piled(200);
    assert_eq!(scatters(&world).len(), 56);
    world.admit();
    world.region(201, &[1, 2]);
    assert_eq!(world.repairs(), ["201: add on 6 (missing-replica)"]);
}

#[test]
fn a_scatter_waits_for_a_store_and_then_fails_with_the_reason() {
    let mut world = piled(12);
    world.stats(6, |it| it.is_stopping = true);
    settle(&mut world);
    let waiting = progress(&mut world, NOW);
    assert!(
        (1..12).contains(&waiting.left) && waiting.failure.is_none(),
        "{waiting:?}"
    );
    let reason = &waiting.blocked_by[0];
    assert!(
        reason.ends_with("to store 6: store 6 (shutting down)"),
        "{reason}"
    );

    let later = NOW + Duration::from_mins(5);
    let mut overdue = world.clone();
    for store in overdue.view.stores.values_mut() {
        store.heard_at = Some(later);
    }
    let failed = progress(&mut overdue, later);
    assert_eq!((failed.left, failed.failure.as_ref()), (0, Some(reason)));

    world.join(6, StoreLifecycle::Leaving);
    let done = progress(&mut world, NOW);
    assert_eq!(
        done,
        ScatterProgress::default(),
        "a draining store does not suit"
    );
}

#[test]
fn a_scatter_fails_at_once_for_pins_or_for_lack_of_room() {
    let mut pinned = piled(12);
    (1..=12).for_each(|id| pinned.pin(id, &[2], 0));
    let mut full = piled(12);
    full.stats(6, |it| it.is_out_of_space = true);
    for (mut world, reason) in [(pinned, "it is pinned"), (full, "no space on its disk")] {
        assert_eq!(progress(&mut world, NOW).left, 12, "other moves come first");
        settle(&mut world);
        let failure = progress(&mut world, NOW).failure.expect("it has failed");
        assert!(failure.contains(reason), "{failure}");
        assert!(!world.view.scatters.contains(GroupId(1)));
        world.scatter(1..=12);
        let again = Cluster::new(&world.view, &world.settings, NOW).scatter_progress(None);
        assert!(again.left > 0 && again.failure.is_none(), "{again:?}");
    }
}

#[test]
fn the_number_of_scatters_is_limited() {
    let mut scatters = Scatters::default();
    let mut begin =
        |ids: &[u64]| scatters.begin(&Vec::from_iter(ids.iter().copied().map(GroupId)), NOW);
    for id in 1..=100 {
        assert_eq!(begin(&[1_000 + id]), Ok(()), "single regions share one");
    }
    for id in 1..64 {
        assert_eq!(begin(&[id, 100 + id]), Ok(()));
    }
    assert_eq!(
        begin(&[64, 164]),
        Err(ManualRefusal::TooManyScatters { count: 64 })
    );
    assert_eq!(begin(&[1, 101]), Ok(()), "it replaces the same request");
}

#[test]
fn a_scatter_soon_fails_for_a_silent_store_and_names_it() {
    // Store 2 has replicas of the regions, and store 6 should get some.
    for store in [2, 6] {
        let mut world = piled(12);
        let reason = format!(
            "store {store} is disconnected: start it again, or see `explain store {store}`"
        );
        world.silent_for(store, 10);
        settle(&mut world);
        assert_eq!(progress(&mut world, NOW).blocked_by, [&*reason]);
        world.silent_for(store, 20);
        assert_eq!(progress(&mut world, NOW).failure, Some(reason));
    }
}

#[test]
fn a_region_that_settles_after_its_move_is_not_reported_as_blocking() {
    let mut world = piled(2);
    let decision = world.plan().remove(0);
    let id = decision.region;
    world.begin(decision);
    let operator = world.view.operators.take(id).expect("it runs");
    world.view.scatters.on_operator_ended(&operator, NOW);
    world.known(id.0).leader = None;
    let settling = progress(&mut world, NOW);
    assert_eq!((settling.left, settling.blocked_by.len()), (2, 0));
}

#[test]
fn a_scatter_starts_few_operators_while_a_tiny_region_moves_slowly() {
    let mut world = piled(200);
    let decision = world.plan().remove(0);
    let id = decision.region;
    world.begin(decision);
    assert_eq!(scatters(&world).len(), 55);
    let mut operator = world.view.operators.take(id).expect("it runs");
    operator.began_at = NOW - Duration::from_secs(5);
    world.view.operators.begin(operator);
    assert_eq!(scatters(&world).len(), 7);
}
