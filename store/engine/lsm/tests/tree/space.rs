//! On a full disk no compaction begins that does not fit, and deleting leads out of it.

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use tinykv_env::{Call, Env, Fault, Prng, SimEnv, SystemError};
use tinykv_lsm::{JobKind, Lsm, LsmOptions, WriteBatch};

use crate::support::{rest, tiny};

const DIR: &str = "/tree";

/// Half a memtable of keys that begin with `prefix`, flushed.
fn flushed(lsm: &Lsm, prefix: &str) {
    let mut random = Prng::new(3);
    let mut batch = WriteBatch::new();
    for number in 0..100 {
        let value: Vec<u8> = (0..200).map(|_| random.below(256) as u8).collect();
        batch.put(format!("{prefix}{number:03}"), value);
    }
    lsm.write(&batch).expect("write");
    lsm.flush().expect("flush");
}

/// Sets the disk's capacity so that `bytes` bytes are free.
pub(crate) fn leave(env: &SimEnv, bytes: u64) {
    const LARGE: u64 = 1 << 60;
    env.set_capacity(Some(LARGE));
    let free = env.available_space(Path::new(DIR)).expect("free space");
    env.set_capacity(Some(LARGE - free + bytes));
}

fn bytes(lsm: &Lsm) -> u64 {
    lsm.statistics().levels.iter().map(|l| l.bytes).sum()
}

/// Four tables in level 0 are due, and as large as a memtable each.
fn options() -> LsmOptions {
    LsmOptions {
        memtable_bytes_max: 64 << 10,
        table_bytes_max: 16 << 10,
        l0_compaction_files: 4,
        l0_slowdown_files: 8,
        l0_stop_files: 16,
        ..tiny()
    }
}

#[test]
fn a_compaction_waits_until_a_step_of_it_fits() {
    let env = SimEnv::new(1);
    let lsm = Lsm::open(env.shared(), Path::new(DIR), options()).expect("open");
    for prefix in ["a", "b", "c", "d"] {
        flushed(&lsm, prefix);
    }
    leave(&env, 30 << 10);
    assert!(lsm.plan().is_none() && lsm.waits_for_space());
    let look = lsm.work_due_in().expect("others may free space");
    assert!(look > Duration::ZERO && look <= Duration::from_secs(1));
    leave(&env, 50 << 10);
    let job = lsm.plan().expect("one table fits");
    assert_matches!(job.kind(), JobKind::Compaction { from: 0, .. });
    job.run().expect("compaction");
    assert_eq!(lsm.statistics().levels[0].files, 3);
    assert!(!lsm.waits_for_space());
    rest(&env, &lsm);
}

#[test]
fn only_smaller_compactions_start_after_running_out_of_space() {
    let env = SimEnv::new(1);
    let lsm = Lsm::open(env.shared(), Path::new(DIR), options()).expect("open");
    for prefix in ["a", "b", "c", "d"] {
        flushed(&lsm, prefix);
    }
    let job = lsm.plan().expect("level 0 is due");
    // The free space says nothing of a quota.
    env.inject(Fault::nth(SystemError::QuotaFull, 1).at(&[Call::Write]));
    assert!(job.run().expect_err("no space").is_disk_full());
    let job = lsm.plan().expect("a step is smaller");
    job.run().expect("compaction");
    assert!(lsm.statistics().levels[0].files > 0, "not the whole again");
    env.advance(Duration::from_secs(60));
    lsm.settle().expect("settle");
    assert!(lsm.statistics().compactions > 0);
}

#[test]
fn deletes_free_space_on_a_full_disk() {
    for by_range in [true, false] {
        let env = SimEnv::new(1);
        let lsm = Lsm::open(env.shared(), Path::new(DIR), options()).expect("open");
        for prefix in ["a", "b", "c", "d", "e"] {
            flushed(&lsm, prefix);
        }
        lsm.settle().expect("settle");
        let full = bytes(&lsm);
        // The MANIFEST, and a table of deletes.
        leave(&env, 80 << 10);
        let mut batch = WriteBatch::new();
        if by_range {
            batch.delete_range("a", "e");
        } else {
            for prefix in ["a", "b", "c", "d"] {
                for number in 0..100 {
                    batch.delete(format!("{prefix}{number:03}"));
                }
            }
        }
        lsm.write(&batch).expect("write");
        env.advance(Duration::from_secs(60));
        lsm.settle().expect("nothing fails for lack of space");
        let left = bytes(&lsm);
        assert!(left * 4 < full, "{left} of {full} bytes are left");
        let found = lsm.snapshot().get(b"e007").expect("get");
        assert!(found.is_some());
    }
}

/// Tables that range deletes cover in part are merged although they themselves would not fit.
#[test]
fn compacting_range_deleted_data_needs_no_free_space() {
    let env = SimEnv::new(1);
    let lsm = Lsm::open(env.shared(), Path::new(DIR), options()).expect("open");
    for _ in 0..3 {
        flushed(&lsm, "a");
    }
    let full = bytes(&lsm);
    leave(&env, 50 << 10);
    let mut batch = WriteBatch::new();
    // All but the first key and the last.
    batch.delete_range("a001", "a099");
    lsm.write(&batch).expect("write");
    lsm.flush().expect("flush");
    rest(&env, &lsm);
    let left = bytes(&lsm);
    assert!(left * 4 < full, "{left} of {full} bytes are left");
    assert!(lsm.snapshot().get(b"a099").expect("get").is_some());
}
