//! Flushes that are forced leave many small tables in level 0: they are merged with each other, and
//! what they delete stays deleted.

use std::assert_matches;
use std::path::{Path, PathBuf};

use tinykv_env::{Prng, SimEnv};
use tinykv_lsm::{Ingest, JobKind, Lsm, LsmOptions, SstWriter, WriteBatch};

use crate::support::{rest, tiny};

/// Small is up to 4 KiB; four tables make level 0 due.
fn options() -> LsmOptions {
    LsmOptions {
        memtable_bytes_max: 64 << 10,
        table_bytes_max: 64 << 10,
        l0_compaction_files: 4,
        l0_slowdown_files: 8,
        l0_stop_files: 16,
        ..tiny()
    }
}

fn flushed(lsm: &Lsm, change: impl FnOnce(&mut WriteBatch) -> &mut WriteBatch) {
    let mut batch = WriteBatch::new();
    change(&mut batch);
    lsm.write(&batch).expect("write");
    lsm.flush().expect("flush");
}

fn get(lsm: &Lsm, key: &str) -> Option<Vec<u8>> {
    let found = lsm.snapshot().get(key.as_bytes()).expect("get");
    found.map(|value| value.to_vec())
}

/// 20 KiB that do not compress, of keys from `a000` on.
fn large(batch: &mut WriteBatch) -> &mut WriteBatch {
    let mut word = 1u64;
    for number in 0..200 {
        let mut value = Vec::new();
        while value.len() < 100 {
            word = word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            value.extend_from_slice(&word.to_be_bytes()[..4]);
        }
        batch.put(format!("a{number:03}"), value);
    }
    batch
}

#[test]
fn merging_small_tables_keeps_deletes_that_cover_an_older_table() {
    let lsm = Lsm::open(SimEnv::new(1).shared(), Path::new("/tree"), options()).expect("open");
    flushed(&lsm, large);
    flushed(&lsm, |batch| batch.delete("a000"));
    flushed(&lsm, |batch| batch.delete_range("a100", "a200"));
    flushed(&lsm, |batch| batch.put("a150", "again"));
    flushed(&lsm, |batch| batch.put("a001", "newer"));
    assert_eq!(lsm.statistics().levels[0].files, 5);
    let job = lsm.plan().expect("level 0 is due");
    assert_eq!(job.kind(), JobKind::Compaction { from: 0, to: 0 });
    job.run().expect("merge");
    assert_eq!(lsm.statistics().levels[0].files, 2);
    let check = |lsm: &Lsm| {
        assert_eq!(get(lsm, "a000"), None);
        assert_eq!(get(lsm, "a001"), Some(b"newer".to_vec()));
        assert!(get(lsm, "a099").is_some());
        assert_eq!(get(lsm, "a100"), None);
        assert_eq!(get(lsm, "a150"), Some(b"again".to_vec()));
        assert_eq!(get(lsm, "a199"), None);
    };
    check(&lsm);
    lsm.settle().expect("settle");
    check(&lsm);
}

#[test]
fn small_tables_cause_no_pressure_during_a_large_compaction() {
    let lsm = Lsm::open(SimEnv::new(1).shared(), Path::new("/tree"), options()).expect("open");
    for _ in 0..4 {
        flushed(&lsm, large);
    }
    let down = lsm.plan().expect("level 0 is due");
    assert_matches!(down.kind(), JobKind::Compaction { from: 0, to } if to > 0);
    // Claimed, and not run before a hundred more have come.
    for number in 0..100 {
        flushed(&lsm, |batch| batch.put(format!("b{number:03}"), "small"));
        if let Some(job) = lsm.plan_brief() {
            assert_eq!(job.kind(), JobKind::Compaction { from: 0, to: 0 });
            job.run().expect("merge");
        }
        assert!(lsm.pressure().fraction < 1.0, "after {number} flushes");
    }
    down.run().expect("compaction");
    for number in 0..100 {
        assert!(get(&lsm, &format!("b{number:03}")).is_some());
    }
    assert!(get(&lsm, "a007").is_some());
}

#[test]
fn the_tables_of_one_ingest_cause_the_pressure_of_one() {
    let env = SimEnv::new(1).shared();
    let lsm = Lsm::open(env.clone(), Path::new("/tree"), options()).expect("open");
    // These keys keep the ingested tables in level 0.
    flushed(&lsm, large);
    let ingest = |numbers: std::ops::Range<usize>| {
        let files = numbers.map(|number| {
            let path = PathBuf::from(format!("/loaded{number}.sst"));
            let mut writer = SstWriter::create(&env, &path, lsm.options()).expect("create");
            let key = format!("a{number:03}");
            writer.add(key.as_bytes(), b"loaded").expect("add");
            writer.finish().expect("finish");
            path
        });
        let ingest = Ingest {
            files: files.collect(),
            ..Ingest::default()
        };
        lsm.ingest(&ingest).expect("ingest");
    };
    ingest(0..40);
    assert_eq!(lsm.statistics().levels[0].files, 41);
    assert_eq!(lsm.pressure().fraction, 0.0);
    (40..54).for_each(|number| ingest(number..number + 1));
    assert_eq!(lsm.pressure().fraction, 1.0);
}

/// An ingest takes a sequence above those of a memtable that it does not touch, and so does not flush.
#[test]
fn no_order_of_writes_ingests_flushes_and_merges_brings_an_old_value_back() {
    const KEYS: [&str; 4] = ["a", "b", "c", "d"];
    for seed in 0..100 {
        let (env, mut random) = (SimEnv::new(seed).shared(), Prng::new(seed));
        let lsm = Lsm::open(env.clone(), Path::new("/tree"), options()).expect("open");
        let (mut model, mut planned) = ([const { None }; KEYS.len()], None);
        for step in 0..60 {
            let at = random.below(KEYS.len() as u64) as usize;
            let (key, value) = (KEYS[at], step.to_string().into_bytes());
            match random.below(5) {
                0 => {
                    model[at] = random.chance(2).then_some(value);
                    let mut batch = WriteBatch::new();
                    match model[at].clone() {
                        Some(value) => batch.put(key, value),
                        None => batch.delete(key),
                    };
                    lsm.write(&batch).expect("write");
                }
                1 => {
                    let path = Path::new("/").join(format!("ingest-{step}"));
                    let mut table = SstWriter::create(&env, &path, lsm.options()).expect("create");
                    table.add(key.as_bytes(), &value).expect("add");
                    table.finish().expect("finish");
                    let ingest = Ingest {
                        drop: vec![(key.into(), format!("{key}~").into())],
                        files: vec![path],
                        applied: None,
                    };
                    lsm.ingest(&ingest).expect("ingest");
                    model[at] = Some(value);
                }
                2 => lsm.flush().expect("flush"),
                _ => match planned.take() {
                    None => planned = lsm.plan(),
                    Some(job) => _ = job.run().expect("job"),
                },
            }
            assert_eq!(
                KEYS.map(|key| get(&lsm, key)),
                model,
                "seed {seed}, step {step}"
            );
        }
    }
}

#[test]
fn small_loaded_tables_are_merged_once_they_are_old() {
    let env = SimEnv::new(1);
    let lsm = Lsm::open(env.shared(), Path::new("/tree"), options()).expect("open");
    let mut random = Prng::new(1);
    for table in 0..60 {
        let path = &PathBuf::from(format!("/loaded{table}.sst"));
        let mut writer = SstWriter::create(&env.shared(), path, lsm.options()).expect("create");
        let mut value = [0; 5 << 10];
        random.fill(&mut value);
        writer
            .add(format!("a{table:03}").as_bytes(), &value)
            .expect("add");
        writer.finish().expect("finish");
        let ingest = Ingest {
            files: vec![path.to_owned()],
            ..Ingest::default()
        };
        lsm.ingest(&ingest).expect("ingest");
        lsm.settle().expect("settle");
    }
    let files = || -> usize { lsm.statistics().levels.iter().map(|it| it.files).sum() };
    assert_eq!(files(), 60, "a load does not wait for merges");
    rest(&env, &lsm);
    assert!(files() <= 8, "{} tables", files());
    assert!((0..60).all(|it| get(&lsm, &format!("a{it:03}")).is_some()));
}
