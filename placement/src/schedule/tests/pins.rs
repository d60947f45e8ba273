//! The effects of pins, the rules that override them, and their changes by manual requests.

use std::sync::Arc;

use super::*;
use crate::state::{Pin, PinChanges};

fn bound(id: u64) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

/// Returns a pin of these stores and this leader; 0 pins no leader.
fn placed(stores: &[u64], leader: u64) -> Pin {
    Pin {
        stores: stores.iter().copied().map(StoreId).collect(),
        leader: (leader > 0).then_some(StoreId(leader)),
    }
}

impl World {
    /// Pins the start of a region, with these stores and this leader.
    pub(super) fn pin(&mut self, id: u64, stores: &[u64], leader: u64) {
        Arc::make_mut(&mut self.view.pins).set(&bound(id), Some(placed(stores, leader)));
    }

    fn changes(&self, request: &ManualRequest, pins_goal: bool) -> PinChanges {
        let decided = decide(&self.view, &self.settings, GroupId(1), request, NOW);
        let action = match decided {
            Ok(decision) => Some(decision.action),
            Err(ManualRefusal::AlreadyMet { .. }) => None,
            Err(refusal) => panic!("{request:?}: {refusal}"),
        };
        (self.view).pin_changes(GroupId(1), request, action.as_ref(), pins_goal)
    }
}

#[test]
fn no_merge_removes_a_pinned_bound_or_involves_a_pinned_replica() {
    let mut world = World::new(3, 3);
    world.settings.merge_limit = 8;
    world.region(1, &[1, 2, 3]);
    world.region(2, &[2, 1, 3]);
    world.pin(1, &[], 0);
    assert_eq!(world.planned(), ["1: merge into 2 (merge-small)"]);
    for (id, stores, leader) in [(2, &[][..], 0), (1, &[3], 0), (1, &[], 1)] {
        let mut world = world.clone();
        world.pin(id, stores, leader);
        assert_eq!(world.plan(), [], "{id} {stores:?} {leader}");
    }
    world.admit();
    assert_eq!(world.view.merge_across(&[bound(1), bound(3)]), None);
    assert_eq!(world.view.merge_across(&[bound(2)]), Some(GroupId(1)));
}

#[test]
fn balancing_moves_no_pinned_replica_or_leader() {
    let mut world = World::new(4, 3);
    for id in 1..=12 {
        world.region(id, &[1, 2, 3]);
        world.pin(id, &[2], 1);
    }
    let planned = world.planned();
    assert_eq!(planned.len(), 4);
    for line in planned {
        assert!(line.ends_with("move 3 to 4 (balance-regions)"), "{line}");
    }
}

#[test]
fn a_pinned_leader_returns_once_it_can_lead() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3]);
    world.pin(1, &[], 3);
    world.view.start_cooldown(GroupId(1), NOW);
    assert_eq!(world.planned(), ["1: leader 1 to 3 (pinned-leader)"]);
    let obstacles: [fn(&mut World); 7] = [
        |world| world.silent_for(3, 6),
        |world| world.known(1).pending.extend([PeerId(103)]),
        |world| world.known(1).leader_since = NOW,
        |world| world.view.evicted.extend([StoreId(3)]),
        |world| world.stats(3, |it| it.stalled_ms = Some(5_000)),
        |world| {
            world.set_zones("abcd");
            world.set_rules([PlacementRule::parse("", 0, "zone=a", "")]);
        },
        // A replica that has left does not return.
        |world| world.pin(1, &[4], 4),
    ];
    for (position, obstacle) in obstacles.into_iter().enumerate() {
        let mut world = world.clone();
        obstacle(&mut world);
        assert_eq!(world.plan(), [], "case {position}");
    }
}

#[test]
fn every_rule_but_balance_wins_over_a_pin() {
    type Edit = fn(&mut World);
    let cases: [(Edit, &str); 7] = [
        (
            |world| world.silent_for(2, 700),
            "move 2 to 4 (down-replica)",
        ),
        (
            |world| world.join(1, StoreLifecycle::Leaving),
            "move 1 to 4 (offline-replica)",
        ),
        (
            |world| world.view.evicted.extend([StoreId(1)]),
            "leader 1 to 2 (evict-leaders)",
        ),
        (
            |world| world.set_zones("abbc"),
            "move 3 to 4 (bad-isolation)",
        ),
        (
            |world| world.set_rules([PlacementRule::parse("", 0, "", "zone=b,zone=c,zone=d")]),
            "move 1 to 4 (required-labels)",
        ),
        (
            |world| world.set_rules([PlacementRule::parse("", 0, "zone=b", "")]),
            "leader 1 to 2 (preferred-leader)",
        ),
        (
            |world| world.set_free_mib(&[9_000, 20, 9_000, 9_000]),
            "move 2 to 4 (low-space)",
        ),
    ];
    for (change, expected) in cases {
        let mut world = World::new(4, 3);
        world.set_zones("abcd");
        world.region(1, &[1, 2, 3]);
        world.known(1).stats.size_bytes = 50 << 20;
        world.pin(1, &[1, 2, 3], 1);
        change(&mut world);
        assert_eq!(world.planned(), [format!("1: {expected}")]);
    }
}

#[test]
fn a_rule_that_has_the_choice_takes_an_unpinned_replica() {
    for (pinned, other) in [(2, 3), (3, 2)] {
        let mut world = World::new(4, 3);
        world.set_zones("abbc");
        world.region(1, &[1, 2, 3]);
        world.pin(1, &[pinned], 0);
        assert_eq!(
            world.planned(),
            [format!("1: move {other} to 4 (bad-isolation)")]
        );
        world.region(2, &[1, 2, 3, 4]);
        world.pin(2, &[pinned], 0);
        assert_eq!(
            world.planned()[0],
            format!("2: remove from {other} (extra-replica)")
        );
    }
}

#[test]
fn a_manual_request_replaces_the_pins_that_it_contradicts() {
    let mut world = World::new(5, 3);
    world.region(1, &[1, 2, 3]);
    world.region(2, &[1, 2, 3]);
    let lead = |to| ManualRequest::TransferLeader { to: StoreId(to) };
    let moved = |from: Option<u64>, to| ManualRequest::MovePeer {
        from: from.map(StoreId),
        to: Some(StoreId(to)),
    };
    assert!(world.changes(&lead(2), false).is_empty());
    // A repair has taken the replica from store 5.
    world.pin(1, &[2, 5], 1);
    for (request, pins_goal, expected) in [
        (lead(3), true, placed(&[2, 5], 3)),
        (lead(3), false, placed(&[2, 5], 0)),
        (moved(None, 4), true, placed(&[2, 4], 1)),
        (moved(None, 3), true, placed(&[2, 3], 1)),
        (moved(Some(2), 4), true, placed(&[4], 1)),
        (moved(Some(1), 4), false, placed(&[2, 5], 0)),
        (
            ManualRequest::RemovePeer { from: StoreId(2) },
            false,
            placed(&[5], 1),
        ),
    ] {
        let expected = PinChanges::from([(bound(1), Some(expected))]);
        assert_eq!(world.changes(&request, pins_goal), expected, "{request:?}");
    }
    assert!(
        world.changes(&lead(1), true).is_empty(),
        "it is pinned already"
    );
    world.pin(2, &[3], 0);
    let merge = ManualRequest::Merge { target: GroupId(2) };
    let expected = PinChanges::from([(bound(1), Some(Pin::default())), (bound(2), None)]);
    assert_eq!(world.changes(&merge, false), expected);
}

#[test]
fn a_replica_on_a_silent_store_meets_no_goal() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3]);
    world.silent_for(3, 60);
    let request = ManualRequest::MovePeer {
        from: None,
        to: Some(StoreId(3)),
    };
    let refusal = decide(&world.view, &world.settings, GroupId(1), &request, NOW);
    assert_eq!(
        refusal.expect_err("it is silent").to_string(),
        "store 3 is disconnected: name a store that is up"
    );
}

#[test]
fn an_explanation_says_whether_a_pin_is_met() {
    let mut world = World::new(4, 3);
    world.region(1, &[1, 2, 3]);
    world.silent_for(3, 60);
    world.join(5, StoreLifecycle::Tombstone);
    for (stores, leader, expected) in [
        (&[][..], 0, ""),
        (&[2], 1, ", its replica on store 2, its leader on store 1"),
        (
            &[4],
            0,
            ", its replica on store 4 (not met: store 4 has no replica)",
        ),
        (
            &[3],
            0,
            ", its replica on store 3 (not met: store 3 is disconnected)",
        ),
        (
            &[5],
            0,
            ", its replica on store 5 (not met: store 5 was removed; release the pin with `region unpin`)",
        ),
        (&[], 2, ", its leader on store 2 (not met: store 1 leads)"),
    ] {
        world.pin(1, stores, leader);
        let cluster = Cluster::new(&world.view, &world.settings, NOW);
        let notes = cluster.region_notes(&world.view.regions[&GroupId(1)]);
        let expected = format!("pinned until `region unpin`: its first key{expected}");
        assert!(notes.contains(&expected), "{notes:?}");
    }
}
