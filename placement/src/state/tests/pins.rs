//! Pins: their version, their limits and their rows.

use tinykv_keys::cluster_version::PINS_FROM;

use super::*;

fn at_version(version: u32, changes: &mut Vec<RowChange>) -> State {
    let mut state = State::default();
    let cluster_id = 77;
    state.apply(
        Command::InitCluster {
            cluster_id,
            version,
        },
        changes,
    );
    state
}

fn pin(bounds: impl IntoIterator<Item = impl Into<Bytes>>) -> Command {
    let pins = bounds
        .into_iter()
        .map(|it| (it.into(), Some(Pin::default())));
    Command::ChangePins(pins.collect())
}

#[test]
fn no_pin_is_written_before_its_cluster_version() {
    let mut state = at_version(PINS_FROM - 1, &mut Vec::new());
    let refusal = refused(&mut state, pin(["k"]));
    assert_eq!(refusal.to_string(), "pins need cluster version 10");
}

#[test]
fn pins_are_restored_from_rows_that_stores_do_not_copy() {
    let mut changes = Vec::new();
    let mut state = at_version(PINS_FROM, &mut changes);
    let copy = |state: &State| (state.revision(), Vec::from_iter(state.copied_rows()));
    let before = copy(&state);
    let placed = Pin {
        stores: vec![StoreId(4), StoreId(5)],
        leader: Some(StoreId(6)),
    };
    let edits = PinChanges::from([("".into(), Some(placed.clone())), ("a".into(), None)]);
    for command in [pin(["", "a", "b"]), Command::ChangePins(edits)] {
        assert_eq!(state.apply(command, &mut changes), Reply::Done);
    }
    let expected = BTreeMap::from([(Bytes::new(), placed), ("b".into(), Pin::default())]);
    assert_eq!(***state.pins(), expected);
    assert_eq!(copy(&state), before);

    let mut rows = BTreeMap::new();
    for change in changes {
        match change {
            RowChange::Put(row) => rows.insert(row.key.clone(), row),
            RowChange::Delete { key } => rows.remove(&key),
        };
    }
    assert_eq!(State::restore(rows.into_values()), Ok(state));
}

#[test]
fn the_size_of_pinned_bounds_is_limited() {
    let mut state = at_version(PINS_FROM, &mut Vec::new());
    let bound = |byte: u8| vec![byte; 128 << 10];
    let refusal = refused(&mut state, pin((0..17).map(bound)));
    assert!(refusal.to_string().contains("2 MiB"), "{refusal}");
    for byte in 0..128 {
        assert_eq!(apply(&mut state, pin([bound(byte)])), Reply::Done);
    }
    let refusal = refused(&mut state, pin(["k"]));
    assert!(refusal.to_string().contains("16 MiB"), "{refusal}");
    let exchange = [(bound(0).into(), None), ("k".into(), Some(Pin::default()))];
    assert_eq!(
        apply(&mut state, Command::ChangePins(exchange.into())),
        Reply::Done
    );
}
