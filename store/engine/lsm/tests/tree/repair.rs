//! Damage is found by any read, costs only its own keys, and leaves the tree once it is abandoned.

use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tinykv_env::{Env, SimEnv};
use tinykv_lsm::{Ingest, Lsm, LsmError, Snapshot, WriteBatch};

use crate::support::tiny;

const DIR: &str = "/tree";
const KEYS: u64 = 200;
/// Number of keys in each of the ranges that are dropped as a whole, like regions.
const RANGE_KEYS: u64 = 10;

fn key(number: u64) -> Bytes {
    format!("k{number:03}").into()
}

fn open(env: &SimEnv) -> Lsm {
    Lsm::open(env.shared(), Path::new(DIR), tiny()).expect("open")
}

fn write(lsm: &Lsm, keys: impl Iterator<Item = u64>, value: &'static str) {
    let mut batch = WriteBatch::new();
    for number in keys {
        batch.put(key(number), value);
    }
    lsm.write(&batch).expect("write");
    lsm.flush().expect("flush");
}

/// Returns a closed tree with every key in level 0, above an older version.
fn filled() -> SimEnv {
    filled_with(usize::MAX)
}

fn filled_with(separate_bytes_min: usize) -> SimEnv {
    let env = SimEnv::new(1);
    let lsm = open(&env);
    lsm.separate_values(separate_bytes_min);
    for value in ["oldest", "older", "current"] {
        lsm.settle().expect("settle");
        write(&lsm, 0..KEYS, value);
    }
    env
}

fn files(env: &SimEnv, part: &str) -> Vec<(PathBuf, u64)> {
    let entries = env.list_dir(Path::new(DIR)).expect("list").into_iter();
    let named = entries.filter(|it| it.name.contains(part));
    named
        .map(|it| (Path::new(DIR).join(it.name), it.len))
        .collect()
}

/// Reads keys in both directions, and asserts that all are current.
fn read(snapshot: &Snapshot, keys: Range<u64>) -> Result<(), LsmError> {
    let mut iter = snapshot.iter(&key(keys.start), &key(keys.end))?;
    for number in keys.clone() {
        assert!(iter.next()? && iter.key() == key(number) && iter.value() == "current");
    }
    assert!(!iter.next()?);
    for number in keys.rev() {
        assert!(iter.prev()? && iter.key() == key(number) && iter.value() == "current");
    }
    assert!(!iter.prev()?);
    Ok(())
}

fn verify(lsm: &Lsm) {
    let mut cursor = lsm.begin_verification();
    while lsm.verify_next(&mut cursor).expect("a step").is_some() {}
}

/// Replaces the ranges that the only damaged table lacks, and has the table rewritten.
fn repair(lsm: &Lsm) {
    let [table] = &lsm.examine().expect("examined")[..] else {
        panic!("one table is damaged");
    };
    let (before, mut lost) = (lsm.snapshot(), Vec::new());
    for start in (0..KEYS).step_by(RANGE_KEYS as usize) {
        let (keys, lower, upper) = (
            start..start + RANGE_KEYS,
            key(start),
            key(start + RANGE_KEYS),
        );
        if lsm.snapshot().lacks_range(table, &lower, &upper) {
            let drop = vec![(lower, upper)];
            lsm.ingest(&Ingest {
                drop,
                ..Ingest::default()
            })
            .expect("dropped");
            write(lsm, keys.clone(), "current");
            lost.push(keys.clone());
        }
        read(&lsm.snapshot(), keys).expect("the range is unaffected or replaced");
    }
    lsm.abandon(table);
    lsm.settle().expect("compactions pass over the gaps");
    for keys in lost {
        read(&before, keys).expect_err("an old snapshot still lacks the keys");
    }
    read(&lsm.snapshot(), 0..KEYS).expect("all keys are back");
    assert!(lsm.verify().is_empty() && lsm.examine().expect("examined").is_empty());
}

#[test]
fn damage_in_any_part_of_a_table_is_found_and_repaired() {
    let clean = filled();
    for (path, len) in files(&clean, ".sst") {
        for offset in (0..len).step_by(29) {
            let env = clean.duplicate();
            env.flip(&path, offset, 4).expect("flip");
            let lsm = open(&env);
            verify(&lsm);
            repair(&lsm);
        }
    }
}

#[test]
fn a_table_whose_file_is_gone_is_repaired() {
    let env = filled();
    let lsm = open(&env);
    env.remove_file(&files(&env, ".sst")[0].0).expect("removed");
    verify(&lsm);
    repair(&lsm);
    lsm.settle().expect("no removal keeps failing");
}

#[test]
fn every_reader_reports_damage() {
    let readers: [fn(&Lsm) -> bool; 4] = [
        |lsm| lsm.snapshot().get(&key(0)).is_err(),
        |lsm| read(&lsm.snapshot(), 0..KEYS).is_err(),
        |lsm| lsm.verify_ranges(&[(&key(0), &key(1))]).is_ok(),
        |lsm| {
            write(lsm, 0..1, "current");
            lsm.settle().is_err()
        },
    ];
    for reader in readers {
        let env = filled();
        let (newest, _) = files(&env, ".sst").pop().expect("a table");
        env.flip(&newest, 5, 1).expect("flip");
        let lsm = open(&env);
        assert!(!lsm.has_suspects() && reader(&lsm) && lsm.has_suspects());
        repair(&lsm);
    }
}

#[test]
fn writes_continue_beside_damage_that_is_never_repaired() {
    let clean = filled();
    for (path, _) in files(&clean, ".sst") {
        let env = clean.duplicate();
        env.flip(&path, 5, 1).expect("flip");
        let lsm = open(&env);
        verify(&lsm);
        let mut failures = 0;
        for _ in 0..20 {
            write(&lsm, 0..2 * KEYS, "current");
            failures += u32::from(lsm.settle().is_err());
            assert!(lsm.pressure().fraction < 1.0);
        }
        assert_eq!(failures, 1);
        assert!(env.exists(&path).expect("exists"), "it was not abandoned");
    }
}

#[test]
fn damaged_metadata_of_an_open_table_costs_no_key() {
    let env = filled();
    let lsm = open(&env);
    read(&lsm.snapshot(), 0..KEYS).expect("read");
    let (path, len) = &files(&env, ".sst")[0];
    env.flip(path, len - 1, 1).expect("flip");
    verify(&lsm);
    assert!(
        !lsm.snapshot()
            .lacks_range(&lsm.examine().expect("examined")[0], &[], &[])
    );
    repair(&lsm);
}

#[test]
fn a_pass_resumes_after_restarts_and_caches_nothing() {
    let env = filled();
    let start = open(&env).begin_verification();
    let mut cursor = start;
    let resumed = std::iter::from_fn(|| open(&env).verify_next(&mut cursor).expect("a step"));
    let resumed: Vec<u64> = resumed.collect();
    let (lsm, mut cursor) = (open(&env), start);
    let steps = std::iter::from_fn(|| lsm.verify_next(&mut cursor).expect("a step"));
    assert_eq!(steps.collect::<Vec<_>>(), resumed);
    assert!(resumed.len() > files(&env, ".sst").len());
    assert_eq!(lsm.statistics().cache_bytes, 0);
}

#[test]
fn a_damaged_manifest_is_written_again() {
    for (name, offset) in [("CURRENT", 3), ("MANIFEST", 8_200)] {
        let env = filled();
        let lsm = open(&env);
        assert!(lsm.verify_manifest().expect("read").is_none());
        env.flip(&files(&env, name)[0].0, offset, 1).expect("flip");
        assert!(lsm.verify_manifest().expect("written").is_some());
        drop(lsm);
        read(&open(&env).snapshot(), 0..KEYS).expect("read");
    }
}

#[test]
fn damage_in_a_value_file_is_found_salvaged_and_repaired() {
    let clean = filled_with("current".len());
    let mut lost_in_all = 0;
    for (path, len) in files(&clean, ".sst") {
        for offset in (0..len).step_by(97) {
            let env = clean.duplicate();
            env.flip(&path, offset, 4).expect("flip");
            let (lsm, losses) = (open(&env), tinykv_lsm::Losses::default());
            let (mut iter, mut lost) = (
                lsm.snapshot().salvage(&[], &[], &losses).expect("iterate"),
                KEYS,
            );
            while iter.next().expect("damage is skipped") {
                assert_eq!(iter.value(), "current");
                lost -= 1;
            }
            assert!(lost == 0 || losses.all()[0].file == path);
            lost_in_all += lost;
            let lsm = {
                drop((iter, lsm));
                open(&env)
            };
            if lost > 0 && offset % 2 == 0 {
                lsm.verify_ranges(&[(&key(0), &key(KEYS))])
                    .expect("verified");
            } else {
                verify(&lsm);
            }
            repair(&lsm);
        }
    }
    assert!(lost_in_all > 0);
}

#[test]
fn a_newer_version_replaces_a_lost_value() {
    let clean = filled_with("current".len());
    let mut replaced = 0;
    for (path, len) in files(&clean, ".sst") {
        let env = clean.duplicate();
        env.flip(&path, len / 4, 4).expect("flip");
        let lsm = open(&env);
        let is_lost = |number: &u64| lsm.snapshot().get(&key(*number)).is_err();
        let lost = Vec::from_iter((0..KEYS).filter(is_lost));
        let has_key = |number: &u64| lsm.snapshot().get_header(&key(*number)).is_ok();
        if lost.is_empty() || !lost.iter().all(has_key) {
            continue;
        }
        let is_lacking = || {
            let tables = lsm.examine().expect("examined");
            tables
                .iter()
                .any(|it| lsm.snapshot().lacks_range(it, b"", b""))
        };
        assert!(is_lacking());
        write(&lsm, lost.into_iter(), "current");
        assert!(!is_lacking());
        repair(&lsm);
        replaced += 1;
    }
    assert!(replaced > 0);
}
