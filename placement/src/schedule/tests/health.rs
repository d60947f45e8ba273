//! The classification of regions.

use super::*;

#[test]
fn each_fault_has_its_health_and_its_cause() {
    fn full(world: &mut World, store: u64) {
        world.stats(store, |it| it.is_out_of_space = true);
    }
    fn behind(world: &mut World, leader_age_s: u64) {
        let region = world.known(1);
        region.pending.insert(region.region.peers[1].id);
        region.leader_since = NOW.saturating_sub(Duration::from_secs(leader_age_s));
    }
    let check = |fault: fn(&mut World), state: &str, cause: &str| {
        let mut world = World::new(4, 3);
        world.region(1, &[1, 2, 3]);
        fault(&mut world);
        let found = Cluster::new(&world.view, &world.settings, NOW)
            .diagnosis(&world.view.regions[&GroupId(1)]);
        assert!(
            found.starts_with(&format!("region 1 is {state}")) && found.ends_with(cause),
            "{found}"
        );
    };
    check(|it| it.silent_for(4, 20), "healthy", "healthy");
    check(|it| _ = it.learner(1, 4), "healthy", "healthy");
    check(|it| behind(it, 1), "healthy", "healthy");
    check(|it| behind(it, 3), "degraded", "is catching up");
    check(
        |it| it.silent_for(2, 20),
        "degraded: it serves with 2 of 3",
        "is silent",
    );
    check(|it| it.damage(2, [1]), "degraded", "has a damaged replica");
    check(|it| full(it, 2), "degraded", "has a full disk");
    check(
        |it| it.silent_for(1, 20),
        "unavailable: it has no known leader",
        "is silent",
    );
    check(
        |it| (2..4).for_each(|id| it.silent_for(id, 20)),
        "unavailable: it has no majority",
        "is silent",
    );
    check(
        |it| (2..4).for_each(|id| full(it, id)),
        "unavailable: it serves only reads",
        "has a full disk",
    );
}
