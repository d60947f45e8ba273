//! Tests store labels and the location settings.

use std::assert_matches;

use super::*;

fn labels<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
    pairs.map(|(key, value)| (key.into(), value.into())).into()
}

fn set<const N: usize>(store: u64, pairs: [(&str, &str); N]) -> Command {
    Command::SetLabels {
        store: StoreId(store),
        labels: labels(pairs),
    }
}

fn change(name: &str, value: &str) -> Command {
    Command::ChangeSetting {
        name: name.into(),
        value: value.into(),
    }
}

#[test]
fn labels_are_set_replaced_and_removed_individually() {
    let mut state = bootstrapped();
    let known = |state: &State| state.stores()[&StoreId(1_000)].labels.clone();
    let reply = apply(&mut state, set(1_000, [("zone", "b"), ("host", "h")]));
    assert_eq!(reply, Reply::Done);
    assert_eq!(known(&state), labels([("zone", "b"), ("host", "h")]));
    apply(&mut state, set(1_000, [("zone", ""), ("rack", "")]));
    assert_eq!(known(&state), labels([("host", "h")]));
}

#[test]
fn startup_labels_are_merged_with_stored_labels() {
    let mut state = bootstrapped();
    apply(&mut state, set(1_000, [("zone", "b"), ("rack", "r")]));
    let again = StoreRecord {
        labels: labels([("zone", "c")]),
        start_number: 9,
        ..store(1_000)
    };
    assert_eq!(apply(&mut state, Command::PutStore(again)), Reply::Done);
    let known = &state.stores()[&StoreId(1_000)].labels;
    assert_eq!(*known, labels([("zone", "c"), ("rack", "r")]));
}

#[test]
fn a_label_needs_a_known_level_and_a_valid_value() {
    let mut state = bootstrapped();
    let refusal = refused(&mut state, set(1_000, [("disk", "ssd")])).to_string();
    assert_eq!(
        refusal,
        "there is no level `disk`: a label names one of zone,rack,host (the setting \
         location_labels)"
    );
    for value in ["a b", "a,b", "a=b", "\n", &"x".repeat(65)] {
        let refusal = refused(&mut state, set(1_000, [("zone", value)])).to_string();
        assert!(refusal.contains("no spaces"), "{refusal}");
    }
    let refusal = refused(&mut state, set(1_009, [("zone", "a")]));
    assert_matches!(refusal, Refusal::UnknownStore { .. }, "{refusal}");
    let stranger = StoreRecord {
        labels: labels([("disk", "ssd")]),
        ..store(1_003)
    };
    let refusal = refused(&mut state, Command::PutStore(stranger));
    assert_matches!(refusal, Refusal::UnknownLevel { .. }, "{refusal}");
}

#[test]
fn a_store_may_restart_with_the_label_of_a_removed_level() {
    let mut state = bootstrapped();
    let zones = labels([("zone", "a")]);
    assert_eq!(state.stores()[&StoreId(1_000)].labels, zones);
    let changed = apply(&mut state, change("location_labels", "rack,host"));
    assert_eq!(changed, Reply::Done);
    let again = store(1_000);
    assert_eq!(again.labels, zones);
    assert_eq!(apply(&mut state, Command::PutStore(again)), Reply::Done);
}

#[test]
fn location_labels_and_the_isolation_level_are_validated() {
    let mut state = bootstrapped();
    for levels in [
        "",
        "zone,",
        "zone,zone",
        "Zone",
        "a,b,c,d,e",
        "seventeen-letters",
    ] {
        let refusal = refused(&mut state, change("location_labels", levels)).to_string();
        assert!(refusal.contains("such as zone,rack,host"), "{refusal}");
    }
    let refusal = refused(&mut state, change("isolation_level", "row")).to_string();
    assert_eq!(
        refusal,
        "isolation_level must be none or one of the location_labels (zone,rack,host), not `row`"
    );
    apply(&mut state, Command::PutStore(store(1_003)));
    let refusal = refused(&mut state, change("isolation_level", "zone")).to_string();
    assert!(
        refusal.contains("needs stores in 2 locations at that level"),
        "{refusal}"
    );
    apply(&mut state, set(1_003, [("zone", "b")]));
    let changed = apply(&mut state, change("isolation_level", "zone"));
    assert_eq!(changed, Reply::Done);
    let refusal = refused(&mut state, change("location_labels", "none")).to_string();
    assert!(
        refusal.contains("isolation_level must be none"),
        "{refusal}"
    );
    let shown = state.settings().list();
    assert!(shown.contains(&("isolation_level", "zone".into())));
    assert!(shown.contains(&("location_labels", "zone,rack,host".into())));
    assert_eq!(
        apply(&mut state, change("isolation_level", "none")),
        Reply::Done
    );
}

#[test]
fn the_default_host_is_not_stored_and_yields_to_a_label() {
    let mut state = bootstrapped();
    let register = |state: &mut State, address: &str, start_number| {
        let store = StoreRecord {
            address: address.into(),
            start_number,
            ..store(1_000)
        };
        assert_eq!(apply(state, Command::PutStore(store)), Reply::Done);
    };
    let host = |state: &State| {
        let view = crate::view::ClusterView::new(state, std::time::Duration::ZERO);
        view.stores[&StoreId(1_000)]
            .record
            .labels
            .get("host")
            .cloned()
    };
    assert_eq!(host(&state), None, "loopback");
    register(&mut state, "kv-1:20160", 2);
    assert_eq!(host(&state).as_deref(), Some("kv-1"));
    assert_eq!(
        state.stores()[&StoreId(1_000)].labels,
        labels([("zone", "a")])
    );
    apply(&mut state, set(1_000, [("host", "h")]));
    register(&mut state, "kv-2:20160", 3);
    assert_eq!(host(&state).as_deref(), Some("h"));
    apply(&mut state, set(1_000, [("host", "")]));
    assert_eq!(host(&state).as_deref(), Some("kv-2"));

    // Members of an older release may apply the same commands.
    apply(&mut state, change("location_labels", "host"));
    state.cluster_version = 9;
    refused(&mut state, change("isolation_level", "host"));
    state.cluster_version = 10;
    apply(&mut state, change("isolation_level", "host"));
    assert!(state.settings().isolation_level.is_some());

    apply(&mut state, change("isolation_level", "none"));
    apply(&mut state, change("location_labels", "zone"));
    assert_eq!(host(&state), None, "there is no such level");
}
