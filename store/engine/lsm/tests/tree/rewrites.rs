//! Data that does not change is not written again.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use tinykv_env::{Prng, SimEnv};
use tinykv_lsm::TableImage;

use crate::support::{Change, Driver, Map, Step, check_all, tiny, value};

fn open() -> Driver {
    Driver::open(&SimEnv::new(1).shared(), Path::new("/tree"), tiny()).expect("open")
}

fn pairs(prefix: &str, count: usize) -> Map {
    let mut random = Prng::new(1);
    (0..count)
        .map(|at| (format!("{prefix}{at:04}").into(), value(&mut random, at)))
        .collect()
}

/// Writes changes beside the lowest and the highest key, flushes them and runs all compactions.
fn write(driver: &mut Driver, changes: impl IntoIterator<Item = Change>) {
    // These are enough deletes to make a compaction due.
    let ends = (0..8)
        .flat_map(|at| ["a", "z"].map(|end| Change::Delete(Bytes::from(format!("{end}{at}")))));
    for step in [
        Step::Write(changes.into_iter().chain(ends).collect()),
        Step::Flush,
        Step::Settle,
    ] {
        driver.step(&step).expect("step");
    }
}

/// Names and sizes.
fn tables(driver: &Driver) -> BTreeSet<(String, u64)> {
    let files = driver.env.list_dir(&driver.dir).expect("list").into_iter();
    files
        .filter(|it| it.name.ends_with(".sst"))
        .map(|it| (it.name, it.len))
        .collect()
}

#[test]
fn a_compaction_does_not_rewrite_tables_between_its_keys() {
    let (mut driver, mut all) = (open(), pairs("k", 1_000));
    write(
        &mut driver,
        all.clone()
            .into_iter()
            .map(|(key, value)| Change::Put(key, value)),
    );
    write(&mut driver, []);
    let before = tables(&driver);
    assert!(before.len() > 10, "{before:?}");

    write(&mut driver, [Change::Delete("k0500".into())]);
    all.remove(&b"k0500"[..]);
    assert_eq!(before.difference(&tables(&driver)).count(), 1);
    check_all(&driver.lsm.snapshot(), &all, "afterwards");
}

#[test]
fn ingested_tables_reach_the_last_level_without_a_rewrite() {
    let (mut driver, mut all, mut sizes) = (open(), Map::new(), Vec::new());
    for prefix in ["m", "c", "x", "n"] {
        let pairs = pairs(prefix, 200);
        let image = TableImage::build(&tiny(), 0, &pairs).expect("a table");
        assert_eq!(Map::from_iter(image.pairs().expect("whole")), pairs);
        sizes.push(image.bytes().len() as u64);
        all.extend(pairs.clone());
        write(&mut driver, [Change::Table(pairs)]);
    }
    assert_eq!(
        Vec::from_iter(tables(&driver).into_iter().map(|it| it.1)),
        sizes
    );
    assert_eq!(
        driver.lsm.statistics().levels.last().map(|it| it.files),
        Some(4)
    );
    check_all(&driver.lsm.snapshot(), &all, "afterwards");
}

#[test]
fn an_ingested_table_passes_other_keys_in_its_range_but_not_its_own() {
    for (other, passes) in [("k0100+", true), ("k0100", false)] {
        for is_flushed in [false, true] {
            let mut driver = open();
            let mut steps = vec![Step::Write(vec![Change::Put(other.into(), "old".into())])];
            steps.extend(is_flushed.then_some(Step::Flush));
            steps.extend([
                Step::Write(vec![Change::Table(pairs("k", 200))]),
                Step::Flush,
            ]);
            for step in &steps {
                driver.step(step).expect("step");
            }
            let last_level = driver.lsm.statistics().levels.last().map(|it| it.files);
            assert_eq!(last_level, Some(passes.into()), "{other}");

            let mut all = Map::from([(other.into(), "old".into())]);
            all.extend(pairs("k", 200));
            check_all(&driver.lsm.snapshot(), &all, other);
        }
    }
}

#[test]
fn a_damaged_image_is_refused() {
    let image = TableImage::build(&tiny(), 0, pairs("k", 20)).expect("a table");
    let pairs = image.pairs().expect("whole");
    for at in 0..image.bytes().len() {
        let mut bytes = image.bytes().to_vec();
        bytes[at] ^= 1;
        let read = TableImage::parse(bytes.into()).and_then(|it| it.pairs());
        assert!(read.ok().is_none_or(|read| read == pairs), "byte {at}");
        assert!(
            TableImage::parse(image.bytes().slice(..at)).is_err(),
            "{at} bytes"
        );
    }
}
