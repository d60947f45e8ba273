//! The keys that a placement rule covers, and the rules that are refused.

use proptest::prelude::*;
use tinykv_keys::{Bounds, memcomparable};

use super::*;

/// Stores 1000 to 1002 are in zone a, and 1003 and 1004 in zone b.
fn cluster() -> State {
    let mut state = State {
        cluster_version: 7,
        ..bootstrapped()
    };
    for (id, zone) in (1_001..).zip(["a", "a", "b", "b"]) {
        let labels = [("zone".into(), zone.into())].into();
        apply(
            &mut state,
            Command::PutStore(StoreRecord {
                labels,
                ..store(id)
            }),
        );
    }
    state
}

fn set(prefix: &str, replicas: u32, leaders: &str, required: &str) -> Command {
    Command::SetRule(PlacementRule::parse(prefix, replicas, leaders, required))
}

#[test]
fn a_region_follows_the_innermost_rule_that_encloses_it() {
    let mut state = cluster();
    for command in [
        set("", 0, "zone=a", ""),
        set("b", 5, "", ""),
        set("bb", 0, "zone=b", ""),
    ] {
        assert_eq!(apply(&mut state, command), Reply::Done);
    }
    let rule = |state: &State, start, end| {
        let rule = state
            .placement_rules()
            .of_region(&region(1, start, end, &[]));
        rule.expect("the cluster has a rule").to_string()
    };
    for (start, end) in [("", "b"), ("a", "bc"), ("b", "d"), ("bb", ""), ("c", "d")] {
        assert_eq!(rule(&state, start, end), "leaders on zone=a");
    }
    for (start, end) in [("b", "bb"), ("bb", "c"), ("bc", "c")] {
        assert_eq!(rule(&state, start, end), "5 replicas; leaders on zone=a");
    }
    assert_eq!(rule(&state, "bb", "bc"), "5 replicas; leaders on zone=b");
    apply(&mut state, Command::RemoveRule { prefix: "b".into() });
    assert_eq!(rule(&state, "bb", "bc"), "leaders on zone=b");
}

#[test]
fn the_replicas_of_the_cluster_are_its_setting() {
    let mut state = cluster();
    apply(&mut state, set("", 5, "", ""));
    assert_eq!(state.settings().replica_count, 5);
    assert_eq!(state.placement_rules().resolved()[0].replicas, None);
}

#[test]
fn a_change_that_makes_a_rule_impossible_is_refused() {
    let mut state = cluster();
    apply(&mut state, set("eu/", 0, "", "zone=a"));
    apply(&mut state, Command::KeepPrefix { prefix: "k".into() });
    let drain = |id| Command::SetStoreLife {
        store: StoreId(id),
        life: StoreLifecycle::Leaving,
    };
    for (command, words) in [
        (set("p", 2, "", ""), "1, 3, 5 or 7"),
        (set("p", 7, "", ""), "5 of 7 needed stores;"),
        (
            set("p", 0, "", "zone=b"),
            "2 of 3 needed stores with zone=b",
        ),
        (set("p", 0, "zone=c", ""), "labels zone=c of its leaders"),
        (set("p", 0, "zoen=a", ""), "no level `zoen`"),
        (set("", 0, "zone=b", ""), "`eu/` could not be met"),
        (set("", 5, "", ""), "`eu/` could not be met"),
        (set(&"p".repeat(257), 1, "", ""), "256 bytes"),
        (set("k1", 1, "", ""), "among the keys of `k`"),
        (
            Command::KeepPrefix { prefix: "e".into() },
            "among the keys of `e`",
        ),
        (drain(1_001), "without store 1001"),
    ] {
        let sentence = refused(&mut state, command).to_string();
        assert!(sentence.contains(words), "{sentence}");
    }
    let needed = [1_000, 1_001, 1_002].map(StoreId);
    assert_eq!(state.stores_needed_by_rules(), needed);
    for command in [set("k", 1, "", ""), drain(1_004)] {
        assert_eq!(apply(&mut state, command), Reply::Done);
    }
    state.settings.isolation_level = Level::parse("zone");
    assert_eq!(
        state
            .rule_obstacle(&state.placement_rules().resolved()[0])
            .as_deref(),
        Some("there are 1 of 3 needed stores with zone=a that differ in their zone")
    );
    let too_early = refused(&mut bootstrapped(), set("p", 1, "", ""));
    assert!(too_early.to_string().contains("cluster version 7"));
}

#[test]
fn a_backup_of_the_settings_restores_rules() {
    let (mut state, mut saved) = (cluster(), cluster());
    apply(&mut state, set("a", 1, "", ""));
    apply(&mut saved, set("a", 5, "", ""));
    apply(&mut saved, set("b", 0, "zone=b", ""));
    let plan = state
        .plan_restoration(None, Some(&saved), None)
        .expect("a plan");
    assert_eq!(plan.additions, ["add the rule for `b`"]);
    assert_eq!(plan.overwrites, ["replace the rule for `a`"]);
    for command in plan.commands {
        apply(&mut state, command);
    }
    assert_eq!(state.placement_rules(), saved.placement_rules());
}

proptest! {
    #[test]
    fn a_prefix_covers_its_keys_of_every_kind(prefix in "[ab]{1,20}", shared in 0..30_usize, rest in "[ab]{0,9}") {
        let ranges = PlacementRule::parse(&prefix, 1, "", "").ranges();
        let key = format!("{}{rest}", &prefix[..shared.min(prefix.len())]);
        let encoded = ["", "r\0\0\0", "x\0\0\0"].map(|it| memcomparable::encode(format!("{it}{key}").as_bytes()));
        for point in encoded.iter().map(Vec::as_slice).chain([key.as_bytes()]) {
            let is_covered = ranges.iter().any(|[start, end]| Bounds::new(start, end).contains(point));
            prop_assert_eq!(is_covered, key.starts_with(&prefix));
        }
    }
}
