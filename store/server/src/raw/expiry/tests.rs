//! Tests which values compactions drop, and which they must still keep.

use std::path::Path;

use tinykv_command::value::StoredValue;
use tinykv_env::SimEnv;
use tinykv_lsm::{LsmOptions, WriteBatch};
use tinykv_machine::space::Space;
use tinykv_replica::Region;

use super::*;

/// A tree with the filter, and two regions that meet at `m`.
struct Store {
    expiry: Arc<Expiry>,
    lsm: Lsm,
}

fn key(user_key: &str) -> Bytes {
    Space::Plain.engine_key(user_key.as_bytes())
}

fn value(expires_at_ms: Option<u64>) -> Bytes {
    let value = StoredValue {
        collection: None,
        paged: None,
        expires_at: expires_at_ms.map(PlacementTime),
        payload: Bytes::from_static(b"payload"),
    };
    value.encode()
}

impl Store {
    fn new() -> Store {
        let expiry = Arc::new(Expiry::default());
        let options = LsmOptions {
            compaction_filter: Some(Arc::<Expiry>::clone(&expiry)),
            ..LsmOptions::default()
        };
        let env = SimEnv::new(1).shared();
        let lsm = Lsm::open(env, Path::new("tree"), options).expect("open");
        Store { expiry, lsm }
    }

    fn put(&self, pairs: &[(Bytes, Bytes)]) {
        let mut batch = WriteBatch::new();
        for (key, value) in pairs {
            batch.put(key.clone(), value.clone());
        }
        self.lsm.write(&batch).expect("written");
    }

    /// The record of a region, as its peer applied it.
    fn set_time(&self, group: u64, start: &'static str, end: &'static str, time_ms: u64) {
        let region = Region {
            id: GroupId(group),
            start: Bytes::from_static(start.as_bytes()),
            end: Bytes::from_static(end.as_bytes()),
            ..Region::default()
        };
        let state = RegionState {
            region,
            machine: MachineState {
                time: PlacementTime(time_ms),
                ..MachineState::default()
            }
            .encode(),
            ..RegionState::default()
        };
        let key = Bytes::copy_from_slice(&space::region_state_key(GroupId(group)));
        self.put(&[(key, state.encode())]);
    }

    /// Compacts everything with the cutoffs of now.
    fn compact(&self) {
        self.expiry.refresh(&self.lsm).expect("read");
        self.lsm.revisit();
        self.lsm.settle().expect("compacted");
    }

    /// Returns the keys that are still stored on disk or in memory, whether expired or not.
    fn there<'a>(&self, keys: &[&'a str]) -> Vec<&'a str> {
        let snapshot = self.lsm.snapshot();
        let is_there = |user_key: &&&str| snapshot.get(&key(user_key)).expect("read").is_some();
        keys.iter().filter(is_there).copied().collect()
    }
}

const ALL: [&str; 4] = ["a", "b", "c", "x"];

/// `a` expires at 100, `b` at 300, `c` never; `x`, of the other region, at 100.
fn filled() -> Store {
    let store = Store::new();
    store.put(&[
        (key("a"), value(Some(100))),
        (key("b"), value(Some(300))),
        (key("c"), value(None)),
        (key("x"), value(Some(100))),
    ]);
    store.set_time(1, "", "m", 0);
    store.set_time(2, "m", "", 99);
    store.lsm.flush().expect("flushed");
    store
}

#[test]
fn compaction_drops_values_expired_by_the_flushed_region_time() {
    let store = filled();
    store.compact();
    assert_eq!(store.there(&ALL), ALL, "nothing has expired");

    store.set_time(1, "", "m", 200);
    store.compact();
    // After a crash now the log is applied from an earlier time on, and may read `a`.
    assert_eq!(store.there(&ALL), ALL, "the time is not flushed");

    let before = store.lsm.snapshot();
    store.lsm.flush().expect("flushed");
    store.compact();
    assert_eq!(store.there(&ALL), ["b", "c", "x"]);
    assert_eq!(store.expiry.dropped.get(), 1);
    assert!(before.get(&key("a")).expect("read").is_some());
}

#[test]
fn compaction_keeps_a_live_value_that_replaced_an_expired_value() {
    let store = filled();
    store.set_time(1, "", "m", 200);
    store.put(&[(key("a"), value(Some(201)))]);
    store.lsm.flush().expect("flushed");
    store.compact();
    assert_eq!(store.there(&["a"]), ["a"]);
}

#[test]
fn compaction_keeps_internal_records_and_keys_outside_regions() {
    let store = filled();
    store.set_time(1, "", "b", 1_000);
    store.set_time(2, "m", "", 1_000);
    store.lsm.flush().expect("flushed");
    store.compact();
    // `b` lies in no region, as while a snapshot of it is awaited.
    assert_eq!(store.there(&ALL), ["b", "c"]);
    let record = space::region_state_key(GroupId(1));
    let snapshot = store.lsm.snapshot();
    assert!(snapshot.get(&record).expect("read").is_some());
}

#[test]
fn the_record_of_a_removed_peer_keeps_no_garbage() {
    let store = filled();
    // Region 1 has since absorbed region 2, whose time was 99.
    let mut state = RegionState::default();
    state.region.epoch.version = 2;
    state.machine = MachineState {
        time: PlacementTime(200),
        ..MachineState::default()
    }
    .encode();
    store.put(&[(
        Bytes::copy_from_slice(&space::region_state_key(GroupId(1))),
        state.encode(),
    )]);
    store.lsm.flush().expect("flushed");
    store.compact();
    assert_eq!(store.there(&ALL), ["b", "c"]);
}

#[test]
fn the_clock_of_the_store_makes_values_due_but_not_droppable() {
    let store = filled();
    store.expiry.horizon.write().time = PlacementTime(200);
    store.compact();
    let states = [99, 100, 201].map(|at| store.expiry.deadline_state(&key("x"), at));
    assert_eq!(
        states,
        [
            DeadlineState::Droppable,
            DeadlineState::Due,
            DeadlineState::Future
        ]
    );
    assert_eq!(store.there(&ALL), ALL);
}

#[test]
fn compaction_drops_history_below_the_safe_point() {
    use tinykv_keys::engine;
    use tinykv_transaction::Timestamp;
    use tinykv_transaction::record::{Change, Newest, Past, Value, Version};

    let store = Store::new();
    let put = || Change::Put(Value::Inline(Bytes::from_static(b"payload")));
    let replaced = |until| {
        let (commit, until) = (Timestamp(2), Timestamp(until));
        let change = put();
        Past::Replaced {
            commit,
            until,
            change,
        }
        .encode()
    };
    let newest = |change| {
        let version = Some(Version {
            commit: Timestamp(9),
            start: Timestamp(8),
            change,
        });
        let touched = Timestamp::ZERO;
        Newest { version, touched }.encode()
    };
    let records = [
        (engine::past(b"a", 1), replaced(10)),
        (engine::past(b"a", 3), replaced(11)),
        (engine::newest(b"a"), newest(put())),
        (engine::newest(b"b"), newest(Change::Delete)),
    ];
    store.put(&records.map(|(key, record)| (Bytes::from(key), record)));
    let region = RegionState {
        machine: MachineState {
            safe_point: Timestamp(10),
            ..MachineState::default()
        }
        .encode(),
        ..RegionState::default()
    };
    let key = Bytes::copy_from_slice(&space::region_state_key(GroupId(1)));
    store.put(&[(key, region.encode())]);
    store.lsm.flush().expect("flushed");
    store.compact();
    let snapshot = store.lsm.snapshot();
    let there = [
        engine::past(b"a", 1),
        engine::past(b"a", 3),
        engine::newest(b"a"),
        engine::newest(b"b"),
    ]
    .map(|key| snapshot.get(&key).expect("read").is_some());
    assert_eq!(there, [false, true, true, false]);
}
