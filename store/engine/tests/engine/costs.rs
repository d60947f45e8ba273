//! The allocations and system calls of the frequent writes.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::path::Path;

use bytes::Bytes;
use tinykv_engine::{Durability, Engine, EngineOptions, Standalone, StandaloneOptions, WriteBatch};
use tinykv_env::{Call, OsEnv, SimEnv};
use tinykv_lsm::OriginId;
use tinykv_raft::{Entry, EntryId, GroupId, HardState, LogIndex, Payload, Term};
use tinykv_wal::{Batch, Record};

use crate::DIR;

const GROUPS: u64 = 8;
const VALUE: Bytes = Bytes::from_static(&[7; 100]);

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

/// The system's allocator, with a count for each thread. Reallocations go through `alloc`.
struct Counting;

// SAFETY: every call is passed on unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller's obligations are the same.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn allocations_of(work: impl FnOnce()) -> u64 {
    let before = ALLOCATIONS.get();
    work();
    ALLOCATIONS.get() - before
}

fn births() -> Batch {
    let birth = |group| Record::Birth {
        group: GroupId(group),
        birth: Bytes::new(),
        hard_state: HardState::default(),
        truncated: EntryId::default(),
    };
    Batch::from(Vec::from_iter((0..GROUPS).map(birth)))
}

/// Returns the records and the writes of one put in each group. The keys are not sorted.
fn round(index: u64) -> (Batch, WriteBatch) {
    let (mut records, mut writes) = (Batch::default(), WriteBatch::new());
    for group in (0..GROUPS).rev().map(GroupId) {
        let entries = vec![Entry {
            id: EntryId {
                term: Term(1),
                index: LogIndex(index),
            },
            payload: Payload::Command(VALUE),
        }];
        let hard_state = HardState::default();
        records.push(Record::Entries { group, entries });
        records.push(Record::HardState { group, hard_state });
        writes.put(format!("{group}/{index}"), VALUE);
        writes.applied(OriginId(group.0), index);
    }
    (records, writes)
}

#[test]
fn a_round_is_one_write_and_one_sync() {
    let env = SimEnv::new(1);
    let opened = Engine::open(env.shared(), Path::new(DIR), EngineOptions::default());
    let (engine, recovery) = opened.expect("open");
    let mut wal = recovery.writer;
    wal.append(&births()).expect("append");
    let calls = || [&[Call::Write][..], &[Call::Sync], &Call::ALL].map(|it| env.calls(it));
    for index in 1..=10 {
        let ([written, synced, all], (records, writes)) = (calls(), round(index));
        wal.append(&records).expect("append");
        wal.sync().expect("sync");
        engine.write(&writes).expect("write");
        assert_eq!(calls(), [written + 1, synced + 1, all + 2]);
    }
}

#[test]
fn rounds_allocate_only_when_buffers_grow() {
    const ROUNDS: u64 = 400;
    let dir = tempfile::tempdir().expect("directory");
    let opened = Engine::open(OsEnv::shared(), dir.path(), EngineOptions::default());
    let (engine, recovery) = opened.expect("open");
    let mut wal = recovery.writer;
    wal.append(&births()).expect("append");
    let mut allocations = 0;
    for (records, writes) in (1..=ROUNDS).map(round) {
        allocations += allocations_of(|| {
            wal.append(&records).expect("append");
            wal.sync().expect("sync");
            engine.write(&writes).expect("write");
        });
    }
    assert!(allocations < ROUNDS / 2, "{allocations}");
}

#[test]
fn single_embedded_writes_allocate_only_when_buffers_grow() {
    const KEYS: u64 = 2000;
    let dir = tempfile::tempdir().expect("directory");
    let store = Standalone::open_dir(dir.path(), StandaloneOptions::default()).expect("open");
    let keys = |number: u64| (number.to_string(), number.to_string());
    let keys = (0..KEYS)
        .map(keys)
        .map(|(one, other)| (Bytes::from(one), Bytes::from(other)));
    let keys = Vec::from_iter(keys);
    let allocations = allocations_of(|| {
        for (put, deleted) in keys {
            store.put(put, VALUE, Durability::Buffered).expect("put");
            store.delete(deleted, Durability::Buffered).expect("delete");
        }
    });
    assert!(allocations < KEYS / 10, "{allocations}");
}
