//! The settings of change feeds and bandwidth, also in the logs of versions without them.

use super::*;

fn set(name: &str, value: &str) -> Command {
    Command::ChangeSetting {
        name: name.into(),
        value: value.into(),
    }
}

fn at_version(version: u32) -> State {
    let (mut state, cluster_id) = (State::default(), 77);
    apply(
        &mut state,
        Command::InitCluster {
            cluster_id,
            version,
        },
    );
    state
}

#[test]
fn an_older_cluster_neither_changes_nor_stores_feed_settings() {
    let mut state = at_version(5);
    for name in ["watch_keep_ms", "watch_region_mib_max"] {
        let refusal = refused(&mut state, set(name, "500")).to_string();
        assert!(
            refusal.contains("config set cluster_version 6"),
            "{refusal}"
        );
    }
    let mut changes = Vec::new();
    state.apply(set("hot_limit", "1"), &mut changes);
    let [RowChange::Put(row)] = &changes[..] else {
        panic!("{changes:?}");
    };
    let stored = String::from_utf8_lossy(&row.value);
    assert!(stored.contains("hot_limit") && !stored.contains("watch") && !stored.contains("move"));
}

#[test]
fn an_upgraded_cluster_validates_and_restores_feed_settings() {
    let mut state = at_version(6);
    refused(&mut state, set("watch_keep_ms", "99"));
    refused(&mut state, set("watch_region_mib_max", "0"));
    for (name, value) in [
        ("watch_keep_ms", "100"),
        ("watch_keep_ms", "0"),
        ("watch_region_mib_max", "1"),
    ] {
        let mut changes = Vec::new();
        state.apply(set(name, value), &mut changes);
        let Some(RowChange::Put(row)) = changes.pop() else {
            panic!("{name} is not stored");
        };
        let restored = State::restore([row]).expect("a valid row");
        assert!(restored.settings().list().contains(&(name, value.into())));
    }
}

#[test]
fn the_bandwidth_of_moves_needs_version_7() {
    refused(&mut at_version(6), set("move_kib_per_s", "500"));
    let mut state = at_version(7);
    refused(&mut state, set("move_kib_per_s", "0"));
    apply(&mut state, set("move_kib_per_s", "500"));
    assert_eq!(state.settings().move_kib_per_s, 500);
}
