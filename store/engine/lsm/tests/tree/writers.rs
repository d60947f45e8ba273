//! Real threads that write at the same time, against a model that applies their batches one by one,
//! in the order of the sequence numbers that the writes returned.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Barrier;

use bytes::Bytes;
use tinykv_env::{Prng, SimEnv};
use tinykv_lsm::{
    Iter, Lsm, LsmError, LsmOptions, Operation, OriginId, Sequence, Snapshot, WriteBatch,
};

use crate::support::cases;

const KEYS: u64 = 240;
/// The writers exchange their keys and origins after each phase.
const PHASES: u64 = 4;

type Model = BTreeMap<Bytes, Bytes>;

/// Which keys a writer may write during one phase.
#[derive(Clone, Copy, PartialEq)]
enum Keys {
    /// Its own, which alternate with those of the other writers.
    Disjoint,
    /// All, by range deletes too.
    Shared,
}

/// What one writer has written and seen.
#[derive(Default)]
struct History {
    batches: Vec<(Sequence, WriteBatch)>,
    /// The contents of snapshots, read while the other writers went on.
    seen: Vec<(Sequence, Model)>,
    /// The contents of the tables alone, at various times.
    flushed: Vec<Model>,
}

struct Run {
    lsm: Lsm,
    keys: Keys,
    writers: u64,
    /// The number of batches of each writer in each phase.
    batches: u64,
    start: Barrier,
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("k{number:03}"))
}

/// Returns a snapshot's contents, which must be the same forwards, backwards and by lookups.
fn contents(snapshot: &Snapshot) -> Model {
    let walk = |step: fn(&mut Iter) -> Result<bool, LsmError>| {
        let mut iter = snapshot.iter(b"", b"").expect("iterate");
        let mut pairs = Vec::new();
        while step(&mut iter).expect("step") {
            pairs.push((Bytes::copy_from_slice(iter.key()), iter.value()));
        }
        pairs
    };
    let get = |key: Bytes| snapshot.get(&key).expect("get").map(|value| (key, value));
    let got: Vec<_> = (0..KEYS).map(key).filter_map(get).collect();
    assert_eq!(walk(Iter::next), got);
    assert!(walk(Iter::prev).iter().rev().eq(&got));
    got.into_iter().collect()
}

fn apply(model: &mut Model, batch: &WriteBatch) {
    for operation in batch.operations() {
        match operation {
            Operation::Put { key, value } => drop(model.insert(key.clone(), value.clone())),
            Operation::Delete { key } => drop(model.remove(key)),
            Operation::DeleteRange { start, end } => model.retain(|it, _| it < start || it >= end),
            Operation::Ingest(_) => unreachable!("no batch has one"),
        }
    }
}

impl Run {
    fn batch(&self, origin: u64, random: &mut Prng) -> WriteBatch {
        let mut batch = WriteBatch::new();
        for _ in 0..=random.below(24) {
            let number = match self.keys {
                Keys::Disjoint => random.below(KEYS / self.writers) * self.writers + origin,
                Keys::Shared => random.below(KEYS),
            };
            match random.below(400) {
                0 if self.keys == Keys::Shared => batch.delete_range(key(number), key(number + 9)),
                ..40 => batch.delete(key(number)),
                _ => batch.put(key(number), random.next_u64().to_string()),
            };
        }
        batch
    }

    /// Writes the batches of one phase. Each phase gives the writer another origin, and its keys.
    fn write(&self, writer: u64, phase: u64) -> History {
        let (mut history, mut random) = (History::default(), Prng::new(writer * PHASES + phase));
        let origin = OriginId((writer + phase) % self.writers);
        self.start.wait();
        for index in phase * self.batches + 1..=(phase + 1) * self.batches {
            let mut batch = self.batch(origin.0, &mut random);
            batch.applied(origin, index);
            let sequence = self.lsm.write(&batch).expect("write");
            let snapshot = self.lsm.snapshot();
            assert!(snapshot.sequence() >= sequence, "not visible on return");
            history.batches.push((sequence, batch));
            if random.chance(50) {
                assert_eq!(self.lsm.applied(origin), index);
                let seen = (snapshot.sequence(), contents(&snapshot));
                history.seen.push(seen);
            }
            if random.chance(50) {
                self.lsm.settle().expect("settle");
                let flushed = self.lsm.flushed_snapshot();
                history.flushed.push(contents(&flushed));
            }
        }
        history
    }
}

fn check(keys: Keys, writers: u64, batches: u64) {
    let env = SimEnv::new(1).shared();
    let options = LsmOptions {
        memtable_bytes_max: 128 << 10,
        ..LsmOptions::default()
    };
    let open = || Lsm::open(env.clone(), Path::new("/tree"), options.clone()).expect("open");
    let run = Run {
        lsm: open(),
        keys,
        writers,
        batches,
        start: Barrier::new(writers as usize),
    };
    let mut all = History::default();
    for phase in 0..PHASES {
        std::thread::scope(|scope| {
            let run = &run;
            let spawn = |writer| scope.spawn(move || run.write(writer, phase));
            for thread in Vec::from_iter((0..writers).map(spawn)) {
                let history = thread.join().expect("no writer fails");
                all.batches.extend(history.batches);
                all.seen.extend(history.seen);
                all.flushed.extend(history.flushed);
            }
        });
    }
    all.batches.sort_by_key(|(sequence, _)| *sequence);
    all.seen.sort_by_key(|(sequence, _)| *sequence);
    let mut seen = all.seen.iter().peekable();
    let (mut model, mut last) = (Model::new(), 0);
    for (sequence, batch) in &all.batches {
        all.flushed.retain(|flushed| *flushed != model);
        last += batch.len() as u64;
        assert_eq!(sequence.0, last, "no number is skipped or shared");
        apply(&mut model, batch);
        while let Some((_, contents)) = seen.next_if(|(at, _)| at == sequence) {
            assert_eq!(*contents, model, "the snapshot at {last}");
        }
    }
    assert_eq!(seen.next(), None, "a snapshot inside a batch");
    all.flushed.retain(|flushed| *flushed != model);
    assert_eq!(all.flushed, [], "tables that hold no prefix of the batches");

    run.lsm.flush().expect("flush");
    drop(run);
    let lsm = open();
    assert_eq!(contents(&lsm.snapshot()), model);
    let applied = (0..writers).map(|origin| (OriginId(origin), PHASES * batches));
    assert_eq!(lsm.flushed(), applied.collect());
}

#[test]
fn writers_of_disjoint_keys_match_the_model() {
    check(Keys::Disjoint, 4, cases(300));
}

#[test]
fn writers_of_the_same_keys_match_the_model() {
    check(Keys::Shared, 4, cases(300));
}

#[test]
fn writers_beyond_the_concurrency_limit_match_the_model() {
    check(Keys::Disjoint, 48, cases(20));
}

#[test]
fn a_refused_batch_moves_no_applied_index() {
    let env = SimEnv::new(1).shared();
    let lsm = Lsm::open(env, Path::new("/tree"), LsmOptions::default()).expect("open");
    let origins = [1, 2, 3].map(OriginId);
    let [one, two, three] = origins;
    let mut batch = WriteBatch::new();
    lsm.write(batch.applied(one, 5).applied(two, 5))
        .expect("write");
    batch.clear();
    batch.put("key", "value").forget(one).applied(three, 1);
    batch.applied(two, 7).applied(two, 6);
    lsm.write(&batch).expect_err("an index goes back");
    assert_eq!(origins.map(|origin| lsm.applied(origin)), [5, 5, 0]);
    assert_eq!(lsm.snapshot().get(b"key").expect("get"), None);
    lsm.flush().expect("flush");
    assert_eq!(lsm.flushed(), BTreeMap::from([(one, 5), (two, 5)]));
}
