//! Lookups that read from the operating system's cache, but do not wait for a disk.

use std::assert_matches;
use std::path::Path;

use tinykv_env::{Call, Env, Fault, Prng, SimEnv, SystemError};
use tinykv_lsm::{Cached, Lsm, LsmError, LsmOptions, WriteBatch};

const DIR: &str = "/tree";
const KEYS: u64 = 1000;

fn key(number: u64) -> Vec<u8> {
    format!("k{number:06}").into_bytes()
}

fn value(number: u64, bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    Prng::new(number).fill(&mut value);
    value
}

/// Returns a tree with one table, which is not open. It has many partitions and a block for each
/// key. The last key has a value of a megabyte.
fn reopened(env: &SimEnv) -> Lsm {
    let options = LsmOptions {
        block_bytes: 128,
        index_partition_bytes: 128,
        ..LsmOptions::default()
    };
    let open = || Lsm::open(env.shared(), Path::new(DIR), options.clone()).expect("open");
    let (lsm, mut batch) = (open(), WriteBatch::new());
    for number in 0..KEYS {
        batch.put(key(number), value(number, 200));
    }
    batch.put(key(KEYS), value(KEYS, 1 << 20));
    lsm.write(&batch).expect("write");
    lsm.flush().expect("flush");
    drop(lsm);
    open()
}

/// Repeats a lookup until it is unlikely that the simulated page cache is why it needs a read.
fn insist(lsm: &Lsm, number: u64) -> Result<Cached, LsmError> {
    (0..50)
        .map(|_| lsm.snapshot().try_get(&key(number)))
        .find(|found| !matches!(found, Ok(Cached::NeedsRead)))
        .unwrap_or(Ok(Cached::NeedsRead))
}

#[test]
fn filters_indexes_and_data_come_from_the_page_cache_and_are_kept() {
    let lsm = reopened(&SimEnv::new(1));
    let snapshot = lsm.snapshot();
    snapshot.get(&key(0)).expect("opens the table");
    let mut blocked = 0;
    for number in (10..KEYS).step_by(10) {
        let cached = || snapshot.get_cached(&key(number)).expect("get_cached");
        assert_eq!(cached(), Cached::NeedsRead);
        let first = snapshot.try_get(&key(number)).expect("try_get");
        blocked += u64::from(first == Cached::NeedsRead);
        let expected = Cached::Found(value(number, 200).into());
        assert_eq!(insist(&lsm, number).expect("try_get"), expected);
        assert_eq!(cached(), expected);
    }
    assert!((10..90).contains(&blocked), "{blocked} of 99");
}

#[test]
fn closed_tables_large_blocks_and_errors_need_a_blocking_read() {
    let env = SimEnv::new(1);
    let lsm = reopened(&env);
    let calls = env.calls(&Call::ALL);
    assert_eq!(insist(&lsm, 0).expect("closed"), Cached::NeedsRead);
    assert_eq!(env.calls(&Call::ALL), calls);

    lsm.snapshot().get(&key(0)).expect("opens the table");
    assert_eq!(insist(&lsm, KEYS).expect("large"), Cached::NeedsRead);

    env.inject(Fault::from_nth(SystemError::Io, 1));
    assert_eq!(insist(&lsm, 500).expect("no error"), Cached::NeedsRead);
    lsm.snapshot().get(&key(500)).expect_err("the error");
}

#[test]
fn a_block_from_the_page_cache_is_verified() {
    let env = SimEnv::new(1);
    let lsm = reopened(&env);
    lsm.snapshot().get(&key(500)).expect("opens the table");
    let files = env.list_dir(Path::new(DIR)).expect("list");
    let table = files.iter().find(|it| it.name.ends_with(".sst"));
    let path = Path::new(DIR).join(&table.expect("a table").name);
    env.flip(&path, 100, 1).expect("flip");
    let error = insist(&lsm, 0).expect_err("damaged");
    assert_matches!(error, LsmError::Corruption { .. }, "{error}");
}
