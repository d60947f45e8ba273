//! Entries that a peer lacks stay readable after the log has dropped them.

use std::path::Path;

use bytes::Bytes;
use tinykv_engine::Engine;
use tinykv_env::{Env, SimEnv};
use tinykv_lsm::{OriginId, WriteBatch};
use tinykv_raft::{
    Entry, EntryId, Fetch, FetchPurpose, GroupId, HardState, LogIndex, Payload, PeerId, Term,
};
use tinykv_wal::{Batch, Record};

use crate::{DIR, tiny_options};

const GROUP: GroupId = GroupId(7);
const LAST: u64 = 600;

fn entry(index: u64) -> Entry {
    Entry {
        id: EntryId {
            term: Term(1),
            index: LogIndex(index),
        },
        payload: Payload::Command(vec![index as u8; 1_000].into()),
    }
}

/// Writes entries that a peer lacks after the tenth. Also returns whether a truncation was reported.
fn written(env: &SimEnv, copies: impl Fn(u64) -> bool) -> (Engine, bool) {
    let mut options = tiny_options();
    (options.wal.segments_target, options.wal.segments_max) = (3, 12);
    let (engine, recovery) = Engine::open(env.shared(), Path::new(DIR), options).expect("open");
    let (mut wal, mut is_cut) = (recovery.writer, false);
    let birth = Record::Birth {
        group: GROUP,
        birth: Bytes::new(),
        hard_state: HardState::default(),
        truncated: EntryId::default(),
    };
    wal.append(&Batch::from(vec![birth])).expect("append");
    engine.spill().retain(GROUP, Some(LogIndex(10)));
    for index in 1..=LAST {
        wal.append(&Batch::from(vec![Record::Entries {
            group: GROUP,
            entries: vec![entry(index)],
        }]))
        .expect("the log has room");
        if index % 10 == 0 {
            wal.sync().expect("sync");
            engine
                .write(
                    WriteBatch::new()
                        .put("key", "value")
                        .applied(OriginId(GROUP.0), index),
                )
                .expect("write");
            engine.lsm().flush().expect("flush");
            is_cut |= !engine
                .maintain(&mut wal)
                .expect("maintain")
                .truncated
                .is_empty();
            if copies(index) {
                run(&engine);
            }
        }
    }
    (engine, is_cut)
}

fn run(engine: &Engine) {
    if engine.spill().claim() {
        engine.spill().run(|group| engine.flushed(group));
    }
}

fn fetch(engine: &Engine, from: u64) -> Vec<Entry> {
    let fetch = Fetch {
        purpose: FetchPurpose::Peer(PeerId(2)),
        term: Term(1),
        from: LogIndex(from),
        upto: LogIndex(LAST),
        bytes_max: 3_500,
    };
    engine.fetch(GROUP, &fetch).expect("no damage")
}

fn files(env: &SimEnv) -> usize {
    env.list_dir(&Path::new(DIR).join("spill"))
        .expect("list")
        .len()
}

#[test]
fn retained_entries_outlive_the_log_until_they_are_released() {
    let env = SimEnv::new(1);
    let (engine, is_cut) = written(&env, |_| true);
    assert!(!is_cut && engine.log_reader().truncated(GROUP).expect("group").index.0 > LAST / 2);
    assert_eq!(fetch(&engine, 10), []);
    for from in 11..=LAST {
        let entries = fetch(&engine, from);
        assert!((1..=3).contains(&entries.len()));
        assert!(
            entries
                .into_iter()
                .zip(from..)
                .all(|(it, index)| it == entry(index))
        );
    }
    engine.spill().retain(GROUP, None);
    run(&engine);
    assert_eq!((files(&env), engine.spill().bytes()), (0, 0));
}

#[test]
fn a_slow_spill_and_a_small_disk_never_block_the_log() {
    for (capacity, copied_upto) in [(None, 200), (Some(4 << 20), LAST)] {
        let env = SimEnv::new(2);
        env.set_capacity(capacity);
        let (engine, is_cut) = written(&env, |index| index <= copied_upto);
        run(&engine);
        assert!(is_cut && fetch(&engine, 11).is_empty() && files(&env) == 0);
    }
}

#[test]
fn a_damaged_spill_yields_no_entries_and_a_restart_removes_it() {
    let env = SimEnv::new(3);
    let (engine, _) = written(&env, |_| true);
    let file = env
        .open(&Path::new(DIR).join("spill/00000001.spill"))
        .expect("open");
    file.write_at(b"damage", 100).expect("write");
    assert_eq!(fetch(&engine, 11), []);
    drop(engine);
    Engine::open(env.shared(), Path::new(DIR), tiny_options()).expect("open");
    assert_eq!(files(&env), 0);
}
