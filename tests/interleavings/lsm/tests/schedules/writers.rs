//! Writers that insert into one memtable at the same time, and race for the same links.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_env::SimEnv;
use tinykv_lsm_shuttle::{AppliedChange, Lsm, Operation, OriginId, Snapshot, WriteBatch};
use tinykv_sync::{Fault, explore, explore_with, schedules, thread};

use crate::{DIR, note, options};

const WRITERS: u8 = 3;
const ROUNDS: u8 = 2;
const KEYS: u8 = 3 * WRITERS;

type Pairs = Vec<(Bytes, Bytes)>;

/// Returns a snapshot's sequence number and contents. The contents must be the same forwards,
/// backwards and by lookups.
fn contents(snapshot: &Snapshot) -> (u64, Pairs) {
    let get = |key| Some((Bytes::from(vec![key]), snapshot.get(&[key]).expect("get")?));
    let got: Pairs = (0..KEYS).filter_map(get).collect();
    let iterate = || snapshot.iter(b"", b"").expect("iterate");
    let (mut forward, mut backward) = (iterate(), iterate());
    for (first, last) in got.iter().zip(got.iter().rev()) {
        assert!(forward.next().expect("next") && backward.prev().expect("prev"));
        assert_eq!((forward.key(), &forward.value()), (&*first.0, &first.1));
        assert_eq!((backward.key(), &backward.value()), (&*last.0, &last.1));
    }
    assert!(!forward.next().expect("next") && !backward.prev().expect("prev"));
    (snapshot.sequence().0, got)
}

/// Each snapshot holds exactly the batches up to its sequence number. `keys` returns the keys of a
/// writer's batches.
fn race(keys: fn(u8) -> [u8; 3]) {
    // The hash index has four buckets, and the batches do not fill the memtable.
    let lsm = Lsm::open(SimEnv::new(1).shared(), Path::new(DIR), options()).expect("open");
    let lsm = Arc::new(lsm);
    let spawn = |writer: u8| {
        let lsm = lsm.clone();
        let write = move |round: u8| {
            let mut batch = WriteBatch::new();
            for key in keys(writer) {
                batch.put(vec![key], vec![writer, round]);
            }
            batch.applied(OriginId(writer.into()), round.into());
            let sequence = lsm.write(&batch).expect("write").0;
            let seen = contents(&lsm.snapshot());
            assert!(seen.0 >= sequence, "not visible on return");
            (sequence, batch, seen)
        };
        thread::spawn(move || Vec::from_iter((1..=ROUNDS).map(write)))
    };
    let threads = Vec::from_iter((0..WRITERS).map(spawn));
    let applied = lsm.applied(OriginId(0));
    let early = contents(&lsm.snapshot());

    let join =
        |thread: thread::JoinHandle<_>| -> Vec<_> { thread.join().expect("no writer fails") };
    let mut writes = Vec::from_iter(threads.into_iter().flat_map(join));
    writes.sort_by_key(|(sequence, ..)| *sequence);
    let mut model = BTreeMap::new();
    let mut states = vec![(0, Pairs::new())];
    for (sequence, batch, _) in &writes {
        for operation in batch.operations() {
            if let Operation::Put { key, value } = operation {
                model.insert(key.clone(), value.clone());
            }
        }
        states.push((*sequence, model.clone().into_iter().collect()));
        if *batch.applied_changes() == [(OriginId(0), AppliedChange::Advance(applied))] {
            assert!(early.0 >= *sequence, "an applied index ahead of its data");
        }
    }
    let late = contents(&lsm.snapshot());
    for seen in writes.iter().map(|it| &it.2).chain([&early, &late]) {
        assert!(states.contains(seen), "{seen:?} is not among {states:?}");
    }
}

/// The keys of the writers alternate. One writer's are not sorted, so it searches with hints.
fn neighbours() {
    race(|writer| match writer {
        0 => [2 * WRITERS, 0, WRITERS],
        _ => [writer, WRITERS + writer, 2 * WRITERS + writer],
    });
}

#[test]
fn writers_of_neighbouring_keys_insert_concurrently() {
    let count = schedules(1500);
    explore("neighbours", count, neighbours);
    note("writers_of_neighbouring_keys_insert_concurrently", count);
}

/// Only two writers share a key, so that a single race decides the order of its versions.
#[test]
fn the_later_of_two_writers_of_a_key_wins() {
    let count = schedules(1500);
    explore("same key", count, || {
        race(|writer| [writer / 2, WRITERS + writer, 2 * WRITERS + writer]);
    });
    note("the_later_of_two_writers_of_a_key_wins", count);
}

#[test]
fn a_lost_wakeup_between_writers_is_detected() {
    assert!(explore_with(
        Fault::WakesAreLost,
        "planted",
        200,
        neighbours
    ));
}
