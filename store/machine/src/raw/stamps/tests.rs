//! Reads with stamps, and their validation, on a real tree.

use std::path::Path;

use tinykv_command::locking::{Intent, Serial};
use tinykv_env::SimEnv;
use tinykv_lsm::{Lsm, LsmOptions, WriteBatch};
use tinykv_replica::Region;

use super::*;

const TREE: Tree = Tree { store: 1, start: 7 };

/// A tree with one region, which ends at `m`.
struct Store {
    lsm: Lsm,
    region: Region,
    now: PlacementTime,
}

impl Store {
    fn new() -> Store {
        let env = SimEnv::new(1).shared();
        Store {
            lsm: Lsm::open(env, Path::new("/tree"), LsmOptions::default()).expect("open"),
            region: Region {
                end: "m".into(),
                ..Region::default()
            },
            now: PlacementTime(100),
        }
    }

    fn write(&self, engine_key: Vec<u8>, stored: Bytes) {
        let mut batch = WriteBatch::new();
        batch.put(engine_key, stored);
        self.lsm.write(&batch).expect("write");
    }

    fn put(&self, key: &str, payload: &'static str, expires_at: Option<u64>) {
        let value = StoredValue {
            collection: None,
            paged: None,
            expires_at: expires_at.map(PlacementTime),
            payload: payload.into(),
        };
        self.write(engine::raw(key.as_bytes()), value.encode());
    }

    fn lock(&self, key: &str, serial: u64) -> Owner {
        let lock = Lock {
            serial: Serial(serial),
            owner: Owner {
                primary: "primary".into(),
                serial: Serial(serial),
            },
            intent: Intent::Keep,
        };
        self.write(engine::raw_lock(key.as_bytes()), lock.encode());
        lock.owner
    }

    fn view<T>(&self, read: impl FnOnce(&View<'_>) -> Result<T, ViewError>) -> T {
        let view = View {
            snapshot: &self.lsm.snapshot(),
            region: &self.region,
            now: self.now,
            depth: ReadTier::Disk,
            may_have_locks: true,
            memory: None,
        };
        read(&view).expect("read")
    }

    fn read(&self, keys: &[&'static str], bytes_max: Option<usize>) -> Vec<Option<StampedValue>> {
        let claims = Vec::from_iter(keys.iter().map(|key| Claim {
            key: (*key).into(),
            needs_payload: true,
        }));
        self.view(|it| it.read_stored(TREE, &claims, bytes_max))
            .states
    }

    fn stamps(&self, keys: &[&'static str]) -> Vec<(Bytes, Stamp)> {
        let stamps = self.read(keys, None).into_iter();
        let stamps = stamps.map(|it| it.expect("no lock").stamp);
        keys.iter().map(|it| (*it).into()).zip(stamps).collect()
    }

    fn validate(&self, reads: &[(Bytes, Stamp)], holder: Option<&Owner>) -> Vec<bool> {
        self.view(|it| it.validate(TREE, reads, holder))
    }
}

#[test]
fn a_write_of_the_same_value_is_a_change() {
    let store = Store::new();
    store.put("a", "1", None);
    store.put("b", "1", None);
    let reads = store.stamps(&["a", "b", "c", "d"]);
    store.put("b", "1", None);
    store.put("d", "1", None);
    assert_eq!(store.validate(&reads, None), [false, true, false, true]);
    store.lsm.flush().expect("flush");
    assert_eq!(store.validate(&reads, None), [false, true, false, true]);
}

#[test]
fn only_the_lock_of_another_transaction_is_a_change() {
    let store = Store::new();
    let reads = store.stamps(&["a", "b", "c"]);
    let holder = store.lock("a", 1);
    store.lock("b", 2);
    assert_eq!(store.validate(&reads, None), [true, true, false]);
    assert_eq!(store.validate(&reads, Some(&holder)), [false, true, false]);
    let states = store.read(&["a", "c"], None);
    assert!(states[0].is_none() && states[1].is_some());
}

#[test]
fn an_expiry_is_a_change_even_if_the_value_has_left_no_record() {
    let mut store = Store::new();
    store.put("a", "1", Some(200));
    store.put("b", "1", Some(201));
    let mut reads = store.stamps(&["a", "b"]);
    reads.push(("c".into(), reads[0].1));
    store.now = PlacementTime(200);
    assert_eq!(store.validate(&reads, None), [true, false, true]);
}

#[test]
fn a_stamp_of_another_store_or_start_is_in_doubt() {
    let store = Store::new();
    let stamp = store.stamps(&["a"])[0].1;
    let trees = [TREE, Tree { store: 2, ..TREE }, Tree { start: 8, ..TREE }];
    let reads = trees.map(|tree| (Bytes::from("a"), Stamp { tree, ..stamp }));
    assert_eq!(store.validate(&reads, None), [false, true, true]);
}

#[test]
fn both_steps_end_with_the_region_and_a_read_also_at_its_limit() {
    let store = Store::new();
    store.put("a", "123", None);
    store.put("b", "456", None);
    let counts = [Some(2), Some(5), Some(6), None].map(|it| store.read(&["a", "b", "x"], it).len());
    assert_eq!(counts, [0, 1, 2, 2]);
    let stamp = store.stamps(&["a"])[0].1;
    let reads = ["a", "x", "b"].map(|key| (Bytes::from(key), stamp));
    assert_eq!(store.validate(&reads, None), [false]);
}
