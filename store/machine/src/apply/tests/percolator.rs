//! Percolator commands as the driver applies them. Their decision logic is tested in
//! `tinykv-transaction`.

use std::assert_matches;

use tinykv_keys::engine;
use tinykv_transaction::answer::Answer;
use tinykv_transaction::command::{Action, Check, Mutation, Prewrite};
use tinykv_transaction::record::Past;
use tinykv_transaction::{Command as Percolator, Timestamp};

use super::*;

fn key(name: &'static str) -> Bytes {
    Bytes::from_static(name.as_bytes())
}

/// Applies a command whose records have to be read from disk.
fn percolate(single: &mut Single, command: Percolator) -> Result<Answer, usize> {
    let command = Command {
        now: PlacementTime(0),
        operation: Operation::Percolator(command),
    };
    single
        .engine
        .cold
        .extend(StoreMachine::keys_to_read(&command));
    let reply = single.reply(&command);
    single.engine.cold.clear();
    match reply {
        Reply::Percolated(outcome) => outcome.map_err(|refusals| refusals.len()),
        other => panic!("{command:?} ended as {other:?}"),
    }
}

pub(super) fn prewrite(start: u64, chosen: u64, keys: &[&'static str]) -> Percolator {
    let mutation = |name: &&'static str| Mutation {
        key: key(name),
        action: Action::Put(key("value")),
        check: Check::Conflicts,
        assertion: None,
    };
    Percolator::Prewrite(Prewrite {
        start: Timestamp(start),
        primary: key(keys[0]),
        ttl_ms: 3000,
        chosen: Timestamp(chosen),
        is_one_phase: chosen > 0,
        mutations: keys.iter().map(mutation).collect(),
        ..Prewrite::default()
    })
}

#[test]
fn commit_turns_locks_into_versions() {
    let mut single = Single::open();
    let locked = percolate(&mut single, prewrite(10, 0, &["c", "d"]));
    assert_matches!(locked, Ok(Answer::Prewritten { .. }));
    let refused = percolate(&mut single, prewrite(11, 0, &["d", "e", "c"]));
    assert_eq!(refused, Err(2), "both locks are told");
    let commit = Percolator::Commit {
        start: Timestamp(10),
        commit: Timestamp(20),
        keys: vec![key("c"), key("d")],
    };
    let committed = Ok(Answer::Committed(Timestamp(20)));
    assert_eq!(percolate(&mut single, commit.clone()), committed);
    assert_eq!(percolate(&mut single, commit), committed);
    let stands = |at: Vec<u8>| single.engine.data.contains_key(at.as_slice());
    assert!(stands(engine::newest(b"c")) && stands(engine::newest(b"d")));
    assert!(!stands(engine::lock(b"c")) && !stands(engine::newest(b"e")));
    assert_eq!(single.time(), PlacementTime(0), "nothing rests on the time");
}

#[test]
fn an_entry_of_an_earlier_release_is_applied_although_it_is_too_costly() {
    let mut single = Single::open();
    let Percolator::Prewrite(mut old) = prewrite(10, 0, &["c"; 600]) else {
        unreachable!("it builds a prewrite");
    };
    old.primary = vec![b'c'; 60_000].into();
    for (number, mutation) in old.mutations.iter_mut().enumerate() {
        mutation.key = format!("c{number}").into();
    }
    let old = Percolator::Prewrite(old);
    let refusal = crate::cost::check_percolator(&old);
    assert_eq!(refusal, Err(crate::limits::RequestError::TooCostly));
    assert_matches!(percolate(&mut single, old), Ok(Answer::Prewritten { .. }));
    assert!(single.engine.data[engine::lock(b"c599").as_slice()].len() > 60_000);
}

#[test]
fn a_range_delete_of_an_earlier_release_is_applied_although_its_bound_is_too_long() {
    let mut single = Single::open();
    let written = percolate(&mut single, prewrite(10, 11, &["c", "d", "e"]));
    assert_matches!(written, Ok(_));
    let long = |byte| Bytes::from(vec![byte; 2 << 20]);
    let (start, end) = (long(b'c'), long(b'd'));
    let command = Command {
        now: PlacementTime(0),
        operation: Operation::Destroy { start, end },
    };
    assert_matches!(single.reply(&command), Reply::Destroyed(_));
    let stands = |key| {
        let at = engine::newest(key);
        single.engine.data.contains_key(at.as_slice())
    };
    assert_eq!(
        [b"c".as_slice(), b"d", b"e"].map(stands),
        [true, false, true]
    );
}

#[test]
fn transactional_keys_map_to_regions_by_their_encoded_form() {
    let mut single = Single::open();
    let command = Command {
        now: PlacementTime(0),
        operation: Operation::Percolator(prewrite(10, 0, &["c", "z"])),
    };
    match single.outcome(&command) {
        Outcome::DefinitelyNot(Refusal::KeyNotInRegion { key, .. }) => assert_eq!(&key[..], b"z"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn transactions_below_the_safe_point_are_refused_and_their_records_obsolete() {
    let mut single = Single::open();
    let start = Timestamp(10);
    let roll_back = Percolator::RollBack {
        start,
        keys: vec![key("c")],
    };
    assert_eq!(percolate(&mut single, roll_back), Ok(Answer::Done));
    let state = |single: &Single| {
        let state = &single.engine.data[space::region_state_key(GROUP).as_slice()];
        RegionState::decode(state).expect("written by the driver")
    };
    let at = engine::past(b"c", start.0);
    let record = Past::RolledBack.encode();
    assert!(StoreMachine::is_content(&state(&single), &at, &record));
    for safe_point in [30, 20] {
        let raise = Command {
            now: PlacementTime(0),
            operation: Operation::RaiseSafePoint(Timestamp(safe_point)),
        };
        assert_eq!(single.reply(&raise), Reply::Done);
    }
    assert!(!StoreMachine::is_content(&state(&single), &at, &record));
    assert_eq!(percolate(&mut single, prewrite(29, 31, &["d"])), Err(1));
    let passed = percolate(&mut single, prewrite(30, 31, &["d"]));
    assert_eq!(passed, Ok(Answer::Committed(Timestamp(31))));
}

#[test]
fn merging_machine_states_keeps_the_maximum_of_each_field() {
    let state = |time, safe_point| MachineState {
        time: PlacementTime(time),
        safe_point: Timestamp(safe_point),
        ..MachineState::default()
    };
    let (old, new) = (state(5, 0).encode(), state(3, 7).encode());
    assert_eq!(
        old,
        b"\x01\x05\0\0\0\0\0\0\0".as_slice(),
        "the shortest form is written"
    );
    assert_eq!(new, b"\x02\x03\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0".as_slice());
    for (target, source) in [(&old, &new), (&new, &old)] {
        assert_eq!(
            StoreMachine::merge_data(target, source),
            state(5, 7).encode()
        );
    }
    assert_eq!(
        StoreMachine::merge_data(&Bytes::new(), &Bytes::new()),
        Bytes::new()
    );
    for damaged in [
        &b"\x01"[..],
        b"\x02\x03\0\0\0\0\0\0\0",
        b"\x03\x05\0\0\0\0\0\0\0",
    ] {
        assert!(MachineState::decode(damaged).is_err(), "{damaged:?}");
    }
}

#[test]
fn prefetching_grows_with_the_number_of_cache_misses() {
    // Of 2,000 commands that find their keys in memory, after some that did not.
    let read_ahead = |misses| {
        let mut single = Single::open();
        let commit = |number: u64| prewrite(2 * number + 1, 2 * number + 2, &["c"]);
        for number in 0..misses {
            percolate(&mut single, commit(number)).expect("no conflict");
        }
        single.prefetched = 0;
        for number in misses..misses + 2_000 {
            single.reply(&Command {
                now: PlacementTime(0),
                operation: Operation::Percolator(commit(number)),
            });
        }
        single.prefetched / Slot::keys_to_read(&commit(0)).len()
    };
    assert_eq!([0, 1, 100].map(read_ahead), [0, 32, 1_024]);
}
