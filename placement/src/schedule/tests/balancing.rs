//! Balance of regions: above a tolerance, never back and forth, never at the cost of a repair.

use super::*;

/// Region ids from `first` on, `count` of them, on the same stores.
fn regions(world: &mut World, first: u64, count: u64, stores: &[u64]) {
    for id in first..first + count {
        world.region(id, stores);
    }
}

fn moves(world: &World) -> Vec<String> {
    let mut lines = world.planned();
    lines.retain(|line| line.contains("balance-regions"));
    lines
}

/// Carries out what the plan says at once, until it says nothing more; returns how many moves
/// that took.
fn settle(world: &mut World) -> usize {
    let mut done = 0;
    loop {
        let planned = world.plan();
        let mut moved = false;
        for decision in planned {
            let Action::ReplaceReplica { old, to, .. } = decision.action else {
                continue;
            };
            let id = decision.region.0;
            world.next_peer += 1;
            let peer = Peer::voter(PeerId(world.next_peer), to);
            let known = world.known(id);
            let led = known.leader.is_some_and(|leader| leader.id == old);
            known.region.peers.retain(|known| known.id != old);
            known.region.peers.push(peer);
            known.region.epoch.conf_ver += 2;
            if led {
                known.leader = Some(peer);
            }
            moved = true;
            done += 1;
            assert!(done < 1_000, "it never comes to rest");
        }
        if !moved {
            return done;
        }
    }
}

#[test]
fn balancing_fills_a_new_store_and_then_stops() {
    let mut world = World::new(4, 3);
    regions(&mut world, 1, 8, &[1, 2, 3]);
    assert_eq!(moves(&world).len(), 4, "so many at once");
    settle(&mut world);
    let counts = world.view.store_counts();
    let held: Vec<u32> = counts.values().map(|counts| counts.regions).collect();
    let (most, fewest) = (held.iter().max(), held.iter().min());
    assert!(
        most.zip(fewest)
            .is_some_and(|(most, fewest)| most - fewest <= 2),
        "{held:?}"
    );
    assert_eq!(settle(&mut world), 0, "and stays");
}

#[test]
fn a_difference_of_two_regions_is_tolerated() {
    let mut world = World::new(2, 1);
    regions(&mut world, 1, 3, &[1]);
    regions(&mut world, 4, 1, &[2]);
    assert_eq!(moves(&world), [""; 0]);
    regions(&mut world, 5, 1, &[1]);
    assert_eq!(moves(&world), ["1: move 1 to 2 (balance-regions)"]);
    assert_eq!(settle(&mut world), 1);
}

#[test]
fn the_tolerance_grows_with_the_region_count() {
    let mut world = World::new(2, 1);
    regions(&mut world, 1, 102, &[1]);
    regions(&mut world, 1_000, 97, &[2]);
    assert_eq!(moves(&world).len(), 1, "102 and 97: more than 4");
    assert_eq!(settle(&mut world), 1, "101 and 98");
}

#[test]
fn balancing_prefers_to_move_followers() {
    let mut world = World::new(3, 2);
    world.region(1, &[1, 2]);
    world.region(2, &[1, 2]);
    world.region(3, &[2, 1]);
    let reason = world.plan()[0].reason.to_string();
    assert_eq!(
        moves(&world)[0],
        "3: move 1 to 3 (balance-regions)",
        "{reason}"
    );
    assert_eq!(
        reason,
        "balance-regions: from store 1, regions there 3, regions at the target 0, difference left \
         alone 2; store 3 chosen (score 0); not store 2 (has a peer already)"
    );
}

#[test]
fn balancing_waits_for_repairs_and_for_healthy_stores_and_regions() {
    let edits: [fn(&mut World); 10] = [
        |world| world.silent_for(4, 6),
        |world| world.view.on_stream_ended(StoreId(4)),
        |world| world.stats(4, |stats| stats.is_busy = true),
        |world| world.stats(4, |stats| stats.is_stopping = true),
        |world| world.join(4, StoreLifecycle::Leaving),
        |world| world.settings.additions_per_store_max = 0,
        |world| {
            for id in 1..=8 {
                world.known(id).pending.insert(PeerId(id * 100 + 2));
            }
        },
        |world| {
            for id in 1..=8 {
                world.view.start_cooldown(GroupId(id), NOW);
            }
        },
        |world| {
            for id in 1..=8 {
                world.known(id).leader = None;
            }
        },
        // One region lacks a voter: it goes first.
        |world| world.region(20, &[1, 2]),
    ];
    for (position, edit) in edits.into_iter().enumerate() {
        let mut world = World::new(4, 3);
        regions(&mut world, 1, 8, &[1, 2, 3]);
        assert_eq!(moves(&world).len(), 4);
        edit(&mut world);
        assert_eq!(moves(&world), [""; 0], "case {position}");
    }
}

#[test]
fn balancing_accounts_for_running_operators() {
    let mut world = World::new(2, 1);
    regions(&mut world, 1, 5, &[1]);
    world.admit();
    let in_progress = |world: &World| {
        let operators = world.view.operators.values();
        operators
            .filter(|operator| operator.reason.rule == Rule::BalanceRegions)
            .count()
    };
    assert_eq!(in_progress(&world), 2, "5 and 0 become 3 and 2");
    assert_eq!(moves(&world), [""; 0]);
}

/// Returns six stores with equal shares of regions 1 to 12, which have data. Regions 101 to 130 have just
/// split off on three of them, and are empty.
fn with_new_range() -> World {
    let mut world = World::new(6, 3);
    for id in 1..=12 {
        world.region(id, &[0, 1, 2].map(|it| (id + it) % 6 + 1));
        world.known(id).stats.size_bytes = 10 << 20;
    }
    regions(&mut world, 101, 30, &[1, 2, 3]);
    for id in 101..=130 {
        world.known(id).split_at = Some(NOW);
    }
    world
}

#[test]
fn splitting_an_empty_range_moves_only_its_regions() {
    let mut world = with_new_range();
    regions(&mut world, 50, 1, &[1, 2, 3]);
    let old = |world: &World| Vec::from_iter(world.view.regions.values().take(13).cloned());
    let before = old(&world);
    assert!(settle(&mut world) > 40);
    assert_eq!(old(&world), before, "an older empty region stays too");
}

#[test]
fn regions_with_data_wait_for_empty_ones_that_can_soon_move() {
    let mut scattered = with_new_range();
    scattered.scatter(101..=130);
    assert_eq!(moves(&scattered), [""; 0]);
    let mut world = with_new_range();
    for id in 101..=130 {
        world.known(id).leader = None;
    }
    assert_eq!(moves(&world), [""; 0]);
    for id in 101..=130 {
        world.known(id).split_at = Some(NOW - Duration::from_mins(1));
    }
    assert_eq!(moves(&world).len(), 4, "these may never settle");
}
