//! The reasons that decisions give for the stores that they reject are true.

use tinykv_env::Prng;

use super::*;

/// Returns a cluster with some of every kind of trouble.
fn troubled(random: &mut Prng) -> World {
    let stores = random.between(4, 7);
    let mut world = World::new(stores, 3);
    if random.chance(2) {
        world.set_zones("abcabca");
        let leaders = if random.chance(2) { "zone=b" } else { "" };
        world.set_rules([PlacementRule::parse("", 0, leaders, "")]);
    }
    for id in 1..=20 {
        let first = random.below(2);
        world.region(id, &[1, 2, 3].map(|it| first + it));
        let store = random.between(1, stores);
        match random.below(8) {
            0 => world.known(id).pending.extend([PeerId(id * 100 + 3)]),
            1 => world.pin(id, &[2], 3),
            2 => world.view.avoid(GroupId(id), StoreId(store), NOW),
            _ => {}
        }
    }
    let store = random.between(1, stores);
    match random.below(6) {
        0 => world.join(store, StoreLifecycle::Leaving),
        1 => world.view.evicted.extend([StoreId(store)]),
        2 => world.stats(store, |it| it.is_stopping = true),
        3 => world.silent_for(store, 700),
        4 => world.scatter(1..=20),
        _ => {}
    }
    world
}

#[test]
fn every_reason_against_a_store_is_true() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..200 {
        let world = troubled(&mut Prng::new(seed));
        let cluster = Cluster::new(&world.view, &world.settings, NOW);
        for decision in world.plan() {
            let (region, reason) = (&world.view.regions[&decision.region], &decision.reason);
            let is_transfer = matches!(decision.action, Action::TransferLeader { .. });
            for RejectedStore { store, why } in reason.rejected.iter().copied() {
                let (peer, known) = (region.region.peer_on(store), &world.view.stores[&store]);
                let is_true = match why {
                    Rejection::HasPeer => peer.is_some(),
                    Rejection::NoPeer => peer.is_none(),
                    Rejection::NotCaughtUp => peer.is_some_and(|it| !region.is_caught_up(it.id)),
                    Rejection::NotUp => known.heard_at < Some(NOW),
                    Rejection::Draining => known.record.life == StoreLifecycle::Leaving,
                    Rejection::Stopping => known.stats.is_stopping,
                    Rejection::Evicted => world.view.evicted.contains(&store),
                    Rejection::Avoided => cluster.is_avoided(decision.region, store),
                    Rejection::PlacementRule => !cluster.is_preferred(region, store),
                    Rejection::Pinned => cluster.has_pinned_replica(region),
                    Rejection::Isolation => !known.record.labels.is_empty(),
                    Rejection::AdditionLimit => !is_transfer,
                    // The lowest score wins.
                    Rejection::Score(score) => {
                        peer.is_some() == is_transfer
                            && reason.chosen.is_some_and(|(_, best)| best <= score)
                    }
                    _ => false,
                };
                assert!(is_true, "seed {seed}, store {store}: {reason}");
                seen.insert(why.to_string());
            }
        }
    }
    for why in [
        Rejection::NoPeer,
        Rejection::NotCaughtUp,
        Rejection::Avoided,
        Rejection::Draining,
    ] {
        assert!(seen.contains(&why.to_string()), "{why}");
    }
}
