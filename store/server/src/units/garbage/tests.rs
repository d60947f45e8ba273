use std::path::Path;

use tinykv_env::SimEnv;
use tinykv_lsm::{Lsm, LsmOptions, WriteBatch};
use tinykv_types::memory::{Memory, NoScripts};
use tinykv_types::portable::{Chunk, Element, OnConflict, Request};
use tinykv_types::unit::Unit;

use super::*;

const KEY: Bytes = Bytes::from_static(b"k");

/// Walks over the records, and returns the walk and the number of pages that are garbage.
fn walk(memory: &Memory, time: PlacementTime) -> (Walk, usize) {
    let env = SimEnv::new(1).shared();
    let lsm = Lsm::open(env, Path::new("tree"), LsmOptions::default()).expect("open");
    let mut batch = WriteBatch::new();
    for (key, value) in &memory.values {
        batch.put(Bytes::from(engine::raw(key)), value.encode());
    }
    for ((key, id), page) in &memory.pages {
        batch.put(id.engine_key(key), page.clone());
    }
    lsm.write(&batch).expect("written");
    let mut walk = Walk {
        resume: Some(Bytes::new()),
        ..Walk::default()
    };
    let garbage = walk
        .step(&lsm.snapshot(), &Region::default(), time)
        .expect("read");
    (walk, garbage.iter().map(|it| it.numbers.len()).sum())
}

#[test]
fn the_pages_of_a_draft_stay_until_it_expires() {
    let chunk = Chunk {
        kind: CollectionKind::List,
        expires_at: None,
        offset: 0,
        is_last: false,
        elements: vec![Element::Item(KEY); 200],
    };
    let request = Request::Build {
        draft: None,
        existing: OnConflict::Replace,
        chunk: chunk.encode(),
    };
    let step = draft::Step {
        unit: &request.unit(&KEY, None),
        grants: None,
        now: PlacementTime(1),
        seed: 1,
        page_bytes: 128,
    };
    let mut memory = Memory::default();
    let change = step.run(&mut memory).expect("read").0.remove(0);
    let pages = change.pages.into_iter();
    memory
        .pages
        .extend(pages.filter_map(|it| Some(((KEY, it.id), it.contents?))));
    let (before, garbage) = walk(&memory, PlacementTime(change.valid_until.0 - 1));
    assert_eq!(
        (before.live, before.expiry, garbage),
        (2, Some(change.valid_until), 0)
    );
    assert_eq!(walk(&memory, change.valid_until).1, memory.pages.len());
}

#[test]
fn an_idle_hash_is_due_when_its_fields_expire() {
    let lines = [
        format!("HSET k keep 1 f {:0300}", 0),
        "HPEXPIRE k 9 FIELDS 1 f".to_owned(),
    ];
    let words = |line: &String| line.split(' ').map(|it| it.to_owned().into()).collect();
    let unit = Unit {
        commands: lines.iter().map(words).collect(),
        ..Unit::default()
    };
    let mut memory = Memory::default();
    memory.run(&unit, &NoScripts, 128).expect("it runs");
    let (before, _) = walk(&memory, PlacementTime(8));
    assert_eq!(
        (before.expiry, before.due.len()),
        (Some(PlacementTime(9)), 0)
    );
    assert_eq!(walk(&memory, PlacementTime(9)).0.due, [KEY]);
}
