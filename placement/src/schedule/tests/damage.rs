//! D6: a damaged peer is replaced under a new id, never repaired in place.

use std::assert_matches;

use super::*;

#[test]
fn a_damaged_voter_is_replaced_elsewhere() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3]);
    world.damage(2, [1]);
    assert_eq!(world.planned(), ["1: move 2 to 4 (damaged-replica)"]);
    world.damage(2, []);
    assert_eq!(
        world.planned(),
        [""; 0],
        "its store has another peer by now"
    );
}

/// If every store has a peer, the damaged one is removed first, and its store gets a peer with a
/// new id. The store's report on the old peer does not immediately apply to the new one. If the
/// reports continue, the new peer counts as damaged too (`sim --seed 88029`).
#[test]
fn a_damaged_voter_is_rebuilt_in_place_without_a_spare_store() {
    let mut world = World::new(3, 3);
    world.region(1, &[1, 2, 3]);
    world.damage(3, [1]);
    assert_eq!(world.planned(), ["1: remove from 3 (damaged-replica)"]);
    world.known(1).region.peers.pop();
    assert_eq!(world.planned(), ["1: add on 3 (missing-replica)"]);
    let successor = Peer::voter(PeerId(999), StoreId(3));
    world.known(1).region.peers.push(successor);
    world.damage(3, [1]);
    assert_eq!(world.planned(), [""; 0], "the report may be of 103");
    world.damage(3, [1]);
    assert_eq!(world.planned(), ["1: remove from 3 (damaged-replica)"]);
}

#[test]
fn a_damaged_voter_is_rebuilt_in_place_if_the_spare_store_is_full() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3]);
    world.damage(3, [1]);
    world.stats(4, |stats| stats.is_out_of_space = true);
    assert_eq!(world.planned(), ["1: remove from 3 (damaged-replica)"]);
}

#[test]
fn a_damaged_voter_stays_if_the_spare_store_is_busy_or_peers_are_unhealthy() {
    let worlds: [fn(&mut World); 4] = [
        // The fourth store takes no more for the moment.
        |world| world.stats(4, |stats| stats.is_busy = true),
        |world| {
            world.silent_for(4, 60);
            world.silent_for(2, 60);
        },
        |world| {
            world.silent_for(4, 60);
            world.damage(2, [1]);
        },
        |world| {
            world.silent_for(4, 60);
            let peer = PeerId(102);
            world.report(1, 1, |report| {
                report.pending.insert(peer);
            });
        },
    ];
    for (position, edit) in worlds.into_iter().enumerate() {
        let mut world = World::new(4, 3);
        world.region(1, &[1, 2, 3]);
        world.damage(3, [1]);
        edit(&mut world);
        assert_eq!(world.planned(), [""; 0], "case {position}");
    }
}

#[test]
fn a_damaged_learner_is_removed_instead_of_promoted() {
    let mut world = World::new(3, 3);
    world.region(1, &[1, 2]);
    world.learner(1, 3);
    world.damage(3, [1]);
    assert_eq!(world.planned(), ["1: remove from 3 (damaged-replica)"]);
    world.admit();
    let operator = world.operator();
    assert_eq!(operator.steps[0].to_string(), "remove 103 from store 3");
}

/// No operator, not even a manual one, waits for a peer that never catches up. Neither the operator
/// nor the hands-off period blocks the rule that removes the peer.
#[test]
fn an_operator_does_not_wait_for_a_damaged_peer() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3]);
    world.damage(2, [1]);
    world.admit();
    let mut operator = world.view.operators.take(GroupId(1)).expect("a move");
    let new = match operator.steps[0] {
        Step::AddLearner { peer, .. } => peer,
        ref other => panic!("a move begins with a learner, not with {other}"),
    };
    world.damage(2, []);
    let learner = Peer::learner(new, StoreId(4));
    world.known(1).region.peers.push(learner);
    world.known(1).pending.insert(new);
    let progress = operator.advance(&world.view, &world.settings, NOW);
    assert_eq!(progress, Progress::Wait, "a learner that catches up");
    world.damage(4, [1]);
    let cancelled = Progress::Ended(OperatorOutcome::Cancelled(CancelCause::PeerDamaged {
        peer: new,
    }));
    let progress = operator.advance(&world.view, &world.settings, NOW);
    assert_eq!(progress, cancelled);
    world.view.start_cooldown_after_removal(GroupId(1), NOW);
    assert_eq!(world.planned(), ["1: remove from 4 (damaged-replica)"]);
}

/// A region too small to have a middle is never split, and the order is repeated until the
/// operator's time is up; a peer that was damaged meanwhile need not wait for that.
#[test]
fn a_split_does_not_delay_replacing_a_damaged_peer() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3]);
    let request = ManualRequest::Split { keys: Vec::new() };
    let decision = decide(&world.view, &world.settings, GroupId(1), &request, NOW);
    let mut operator = Operator::new(
        OperatorIds::from_range(&(7..15)),
        decision.expect("all is well"),
        &world.view,
        &world.settings,
        NOW,
    )
    .expect("of this epoch");
    let progress = operator.advance(&world.view, &world.settings, NOW);
    assert_matches!(progress, Progress::Order(_));
    world.damage(2, [1]);
    let cause = CancelCause::PeerDamaged { peer: PeerId(102) };
    let progress = operator.advance(&world.view, &world.settings, NOW);
    assert_eq!(progress, Progress::Ended(OperatorOutcome::Cancelled(cause)));
    assert_eq!(world.planned(), ["1: move 2 to 4 (damaged-replica)"]);
    let refusal = decide(&world.view, &world.settings, GroupId(1), &request, NOW);
    assert_eq!(
        refusal.expect_err("first things first").to_string(),
        "peer 102 of region 1 on store 2 is damaged: try again once it has been replaced \
         automatically"
    );
}

/// Returns a cluster whose region 1 is led from store 1 and is unreadable on the given stores.
fn unreadable_on(stores: u64, damaged: &[u64]) -> World {
    let mut world = World::new(stores, 3);
    world.region(1, &[1, 2, 3]);
    for store in 1..=3 {
        let peer = damaged
            .contains(&store)
            .then_some((GroupId(1), PeerId(100 + store)));
        world.stats(store, |it| {
            it.integrity.get_or_insert_default().unreadable.extend(peer)
        });
    }
    world
}

/// Lets every store that is asked to verify region 1 find it intact, and returns those stores.
fn verify(world: &mut World) -> Vec<u64> {
    let cluster = Cluster::new(&world.view, &world.settings, NOW);
    let asked: Vec<u64> = (1..=3)
        .filter(|it| !cluster.regions_to_verify(StoreId(*it)).is_empty())
        .collect();
    for store in &asked {
        world.stats(*store, |it| {
            it.integrity.get_or_insert_default().intact = [PeerId(100 + store)].into()
        });
    }
    asked
}

#[test]
fn an_unreadable_voter_stays_until_another_replica_is_verified() {
    for (damaged, asked) in [(&[2][..], &[1, 3][..]), (&[2, 3], &[1])] {
        let mut world = unreadable_on(3, damaged);
        assert_eq!(world.planned(), [""; 0]);
        assert_eq!(verify(&mut world), asked);
        assert_eq!(world.planned(), ["1: remove from 2 (damaged-replica)"]);
        world.admit();
        let mut operator = world.view.operators.take(GroupId(1)).expect("a removal");
        let progress = operator.advance(&world.view, &world.settings, NOW);
        assert_matches!(progress, Progress::Order(_));
        world.known(1).region.peers.remove(1);
        assert_eq!(world.planned(), ["1: add on 2 (missing-replica)"]);
    }
}

#[test]
fn a_store_without_a_report_on_integrity_does_not_count_as_verified() {
    let mut world = World::new(3, 3);
    world.region(1, &[1, 2, 3]);
    world.report_damage(3, [1]);
    assert_eq!(world.planned(), [""; 0]);
    assert_eq!(verify(&mut world), [1, 2]);
    assert_eq!(world.planned(), ["1: remove from 3 (damaged-replica)"]);
}

#[test]
fn an_unreadable_leader_hands_over_before_it_is_replaced() {
    let world = unreadable_on(4, &[1, 2]);
    let action = Action::TransferLeader {
        from: StoreId(1),
        to: StoreId(3),
    };
    assert_eq!(plan(&world.view, &world.settings, NOW)[0].action, action);
}

#[test]
fn an_unreadable_voter_stays_if_its_data_or_its_vote_is_needed() {
    let mut short_of_votes = unreadable_on(3, &[2]);
    short_of_votes.silent_for(3, 60);
    for mut world in [
        unreadable_on(3, &[1, 2, 3]),
        unreadable_on(4, &[1, 2, 3]),
        short_of_votes,
    ] {
        assert_eq!(verify(&mut world), [0; 0]);
        assert_eq!(world.planned(), [""; 0]);
        let cluster = Cluster::new(&world.view, &world.settings, NOW);
        let region = &world.view.regions[&GroupId(1)];
        assert!(!cluster.lacks_majority(region));
        assert!(region.voters().all(|it| !cluster.may_remove(region, it.id)));
    }
}

#[test]
fn no_keys_are_given_up_while_an_unnamed_store_is_silent() {
    let mut world = World::new(3, 1);
    world.silent_for(1, 60);
    world.silent_for(2, 60);
    let loss = Loss {
        silent: vec![StoreId(1)],
        ..Loss::default()
    };
    let check = |it: &World| {
        Cluster::new(&it.view, &it.settings, NOW).check_silent_stores([&loss].into_iter())
    };
    assert_eq!(check(&world), Err(LossRefusal::Unaccounted(StoreId(2))));
    world.join(2, StoreLifecycle::Leaving);
    assert_eq!(check(&world), Ok(()));
}
