//! The scheduler under placement rules.

use std::assert_matches;

use proptest::prelude::*;

use super::*;

/// Draws rules for the cluster and for the regions 1 to 4, in the zones a to c.
pub(super) fn rules() -> impl Strategy<Value = Vec<PlacementRule>> {
    let replicas = prop::sample::select(&[0, 1, 3, 5][..]);
    let rule = (0..5_u64, replicas, "(zone=[a-c])?", "(zone=[a-c],){0,3}").prop_map(
        |(id, replicas, leaders, required)| match id {
            0 => PlacementRule::parse("", 0, &leaders, &required),
            _ => PlacementRule::parse(id.to_be_bytes(), replicas, &leaders, &required),
        },
    );
    prop::collection::vec(rule, 1..4)
}

/// Returns stores in these zones, with a rule for the cluster.
fn ruled(zones: &str, leaders: &str, required: &str) -> World {
    let mut world = World::new(zones.len() as u64, 3);
    world.set_zones(zones);
    world.set_rules([PlacementRule::parse("", 0, leaders, required)]);
    world
}

fn converge(world: World) -> Simulation {
    let mut simulation = Simulation {
        view: world.view,
        settings: world.settings,
        now: NOW,
        speed: MoveSpeed(None),
        next_id: world.next_peer,
        begun: Vec::new(),
    };
    assert!(simulation.run(|| true), "{:?}", simulation.begun.last());
    simulation
}

#[test]
fn a_leader_moves_to_a_preferred_store_only_if_that_can_serve() {
    let mut world = ruled("abc", "zone=c", "");
    world.region(1, &[1, 2, 3]);
    assert_eq!(world.planned(), ["1: leader 1 to 3 (preferred-leader)"]);
    let faults: [fn(&mut World); 6] = [
        |it| it.silent_for(3, 3),
        |it| it.stats(3, |stats| stats.stalled_ms = Some(1)),
        |it| it.view.evicted.extend([StoreId(3)]),
        |it| it.known(1).pending.extend([PeerId(103)]),
        |it| it.view.avoid(GroupId(1), StoreId(3), NOW),
        |it| {
            it.view
                .stores
                .values_mut()
                .for_each(|store| store.steady_since = Some(NOW))
        },
    ];
    for fault in faults {
        let mut world = world.clone();
        fault(&mut world);
        assert_eq!(world.plan(), []);
    }
}

#[test]
fn only_an_eviction_takes_leaders_from_the_preferred_zone() {
    let mut world = ruled("abc", "zone=a", "");
    for id in 1..=6 {
        world.region(id, &[1, 2, 3]);
    }
    world.scatter(1..=6);
    assert_eq!(world.plan(), []);
    world.view.evicted.insert(StoreId(1));
    assert_eq!(world.planned()[0], "1: leader 1 to 2 (evict-leaders)");
    world.set_zones("aba");
    assert_eq!(world.planned()[0], "1: leader 1 to 3 (evict-leaders)");
}

#[test]
fn a_repair_may_leave_the_preferred_zone_but_not_the_required_ones() {
    let mut world = ruled("abcdc", "zone=c", "");
    world.region(1, &[1, 2, 3]);
    world.silent_for(3, 700);
    assert_eq!(world.planned(), ["1: move 3 to 5 (down-replica)"]);
    world.silent_for(5, 700);
    assert_eq!(world.planned(), ["1: move 3 to 4 (down-replica)"]);
    world.set_rules([PlacementRule::parse("", 0, "", "zone=a,zone=b,zone=c")]);
    assert_eq!(world.plan(), []);
    let cluster = Cluster::new(&world.view, &world.settings, NOW);
    let notes = cluster
        .region_notes(&world.view.regions[&GroupId(1)])
        .concat();
    assert!(
        notes.contains("not store 4 (against the placement rule)"),
        "{notes}"
    );
}

#[test]
fn a_region_splits_before_it_loses_replicas_and_does_not_merge_again() {
    let mut world = World::new(3, 3);
    (
        world.settings.merge_limit,
        world.settings.split_merge_interval_ms,
    ) = (8, 0);
    world.region(1, &[1, 2, 3]);
    (world.known(1).region.start, world.known(1).region.end) = ("b".into(), "e".into());
    world.set_rules([PlacementRule::parse("b", 1, "", "")]);
    assert_eq!(world.planned(), [r#"1: split at [b"c"] (rule-bounds)"#]);
    let view = converge(world).view;
    assert_eq!(
        Vec::from_iter(view.regions.values().map(|it| it.voters().count())),
        [1, 3]
    );
}

#[test]
fn manual_requests_against_a_rule_are_refused() {
    let mut world = ruled("abbbc", "", "");
    world.set_rules([PlacementRule::parse(
        1_u64.to_be_bytes(),
        0,
        "zone=a",
        "zone=a,zone=b",
    )]);
    world.region(1, &[1, 2, 3]);
    world.region(2, &[1, 2, 3]);
    let ask = |request| decide(&world.view, &world.settings, GroupId(1), &request, NOW);
    let shift = |from, to| ManualRequest::MovePeer {
        from: Some(StoreId(from)),
        to: Some(StoreId(to)),
    };
    for request in [
        ManualRequest::TransferLeader { to: StoreId(2) },
        ManualRequest::AddPeer { to: StoreId(5) },
        shift(2, 5),
        shift(1, 4),
    ] {
        assert_matches!(ask(request), Err(ManualRefusal::AgainstRule { .. }));
    }
    assert!(ask(shift(2, 4)).is_ok());
    assert_matches!(
        ask(ManualRequest::Merge { target: GroupId(2) }),
        Err(ManualRefusal::RuleBound { .. })
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn all_planners_together_meet_the_rules_and_come_to_rest(
        zones in "[a-d]{7}",
        rules in rules(),
        regions in prop::collection::vec(prop::sample::subsequence(Vec::from_iter(1..=7), 3), 4..14),
        merge_limit in 0..2_u32,
    ) {
        let mut world = ruled(&zones, "", "");
        world.settings.merge_limit = merge_limit;
        world.set_rules(rules);
        (1..).zip(&regions).for_each(|(id, stores)| world.region(id, stores));
        let end = converge(world);
        let cluster = Cluster::new(&end.view, &end.settings, end.now);
        for region in end.view.regions.values() {
            let allowed = Vec::from_iter((1..=7).map(StoreId).filter(|it| cluster.is_allowed(region, *it)));
            let wanted = end.view.voters_wanted(region) as usize;
            if allowed.len() >= wanted {
                prop_assert_eq!(region.voters().count(), wanted);
                prop_assert!(region.voters().all(|it| allowed.contains(&it.store)));
                let is_led_there = region.leader.is_some_and(|it| cluster.is_preferred(region, it.store));
                prop_assert_eq!(is_led_there, allowed.iter().any(|it| cluster.is_preferred(region, *it)));
            }
        }
    }
}

#[test]
fn the_repairs_that_a_rule_blocks_are_counted() {
    let mut world = ruled("abcd", "", "zone=a,zone=b,zone=c");
    world.region(1, &[1, 2, 3]);
    world.region(2, &[1, 2, 3]);
    let blocked = |world: &World| -> u64 {
        let cluster = Cluster::new(&world.view, &world.settings, NOW);
        repairs_blocked_by_rules(cluster).into_values().sum()
    };
    world.silent_for(3, 60);
    assert_eq!(blocked(&world), 0, "no repair is due yet");
    world.silent_for(3, 700);
    assert_eq!(blocked(&world), 2);
    world.silent_for(4, 700);
    assert_eq!(blocked(&world), 0, "no store is left in any case");
    world.beat(4);
    world.set_zones("abcc");
    assert_eq!(blocked(&world), 0);
}
