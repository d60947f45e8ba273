//! A table counts as large as the values to which it refers, and reads of keys skip those.

use std::path::Path;
use std::time::Duration;

use tinykv_env::{Call, Env, Prng, SimEnv};
use tinykv_lsm::{Lsm, LsmOptions, WriteBatch};

use crate::support::{cases, rest};

const TABLE_BYTES: u64 = 128 << 10;
const VALUE_BYTES: usize = 4 << 10;
const KEYS: u64 = 800;

fn key(number: u64) -> String {
    format!("k{number:05}")
}

/// Returns a tree at rest with 25 tables' worth of large values, written in a random order.
fn filled(seed: u64) -> (SimEnv, Lsm) {
    let (env, mut random) = (SimEnv::new(seed), Prng::new(seed));
    let options = LsmOptions {
        memtable_bytes_max: TABLE_BYTES,
        table_bytes_max: TABLE_BYTES,
        level_base_bytes: 4 * TABLE_BYTES,
        ..LsmOptions::default()
    };
    let lsm = Lsm::open(env.shared(), Path::new("/tree"), options).expect("open");
    lsm.separate_values(VALUE_BYTES);
    let stride = [1, 7, 331][seed as usize % 3];
    for number in (0..KEYS).map(|it| it * stride % KEYS) {
        let mut value = vec![0; VALUE_BYTES];
        random.fill(&mut value);
        lsm.write(WriteBatch::new().put(key(number), value))
            .expect("write");
        lsm.settle().expect("settle");
    }
    lsm.flush().expect("flush");
    rest(&env, &lsm);
    (env, lsm)
}

fn disk_bytes(env: &SimEnv) -> u64 {
    let files = env.list_dir(Path::new("/tree")).expect("list");
    let tables = files.iter().filter(|it| it.name.ends_with(".sst"));
    tables.map(|it| it.len).sum()
}

#[test]
fn tables_are_cut_by_the_size_of_their_values() {
    for seed in 0..cases(3) {
        let (_, lsm) = filled(seed);
        let bytes = lsm.largest_table_bytes();
        assert!(bytes < TABLE_BYTES * 9 / 8, "seed {seed}: {bytes} bytes");
    }
}

#[test]
fn a_deleted_eighth_leaves_the_disk_if_its_keys_were_written_together() {
    let (env, lsm) = filled(0);
    let before = disk_bytes(&env);
    lsm.write(WriteBatch::new().delete_range(key(210), key(310)))
        .expect("write");
    rest(&env, &lsm);
    let freed = before - disk_bytes(&env);
    assert!(freed > 80 * VALUE_BYTES as u64, "{freed} bytes");
}

#[test]
fn a_partly_deleted_file_is_collected_although_the_others_have_no_garbage() {
    for deleted in (4..=64).step_by(4) {
        let (env, lsm) = filled(0);
        lsm.write(WriteBatch::new().delete_range(key(0), key(deleted)))
            .expect("write");
        rest(&env, &lsm);
        let garbage = lsm.garbage_bytes();
        assert!(garbage < TABLE_BYTES / 4, "{deleted}: {garbage} bytes");
    }
}

#[test]
fn reads_of_headers_read_no_value_file() {
    let (env, lsm) = filled(1);
    let read_keys = || {
        let snapshot = lsm.snapshot();
        let mut iter = snapshot.iter(b"", b"").expect("iter").with_headers_only();
        for number in 0..KEYS {
            assert!(iter.next().expect("next") && iter.value_len() == VALUE_BYTES);
            let header = snapshot.get_header(key(number).as_bytes()).expect("get");
            assert_eq!(header, Some(iter.value()));
        }
    };
    let before = env.calls(&[Call::Read]);
    read_keys();
    let reads = env.calls(&[Call::Read]) - before;
    assert!(reads < KEYS / 4, "{reads} reads");
}

#[test]
fn hastened_deletes_free_their_space_within_a_second() {
    let (env, lsm) = filled(0);
    lsm.write(WriteBatch::new().delete_range(key(0), key(KEYS)))
        .expect("write");
    env.advance(Duration::from_secs(1));
    lsm.settle().expect("settle");
    assert!(lsm.largest_table_bytes() > 0);

    lsm.hasten_deletes();
    lsm.settle().expect("settle");
    assert_eq!(lsm.largest_table_bytes(), 0);
}
