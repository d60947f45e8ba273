//! Tests the reported progress of a drain and the obstacles to it.

use super::*;

fn look(world: &World, store: u64) -> DrainBacklog {
    backlog(&world.view, &world.settings, StoreId(store), NOW)
}

#[test]
fn a_drain_counts_remaining_and_moving_peers() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3]);
    world.region(2, &[2, 1, 3]);
    world.region(3, &[2, 3, 4]);
    world.join(1, StoreLifecycle::Leaving);
    let before = look(&world, 1);
    assert_eq!((before.regions, before.leaders, before.moving), (2, 1, 0));
    assert_eq!(before.blocked_by, [""; 0], "both can go");
    world.admit();
    assert_eq!(look(&world, 1).moving, 2);
    assert_eq!(look(&world, 3).moving, 0);
}

#[test]
fn a_blocked_drain_reports_its_reasons() {
    let mut world = World::new(4, 3);
    for id in 1..=3 {
        world.region(id, &[1, 2, 3]);
    }
    world.join(1, StoreLifecycle::Leaving);
    world.silent_for(4, 60);
    world.known(2).leader = None;
    world.view.start_cooldown(GroupId(3), NOW);
    assert_eq!(
        look(&world, 1).blocked_by,
        [
            "no store can take the peer of region 1 (wanted 3, voters 3, learners 0, healthy 3): \
             store 1 (has a peer already), store 2 (has a peer already), store 3 (has a peer \
             already), store 4 (not up)",
            "region 2 has no known leader",
            "no store can take the peer of region 3 (wanted 3, voters 3, learners 0, healthy 3): \
             store 1 (has a peer already), store 2 (has a peer already), store 3 (has a peer \
             already), store 4 (not up)",
        ]
    );
    world.beat(4);
    assert_eq!(
        world.repairs()[1],
        "3: move 1 to 4 (offline-replica)",
        "a manual command delays no drain"
    );
}

#[test]
fn a_surplus_voter_needed_for_quorum_blocks_a_drain() {
    let mut world = World::new(4, 3);
    world.region(1, &[2, 1, 3, 4]);
    world.join(1, StoreLifecycle::Leaving);
    assert_eq!(look(&world, 1).blocked_by, [""; 0], "it can go");
    for store in [3, 4] {
        world.silent_for(store, 60);
    }
    world.report(1, 2, |report| {
        report.pending = report.region.peers.iter().map(|peer| peer.id).collect();
    });
    let blocked = "no peer of region 1 can go yet: wanted 3, voters 4, learners 0, healthy 0";
    assert_eq!(look(&world, 1).blocked_by, [blocked]);
    world.known(1).leader_since = NOW;
    assert_eq!(look(&world, 1).blocked_by, [""; 0], "the leader is new");
}

#[test]
fn a_drain_proceeds_while_its_store_is_silent() {
    let mut world = World::new(4, 3);
    world.region(1, &[2, 1, 3]);
    world.join(1, StoreLifecycle::Leaving);
    world.silent_for(1, 60);
    assert_eq!(world.repairs(), ["1: move 1 to 4 (offline-replica)"]);
    assert_eq!(look(&world, 1).blocked_by, [""; 0]);
    world.silent_for(1, 601);
    assert_eq!(look(&world, 1).blocked_by, [""; 0]);
    assert_eq!(world.repairs(), ["1: move 1 to 4 (down-replica)"]);
}

#[test]
fn a_draining_store_gets_no_new_peers() {
    let mut world = World::new(4, 3);
    world.region(1, &[2, 3]);
    world.region(2, &[2, 3, 4]);
    world.join(1, StoreLifecycle::Leaving);
    assert_eq!(world.repairs(), ["1: add on 4 (missing-replica)"]);
    let to = StoreId(1);
    let from = StoreId(2);
    let refused = decide(
        &world.view,
        &world.settings,
        GroupId(2),
        &ManualRequest::MovePeer {
            from: Some(from),
            to: Some(to),
        },
        NOW,
    );
    let sentence = refused.expect_err("it leaves").to_string();
    assert_eq!(sentence, "store 1 is offline: name a store that is up");
}

#[test]
fn a_move_queued_by_the_addition_limit_is_not_reported_as_blocked() {
    let mut world = World::new(4, 3);
    world.settings.additions_per_store_max = 1;
    for id in 1..=2 {
        world.region(id, &[1, 2, 3]);
    }
    world.join(1, StoreLifecycle::Leaving);
    world.admit();
    assert_eq!(world.view.operators.len(), 1);
    assert_eq!(look(&world, 1).blocked_by, [""; 0]);
}
