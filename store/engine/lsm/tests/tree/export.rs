//! A range that is exported from one tree and ingested into another has the same contents.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use tinykv_env::{Prng, SimEnv};
use tinykv_lsm::{Ingest, SstSummary, SstWriter};

use crate::support::{Driver, cases, check, history, key, replay, tiny};

const KEYS: u64 = 400;

/// Moves a range, and returns the numbers of copied tables and of deletes.
fn transfer(from: &Driver, to: &Driver, range: &(Bytes, Bytes), name: u64) -> (usize, usize) {
    let mut export = from
        .lsm
        .snapshot()
        .export(&range.0, &range.1, 0)
        .expect("export");
    let (mut copies, mut deletes) = (Vec::new(), 0);
    for (at, table) in export.tables().iter().enumerate() {
        let path = PathBuf::from(format!("/copy-{name}-{at}"));
        let bytes = table.read(0, usize::MAX).expect("read");
        to.env
            .create(&path)
            .expect("create")
            .write_at(&bytes, 0)
            .expect("write");
        let summary = SstSummary::read(&to.env, &path).expect("a whole table");
        assert!(range.0 <= summary.smallest && summary.largest < range.1);
        copies.push(path);
    }
    let path = PathBuf::from(format!("/changes-{name}"));
    let mut writer = SstWriter::create(&to.env, &path, to.lsm.options()).expect("create");
    while let Some((key, value)) = export.next_change().expect("next") {
        deletes += usize::from(value.is_none());
        match value {
            Some(value) => writer.add(key, &value).expect("add"),
            None => writer.delete(key).expect("delete"),
        }
    }
    let files = Vec::from_iter(writer.finish().expect("finish").map(|_| path));
    to.lsm
        .ingest_over(
            &copies,
            &Ingest {
                drop: vec![range.clone()],
                files,
                applied: None,
            },
        )
        .expect("ingest");
    (copies.len(), deletes)
}

#[test]
fn ranges_move_back_and_forth_between_trees_with_any_history() {
    let (mut copies, mut deletes) = (0, 0);
    for seed in 0..cases(60) {
        let (env, random) = (SimEnv::new(seed).shared(), &mut Prng::new(seed));
        let mut trees = [("/a", 2 * seed), ("/b", 2 * seed + 1)].map(|(dir, seed)| {
            let (mut driver, history) = (
                Driver::open(&env, Path::new(dir), tiny()).expect("open"),
                history(seed, 300, KEYS),
            );
            history.iter().for_each(|it| driver.step(it).expect("step"));
            (driver, replay(&history, u64::MAX, u64::MAX))
        });
        for round in 0..4 {
            let [(from, source), (to, target)] = &mut trees;
            let range = (
                key(random, KEYS / 4),
                Bytes::from(format!("k{}", random.between(100, 220))),
            );
            let moved = transfer(from, to, &range, round);
            (copies, deletes) = (copies + moved.0, deletes + moved.1);
            let pairs = source.map.range(range.0.clone()..range.1.clone());
            target.ingest(
                &range,
                &pairs
                    .map(|(key, value)| (key.clone(), value.clone()))
                    .collect(),
            );
            check(
                &to.lsm.snapshot(),
                &target.map,
                random,
                KEYS,
                &format!("seed {seed}"),
            );
            if random.chance(2) {
                to.release().and_then(|()| to.lsm.settle()).expect("settle");
                check(
                    &to.lsm.snapshot(),
                    &target.map,
                    random,
                    KEYS,
                    &format!("seed {seed}, settled"),
                );
            }
            trees.reverse();
        }
    }
    assert!(
        copies > 50 && deletes > 10,
        "{copies} copies, {deletes} deletes"
    );
}
