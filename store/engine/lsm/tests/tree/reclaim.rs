//! Deleted data is removed from disk. Flushing a delete removes fully covered tables, and that
//! flush happens even without further writes.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tinykv_env::{Prng, SimEnv};
use tinykv_lsm::{JobKind, Lsm, LsmOptions, WriteBatch};

use crate::support::{Model, Step, cases, check, history, rest, tiny};

const DIR: &str = "/tree";
/// Longer than deletes rest in memory.
const LATER: Duration = Duration::from_secs(60);

fn open(env: &SimEnv, options: LsmOptions) -> Lsm {
    Lsm::open(env.shared(), Path::new(DIR), options).expect("open")
}

/// With a memtable that nothing fills here.
fn roomy() -> LsmOptions {
    LsmOptions {
        memtable_bytes_max: 1 << 20,
        ..tiny()
    }
}

fn key(number: u64) -> String {
    format!("k{number:05}")
}

/// Fills a tree with keys `0..count`, in tables of a sorted level.
fn fill(lsm: &Lsm, count: u64) {
    let mut random = Prng::new(7);
    for number in 0..count {
        if number == count / 2 {
            lsm.flush().expect("flush");
        }
        let mut batch = WriteBatch::new();
        let value: Vec<u8> = (0..100).map(|_| random.below(256) as u8).collect();
        batch.put(key(number), value);
        lsm.write(&batch).expect("write");
    }
    lsm.flush().expect("flush");
    lsm.settle().expect("settle");
}

fn table_bytes(lsm: &Lsm) -> u64 {
    lsm.statistics().levels.iter().map(|l| l.bytes).sum()
}

fn write(lsm: &Lsm, change: impl FnOnce(&mut WriteBatch) -> &mut WriteBatch) {
    let mut batch = WriteBatch::new();
    change(&mut batch);
    lsm.write(&batch).expect("write");
}

#[test]
fn a_range_delete_drops_whole_tables_with_its_flush() {
    let env = SimEnv::new(1);
    let lsm = open(&env, tiny());
    fill(&lsm, 1000);
    let before = (table_bytes(&lsm), lsm.statistics());
    let reader = lsm.snapshot();
    write(&lsm, |batch| batch.delete_range(key(100), key(900)));
    lsm.flush().expect("flush");
    let after = lsm.statistics();
    assert!(table_bytes(&lsm) * 4 < before.0, "{after:?}");
    assert_eq!(after.compactions, before.1.compactions);
    assert!(after.flush_bytes - before.1.flush_bytes < 2 << 10);
    // An earlier snapshot can still read the data.
    assert!(reader.get(key(500).as_bytes()).expect("get").is_some());
    drop(reader);
    assert_eq!(lsm.snapshot().get(key(500).as_bytes()).expect("get"), None);
    for (number, there) in [(99, true), (100, false), (899, false), (900, true)] {
        let got = lsm.snapshot().get(key(number).as_bytes()).expect("get");
        assert_eq!(got.is_some(), there, "{number}");
    }
}

#[test]
fn deleting_everything_leaves_no_table() {
    let env = SimEnv::new(1);
    let lsm = open(&env, tiny());
    fill(&lsm, 1000);
    write(&lsm, |batch| batch.delete_range("a", "z"));
    lsm.flush().expect("flush");
    assert_eq!(table_bytes(&lsm), 0);
    drop(lsm);
    let lsm = open(&env, tiny());
    assert_eq!(lsm.snapshot().get(key(5).as_bytes()).expect("get"), None);
}

#[test]
fn an_idle_tree_gives_deleted_space_back() {
    type Delete = fn(&mut WriteBatch) -> &mut WriteBatch;
    let by_range: Delete = |batch| batch.delete_range(key(0), key(900));
    let one_by_one: Delete = |batch| {
        for number in 0..900 {
            batch.delete(key(number));
        }
        batch
    };
    for delete in [by_range, one_by_one] {
        let env = SimEnv::new(1);
        let lsm = open(&env, roomy());
        fill(&lsm, 1000);
        rest(&env, &lsm);
        let before = table_bytes(&lsm);
        let seen = lsm.changes().count();
        write(&lsm, delete);
        assert_ne!(lsm.changes().count(), seen, "a waiting thread is woken");
        assert!(lsm.plan().is_none());
        let due_in = lsm.work_due_in().expect("a flush will come");
        assert!(due_in > Duration::ZERO && due_in < LATER);
        env.advance(Duration::from_secs(10));
        let job = lsm.plan().expect("the flush");
        assert_eq!(job.kind(), JobKind::Flush);
        job.run().expect("flush");
        lsm.settle().expect("settle");
        let after = table_bytes(&lsm);
        assert!(after * 5 < before, "{after} of {before} bytes are left");
        rest(&env, &lsm);
    }
}

#[test]
fn deletes_that_free_little_wait_for_a_full_memtable() {
    let env = SimEnv::new(1);
    let lsm = open(&env, roomy());
    fill(&lsm, 1000);
    rest(&env, &lsm);
    for number in 0..3 {
        write(&lsm, |batch| batch.delete(key(number)));
        env.advance(LATER);
        assert!(lsm.plan().is_none());
        rest(&env, &lsm);
        assert!(lsm.statistics().memtable_bytes > 0);
    }
}

/// Histories whose flushes meet compactions that are held.
#[test]
fn flushes_for_deletes_agree_with_the_model() {
    const KEYS: u64 = 40;
    for seed in 0..cases(60) {
        let env = SimEnv::new(seed);
        let mut driver =
            crate::support::Driver::open(&env.shared(), Path::new(DIR), tiny()).expect("open");
        let mut model = Model::default();
        for (number, step) in history(seed, 200, KEYS).iter().enumerate() {
            env.advance(Duration::from_secs(1));
            driver.step(step).expect("step");
            match step {
                Step::Write(changes) => model.write(changes),
                Step::Ingest { drop, entries } => model.ingest(drop, entries),
                _ => {}
            }
            if number % 50 == 49 {
                let what = format!("seed {seed}, step {number}");
                let random = &mut Prng::new(seed);
                check(&driver.lsm.snapshot(), &model.map, random, KEYS, &what);
            }
        }
        driver.release().expect("release");
        driver.lsm.flush().expect("flush");
        driver.lsm.settle().expect("settle");
        drop(driver);
        let lsm = open(&env, tiny());
        let all: Vec<Bytes> = model.map.keys().cloned().collect();
        let found = lsm.snapshot().multi_get(&all).expect("get");
        assert!(found.iter().all(Option::is_some), "seed {seed}");
        check(
            &lsm.snapshot(),
            &model.map,
            &mut Prng::new(seed),
            KEYS,
            "reopened",
        );
    }
}
