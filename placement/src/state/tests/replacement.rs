//! A new store at the address of another.

use super::StoreLifecycle::{Leaving, Serving, Tombstone};
use super::*;

const OLD: StoreId = StoreId(1_000);
const NEW: StoreId = StoreId(1_009);

fn start(state: &mut State, id: StoreId, start_number: u64, address: &str) {
    let record = StoreRecord {
        start_number,
        address: address.to_owned(),
        labels: BTreeMap::new(),
        ..store(id.0)
    };
    assert_eq!(apply(state, Command::PutStore(record)), Reply::Done);
}

fn replaced() -> State {
    let mut state = bootstrapped();
    state.cluster_version = 7;
    start(&mut state, NEW, 1, &store(OLD.0).address);
    state
}

fn lives(state: &State) -> [StoreLifecycle; 2] {
    [OLD, NEW].map(|id| state.stores()[&id].life)
}

#[test]
fn the_old_store_is_drained_but_stays_while_it_has_peers() {
    let mut state = replaced();
    assert_eq!(lives(&state), [Leaving, Serving]);
    assert_eq!(state.replicas_to_replace(NEW), 2);
    assert_eq!(state.stores()[&NEW].labels, store(OLD.0).labels);
    refused(
        &mut state,
        Command::SetStoreLife {
            store: OLD,
            life: Tombstone,
        },
    );
}

#[test]
fn a_volume_that_returns_reverses_the_replacement() {
    let (mut state, address) = (replaced(), store(OLD.0).address);
    start(&mut state, OLD, 1, &address);
    assert_eq!(lives(&state), [Leaving, Serving], "a late duplicate");
    start(&mut state, OLD, 2, &address);
    assert_eq!(lives(&state), [Serving, Leaving]);
    assert_eq!(state.replicas_to_replace(OLD), 0);
}

#[test]
fn an_administrators_drain_outlasts_the_return_of_the_volume() {
    let mut state = replaced();
    state.cluster_version = 8;
    apply(
        &mut state,
        Command::SetStoreLife {
            store: OLD,
            life: Leaving,
        },
    );
    assert_eq!(state.replicas_to_replace(NEW), 2);
    start(&mut state, OLD, 2, "elsewhere:1");
    assert_eq!(lives(&state), [Leaving, Serving]);
}

#[test]
fn both_stores_serve_if_the_old_one_has_only_moved() {
    let mut state = replaced();
    start(&mut state, OLD, 2, "elsewhere:1");
    assert_eq!(lives(&state), [Serving, Serving]);
    assert_eq!(state.replicas_to_replace(NEW), 0);
}

#[test]
fn a_replacement_survives_a_restart_of_placement() {
    let RowChange::Put(row) = RowChange::put_replaced(OLD) else {
        panic!("a put")
    };
    assert_eq!(
        State::restore([row]).expect("readable").replaced,
        replaced().replaced
    );
}
