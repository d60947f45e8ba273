//! Stores that placement hears, but on which a new replica cannot be built.

use super::*;
use crate::view::UnreachableReport;

/// Makes `from` report that it cannot reach `store`.
fn cut(world: &mut World, from: u64, store: u64) {
    let unreached = UnreachableReport {
        store: StoreId(store),
        address: "kv-2.example:20160".into(),
        reason: "no such name".into(),
    };
    let stats = StoreStats {
        unreached: vec![unreached],
        ..StoreStats::default()
    };
    let settings = world.settings;
    world
        .view
        .on_store_heartbeat(StoreId(from), stats, &settings, NOW);
}

/// Advances the operator of region 1.
fn progress(world: &mut World) -> order::Progress {
    let mut operator = world.view.operators.take(GroupId(1)).expect("under way");
    let progress = operator.advance(&world.view, &world.settings, NOW);
    world.view.operators.begin(operator);
    progress
}

#[test]
fn a_replica_is_not_built_where_the_leader_cannot_reach_it() {
    let mut world = World::new(4, 2);
    world.region(1, &[1]);
    world.region(2, &[3, 4]);
    assert_eq!(world.repairs(), ["1: add on 2 (missing-replica)"]);
    world.admit();
    let learner = world.view.operators.get(&GroupId(1)).expect("begun").steps[0].clone();
    let Step::AddLearner { peer, .. } = learner else {
        panic!("{learner:?}");
    };
    let region = &mut world.known(1).region;
    region.peers.push(Peer::learner(peer, StoreId(2)));
    world.known(1).pending.insert(peer);
    assert_eq!(progress(&mut world), order::Progress::Wait);
    cut(&mut world, 1, 2);
    assert_eq!(
        progress(&mut world),
        order::Progress::Ended(OperatorOutcome::Cancelled(CancelCause::StoreUnreachable {
            store: StoreId(2),
            from: StoreId(1),
        }))
    );
    world.view.operators.take(GroupId(1));
    assert_eq!(world.repairs(), ["1: remove from 2 (extra-learner)"]);
    world.known(1).region.peers.pop();
    assert_eq!(world.repairs(), ["1: add on 3 (missing-replica)"]);
    let reason = world.plan()[0].reason.to_string();
    assert!(
        reason.contains("not store 2 (other stores cannot reach it)"),
        "{reason}"
    );
}

#[test]
fn an_unreachable_learner_stays_if_there_is_no_other_store() {
    let mut world = World::new(2, 2);
    world.region(1, &[1]);
    let learner = world.learner(1, 2);
    world.known(1).pending.insert(learner);
    cut(&mut world, 1, 2);
    assert_eq!(world.repairs(), ["1: promote on 2 (unfinished-replica)"]);
    world.admit();
    assert_eq!(
        progress(&mut world),
        order::Progress::Wait,
        "it may be reached again"
    );
}

#[test]
fn a_store_on_which_an_operator_got_stuck_is_chosen_last() {
    let mut world = World::new(4, 2);
    world.region(1, &[1]);
    world.region(2, &[3, 4]);
    world.view.avoid(GroupId(1), StoreId(2), NOW);
    assert_eq!(world.repairs(), ["1: add on 3 (missing-replica)"]);
    let reason = world.plan()[0].reason.to_string();
    assert!(
        reason.contains("not store 2 (an operator recently got stuck on it)"),
        "{reason}"
    );
    for store in [3, 4] {
        world.silent_for(store, 60);
    }
    assert_eq!(
        world.repairs(),
        ["1: add on 2 (missing-replica)"],
        "better than none"
    );
}

#[test]
fn a_move_to_a_store_that_has_filled_is_cancelled_unless_the_region_needs_it() {
    let mut world = World::new(3, 2);
    world.region(1, &[1]);
    world.admit();
    world.stats(2, |stats| stats.is_busy = true);
    let begun = world.view.operators.take(GroupId(1)).expect("it runs");
    let cancelled = order::Progress::Ended(OperatorOutcome::Cancelled(CancelCause::StoreFull {
        store: StoreId(2),
    }));
    for (had_all_voters, waited_s, is_cancelled) in
        [(true, 14, false), (true, 15, true), (false, 15, false)]
    {
        let mut operator = begun.clone();
        operator.had_all_voters = had_all_voters;
        let now = NOW + Duration::from_secs(waited_s);
        let progress = operator.advance(&world.view, &world.settings, now);
        assert_eq!(progress == cancelled, is_cancelled, "{progress:?}");
    }
}

#[test]
fn draining_a_store_cancels_its_addition_and_removes_the_learner() {
    let mut world = World::new(3, 2);
    world.region(1, &[1]);
    world.admit();
    world.join(2, StoreLifecycle::Leaving);
    let store = StoreId(2);
    assert_eq!(
        progress(&mut world),
        order::Progress::Ended(OperatorOutcome::Cancelled(CancelCause::StoreDraining {
            store
        }))
    );
    world.view.operators.take(GroupId(1));
    let learner = world.learner(1, 2);
    world.known(1).pending.insert(learner);
    assert_eq!(world.repairs(), ["1: remove from 2 (extra-learner)"]);
}

#[test]
fn a_voter_long_unreachable_from_its_leader_is_replaced() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3]);
    let miss = |world: &mut World, seconds| {
        world.report(1, 1, |report| {
            let silence = Duration::from_secs(seconds);
            report.down = BTreeMap::from([(PeerId(102), silence)]);
        });
    };
    miss(&mut world, 500);
    assert_eq!(world.repairs(), [""; 0]);
    miss(&mut world, 700);
    assert_eq!(world.repairs(), ["1: move 2 to 4 (down-replica)"]);
}
