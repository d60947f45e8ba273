//! Operators: steps, orders, repeats, time-outs.

use super::*;

/// The next order of region 1's operator, in words, or how it ended.
pub(super) fn step(world: &mut World, now: Duration) -> String {
    let id = GroupId(1);
    let mut operator = world.view.operators.take(id).expect("under way");
    let progress = operator.advance(&world.view, &world.settings, now);
    let text = match progress {
        Progress::Order(order) => {
            assert_eq!(order.epoch, world.view.regions[&id].region.epoch);
            assert_eq!(Some(order.leader), world.view.regions[&id].leader);
            match order.change {
                Change::AddLearner(peer) => format!("add learner {} on {}", peer.id, peer.store),
                Change::Promote(peer) => format!("promote {}", peer.id),
                Change::Joint { promote, remove } => {
                    let ids = |peers: Vec<Peer>| peers[0].id;
                    format!("joint: {} for {}", ids(promote), ids(remove))
                }
                Change::Remove(peer) => format!("remove {}", peer.id),
                Change::TransferLeader(peer) => format!("transfer to {}", peer.id),
                Change::Split(keys) => format!("split at {keys:?}"),
                Change::Merge(target) => format!("merge into {} at {}", target.id, target.epoch),
            }
        }
        Progress::Wait => "wait".into(),
        Progress::Ended(ending) => return ending.to_string(),
    };
    world.view.operators.begin(operator);
    text
}

fn adding() -> World {
    let mut world = World::new(3, 3);
    world.region(1, &[1, 2]);
    world.admit();
    world
}

fn new_peer(world: &mut World, role: PeerRole, pending: bool) {
    world.report(1, 1, |report| {
        let peer = PeerId(10_001);
        report.region.peers.retain(|known| known.id != peer);
        report.region.peers.push(Peer {
            id: peer,
            store: StoreId(3),
            role,
        });
        report.region.epoch.conf_ver += 1;
        report.pending.clear();
        if pending {
            report.pending.insert(peer);
        }
    });
}

#[test]
fn a_replica_is_added_caught_up_and_promoted() {
    let mut world = adding();
    assert_eq!(step(&mut world, NOW), "add learner 10001 on 3");
    assert_eq!(
        step(&mut world, NOW),
        "add learner 10001 on 3",
        "until it is seen"
    );
    new_peer(&mut world, PeerRole::Learner, true);
    assert_eq!(step(&mut world, NOW), "wait", "until it is caught up");
    new_peer(&mut world, PeerRole::Learner, false);
    assert_eq!(step(&mut world, NOW), "promote 10001");
    assert_eq!(step(&mut world, NOW), "promote 10001");
    new_peer(&mut world, PeerRole::Voter, false);
    assert_eq!(step(&mut world, NOW), "success");
}

#[test]
fn an_operator_skips_completed_steps() {
    let mut world = adding();
    new_peer(&mut world, PeerRole::Voter, false);
    assert_eq!(step(&mut world, NOW), "success");
}

#[test]
fn orders_are_sent_to_the_current_leader() {
    let mut world = adding();
    world.report(1, 2, |_| ());
    assert_eq!(
        step(&mut world, NOW),
        "add learner 10001 on 3",
        "checked against the new leader"
    );
    world.known(1).leader = None;
    assert_eq!(step(&mut world, NOW), "wait");
}

#[test]
fn the_step_timeout_grows_with_the_region_size() {
    let mut world = adding();
    assert_eq!(
        step(&mut world, NOW + Duration::from_mins(1)),
        "add learner 10001 on 3"
    );
    assert_eq!(step(&mut world, NOW + Duration::from_secs(61)), "timeout");
    let mut large = adding();
    large.known(1).stats.size_bytes = 100 << 20;
    assert_eq!(
        step(&mut large, NOW + Duration::from_secs(159)),
        "add learner 10001 on 3"
    );
    assert_eq!(step(&mut large, NOW + Duration::from_secs(161)), "timeout");
}

#[test]
fn the_step_timeout_starts_when_the_previous_step_ends() {
    let mut world = adding();
    new_peer(&mut world, PeerRole::Learner, false);
    assert_eq!(
        step(&mut world, NOW + Duration::from_secs(50)),
        "promote 10001"
    );
    assert_eq!(
        step(&mut world, NOW + Duration::from_secs(100)),
        "promote 10001"
    );
    assert_eq!(step(&mut world, NOW + Duration::from_secs(111)), "timeout");
}

#[test]
fn a_conflicting_region_change_cancels_the_operator() {
    let mut other_peer = adding();
    other_peer.learner(1, 3);
    assert_eq!(step(&mut other_peer, NOW), "cancelled");
    let mut vanished = adding();
    new_peer(&mut vanished, PeerRole::Learner, false);
    assert_eq!(step(&mut vanished, NOW), "promote 10001");
    vanished.known(1).region.peers.pop();
    assert_eq!(step(&mut vanished, NOW), "cancelled");
    let mut gone = adding();
    gone.view.regions.clear();
    assert_eq!(step(&mut gone, NOW), "cancelled");
}

#[test]
fn a_concurrent_split_does_not_cancel_a_replica_addition() {
    let mut world = adding();
    world.known(1).region.epoch.version += 1;
    assert_eq!(step(&mut world, NOW), "add learner 10001 on 3");
}

#[test]
fn a_decision_for_an_older_epoch_starts_no_operator() {
    let mut world = World::new(3, 3);
    world.region(1, &[1, 2]);
    let decision = world.plan().remove(0);
    world.known(1).region.epoch.conf_ver += 1;
    let ids = OperatorIds::from_range(&(1..9));
    let begun = Operator::new(ids, decision, &world.view, &world.settings, NOW);
    assert_eq!(begun, None);
}

#[test]
fn a_leader_is_transferred_only_to_a_healthy_voter() {
    let mut world = World::new(2, 2);
    for id in 1..=3 {
        world.region(id, &[1, 2]);
    }
    world.admit();
    assert_eq!(step(&mut world, NOW), "transfer to 102");
    world.report(1, 2, |_| ());
    let mut sick = World::new(2, 2);
    for id in 1..=3 {
        sick.region(id, &[1, 2]);
    }
    sick.admit();
    sick.silent_for(2, 6);
    assert_eq!(step(&mut sick, NOW), "cancelled");
    assert_eq!(step(&mut world, NOW), "success");
}

#[test]
fn a_surplus_leader_transfers_leadership_and_is_then_removed() {
    let mut world = World::new(2, 1);
    world.region(1, &[1, 2]);
    world.join(1, StoreLifecycle::Leaving);
    world.admit();
    assert_eq!(step(&mut world, NOW), "transfer to 102");
    world.report(1, 2, |_| ());
    assert_eq!(step(&mut world, NOW), "remove 101");
    world.report(1, 2, |report| {
        report.region.peers.remove(0);
        report.region.epoch.conf_ver += 1;
    });
    assert_eq!(step(&mut world, NOW), "success");
}

/// If the peer to be removed was elected in the meantime, leadership first moves to a healthy
/// voter.
#[test]
fn a_peer_elected_during_its_removal_transfers_leadership_first() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3, 4]);
    world.admit();
    assert_eq!(step(&mut world, NOW), "remove 104");
    world.report(1, 4, |_| ());
    assert_eq!(step(&mut world, NOW), "transfer to 101");
    world.report(1, 1, |_| ());
    assert_eq!(step(&mut world, NOW), "remove 104");
    world.silent_for(2, 6);
    world.silent_for(3, 6);
    assert_eq!(step(&mut world, NOW), "cancelled", "it is needed now");
}

#[test]
fn snapshot_progress_extends_the_learner_timeout() {
    let mut world = adding();
    let store = world.view.stores.get_mut(&StoreId(3)).expect("known");
    store.transferred_at = NOW + Duration::from_secs(50);
    assert_eq!(
        step(&mut world, NOW + Duration::from_secs(110)),
        "add learner 10001 on 3"
    );
    assert_eq!(step(&mut world, NOW + Duration::from_secs(111)), "timeout");
}
