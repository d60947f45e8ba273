//! Tables in log entries.

use std::assert_matches;

use tinykv_lsm::{LsmOptions, TableImage};

use super::locking::life;
use super::percolator::prewrite;
use super::*;

fn ingest(engine_keys: &[&str]) -> Operation {
    let pairs = engine_keys
        .iter()
        .map(|key| (key, StoredValue::encode_plain(b"10")));
    let table = TableImage::build(&LsmOptions::default(), 1, pairs).expect("a table");
    Operation::Ingest(vec![table.bytes().clone()])
}

fn command(operation: Operation) -> Command {
    Command {
        now: PlacementTime(0),
        operation,
    }
}

#[test]
fn a_later_command_in_the_same_batch_sees_the_ingested_table() {
    let (mut single, add) = (
        Single::open(),
        Operation::Shorthand(Shorthand::Increment {
            key: "rk".into(),
            delta: 1,
        }),
    );
    let proposals =
        [add.clone(), ingest(&["rc", "rk"]), add].map(|it| single.proposal(&command(it)));
    single.run_all(proposals.map(|it| it.1).into());
    assert_eq!(
        single.engine.data[&b"rk"[..]],
        StoredValue::encode_plain(b"11")
    );
}

#[test]
fn existing_locks_or_versions_prevent_ingestion() {
    let [lock, ..] = life();
    for (before, keys) in [
        (Operation::Locking(lock), ["rc", "rk"]),
        (Operation::Percolator(prewrite(10, 0, &["k"])), ["vc", "vk"]),
        (
            Operation::Percolator(prewrite(10, 20, &["k"])),
            ["vc", "vk"],
        ),
    ] {
        let mut single = Single::open();
        single.operate(before);
        let data = single.engine.data.clone();
        assert_eq!(single.operate(ingest(&keys)), Reply::Stored(false));
        assert_eq!(single.engine.data, data);
        assert_eq!(single.operate(ingest(&["vc", "vm"])), Reply::Stored(true));
    }
}

#[test]
fn a_table_must_fit_in_one_engine_range_of_the_region() {
    for operation in [
        ingest(&["rc", "rz"]),
        ingest(&["rc", "vc"]),
        Operation::Ingest(vec!["no table".into()]),
    ] {
        let outcome = Single::open().outcome(&command(operation));
        assert_matches!(outcome, Outcome::DefinitelyNot(_));
    }
}

#[test]
fn ingest_if_new_never_overwrites_a_value() {
    let only_new = |keys| match ingest(keys) {
        Operation::Ingest(tables) => Operation::IngestNew(tables),
        other => unreachable!("{other:?}"),
    };
    let mut single = Single::open();
    assert_eq!(single.operate(only_new(&["rk"])), Reply::Stored(true));
    let data = single.engine.data.clone();
    assert_eq!(
        single.operate(only_new(&["rc", "rk"])),
        Reply::Stored(false)
    );
    assert_eq!(single.engine.data, data);
}
