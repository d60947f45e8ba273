//! Stamps against a model that remembers every write.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tinykv_env::{Prng, SimEnv};
use tinykv_lsm::{CompactionFilter, Lsm, LsmOptions, Sequence, WriteBatch};

use crate::support::{Change, Driver, Model, Step, cases, history, key, option_sets, tiny};

const KEYS: u64 = 120;

/// Drops the values of every third step, as if they expired at once.
#[derive(Debug)]
struct EveryThird;

impl CompactionFilter for EveryThird {
    fn drops(&self, _: &[u8], value: &[u8]) -> bool {
        let step = String::from_utf8_lossy(value)
            .split(' ')
            .nth(1)
            .map(str::parse::<u64>);
        matches!(step, Some(Ok(step)) if step.is_multiple_of(3))
    }
}

/// How often each result was seen, so that no assertion holds for lack of cases.
#[derive(Debug, Default)]
struct Results {
    written: usize,
    unchanged: usize,
    missing_and_unchanged: usize,
    in_doubt: usize,
}

fn writes(step: &Step, key: &Bytes) -> bool {
    let covers = |start: &Bytes, end: &Bytes| start <= key && key < end;
    match step {
        Step::Write(changes) => changes.iter().any(|change| match change {
            Change::Put(written, _) | Change::Delete(written) => written == key,
            Change::DeleteRange(start, end) => covers(start, end),
            Change::Table(pairs) => pairs.contains_key(key),
        }),
        Step::Ingest { drop, .. } => covers(&drop.0, &drop.1),
        _ => false,
    }
}

fn run(seed: u64, name: &str, options: LsmOptions, results: &mut Results) {
    let (env, random) = (SimEnv::new(seed).shared(), &mut Prng::new(seed));
    let mut driver = Driver::open(&env, Path::new("/tree"), options).expect("open");
    let (history, mut model) = (history(seed, 200, KEYS), Model::default());
    let mut stamps = Vec::new();
    for (number, step) in history.iter().enumerate() {
        stamps.push(driver.lsm.snapshot().stamp());
        driver.step(step).expect("step");
        match step {
            Step::Write(changes) => model.write(changes),
            Step::Ingest { drop, entries } => model.ingest(drop, entries),
            _ => {}
        }
        let snapshot = driver.lsm.snapshot();
        let mut keys = BTreeSet::from_iter((0..12).map(|_| key(random, KEYS)));
        keys.extend(model.map.keys().filter(|_| random.chance(20)).cloned());
        for key in keys {
            let from = number.saturating_sub(random.below(60) as usize);
            let what = format!("seed {seed}, {name}, {key:?} in steps {from} to {number}");
            let found = snapshot.was_written(&key, stamps[from]).expect(&what);
            match snapshot.try_was_written(&key, stamps[from]) {
                Ok(tried) => assert_eq!(tried, found, "{what}"),
                Err(error) => assert!(error.is_would_block(), "{what}: {error}"),
            }
            let is_written = history[from..=number].iter().any(|it| writes(it, &key));
            let exists = snapshot.get(&key).expect(&what).is_some();
            match (is_written, found) {
                (true, true) => results.written += 1,
                (true, false) => panic!("{what}: the write was missed"),
                (false, true) if exists => panic!("{what}: a live key is in doubt"),
                (false, true) => results.in_doubt += 1,
                (false, false) if exists => results.unchanged += 1,
                (false, false) => results.missing_and_unchanged += 1,
            }
        }
    }
}

#[test]
fn a_stamp_finds_every_write_and_doubts_only_missing_keys() {
    let mut results = Results::default();
    for seed in 0..cases(4) {
        for (name, options) in option_sets() {
            run(seed, name, options, &mut results);
        }
        let filtered = LsmOptions {
            compaction_filter: Some(Arc::new(EveryThird)),
            ..tiny()
        };
        run(seed, "a filter", filtered, &mut results);
    }
    let counts = [
        results.written,
        results.unchanged,
        results.missing_and_unchanged,
        results.in_doubt,
    ];
    assert!(counts.iter().all(|count| *count > 500), "{results:?}");
}

#[test]
fn only_the_flush_of_a_later_write_counts_for_a_stamp() {
    let lsm = Lsm::open(SimEnv::new(1).shared(), Path::new("/tree"), tiny()).expect("open");
    let mut batch = WriteBatch::new();
    batch.put("key", "value");
    lsm.write(&batch).expect("write");
    let stamp = lsm.snapshot().stamp();
    lsm.flush().expect("flush");
    assert!(!lsm.snapshot().has_flushed_since(stamp));
    lsm.write(&batch).expect("write");
    assert!(!lsm.snapshot().has_flushed_since(stamp));
    lsm.flush().expect("flush");
    assert!(lsm.snapshot().has_flushed_since(stamp));
}

#[test]
fn a_stamp_is_never_ahead_of_its_snapshot_while_memtables_rotate() {
    let lsm = Lsm::open(SimEnv::new(1).shared(), Path::new("/tree"), tiny()).expect("open");
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in 1..=300_u64 {
                let mut batch = WriteBatch::new();
                batch.put("key", number.to_string());
                assert_eq!(lsm.write(&batch).expect("write"), Sequence(number));
                lsm.flush().expect("flush");
                lsm.settle().expect("settle");
            }
            is_done.store(true, Ordering::Release);
        });
        for _ in 0..200_000 {
            let snapshot = lsm.snapshot();
            let value = snapshot.get(b"key").expect("get").unwrap_or("0".into());
            let seen = String::from_utf8_lossy(&value).parse().expect("a number");
            assert!(snapshot.stamp() <= Sequence(seen));
            if is_done.load(Ordering::Acquire) {
                break;
            }
        }
    });
}
