//! Injects every operating system error at every call. No acknowledged data is lost, no marker of a
//! failed sync is left, and the writer continues once the error clears (D4, D8).

use std::assert_matches;
use std::path::Path;

use tinykv_env::{Call, CrashMode, Env, Fault, SystemError};
use tinykv_wal::WalError;

use crate::trace::{DIR, Life};

const STEPS: u32 = 40;

/// A failed sync is no passing error; `limits` has those.
const NO_SYNCS: [Call; 13] = [
    Call::CreateDir,
    Call::Create,
    Call::Open,
    Call::Remove,
    Call::Rename,
    Call::Link,
    Call::List,
    Call::Stat,
    Call::OpenDir,
    Call::Lock,
    Call::Read,
    Call::Write,
    Call::SetLen,
];

fn calls(error: SystemError) -> &'static [Call] {
    match error {
        SystemError::Io => &NO_SYNCS,
        other => other.calls(),
    }
}

/// A life in which an error begins at the `n`-th call that can have it, and passes after a few
/// refusals.
fn troubled(seed: u64, error: SystemError, n: u64) -> Life {
    let mut life = Life::new(seed);
    life.refusals_left = 1 + (n % 4) as u32;
    life.env.inject(Fault::from_nth(error, n).at(calls(error)));
    life.live(STEPS);
    life
}

#[test]
fn a_transient_error_at_any_call_loses_no_acknowledged_write() {
    for error in SystemError::ALL {
        let (mut lives, mut refused) = (0, 0);
        for seed in 0..3 {
            let mut whole = Life::new(seed);
            whole.live(STEPS);
            for n in 1..=whole.env.calls(calls(error)) {
                let mut life = troubled(seed, error, n);
                lives += 1;
                refused += life.refused;
                life.env.clear_faults();
                // The frames kept in memory are written, and new appends succeed.
                assert!(life.sync() && life.append() && life.sync());
                let marker = Path::new(DIR).join("FSYNC_FAILED");
                assert!(!life.env.exists(&marker).expect("exists"), "{error:?} {n}");
                let synced = life.history.len() - 1;
                assert_eq!(life.synced, synced, "{error:?} at call {n} of seed {seed}");
                life.wal = None;
                life.env.crash(CrashMode::DropUnsynced);
                assert!(life.open());
            }
        }
        println!("{error:?}: {lives} lives, {refused} refusals");
        assert!(
            refused >= 10,
            "{error:?} was refused {refused} times in {lives} lives"
        );
    }
}

/// The process ends while the error lasts: the kernel may call pages clean that the disk never got.
#[test]
fn a_crash_during_an_error_loses_no_acknowledged_write() {
    for error in SystemError::ALL {
        for n in (1..200).step_by(3) {
            let mut life = troubled(n, error, n);
            life.env.clear_faults();
            life.wal = None;
            for mode in [CrashMode::KeepAll, CrashMode::DropUnsynced] {
                life.env.crash(mode);
                assert!(life.open());
                life.wal = None;
            }
        }
    }
}

/// The kernel reports a failure to the first sync only, and has dropped the pages by then.
#[test]
fn a_failed_sync_voids_the_syncs_that_overlap_it() {
    for is_detached_first in [false, true] {
        let mut life = Life::new(1);
        assert!(life.open() && life.append());
        let wal = life.wal.as_mut().expect("open");
        let [mut first, mut second] = [(); 2].map(|()| wal.begin_sync().expect("begun"));
        life.env
            .inject(Fault::nth(SystemError::QuotaFull, 1).at(&[Call::Sync]));
        if is_detached_first {
            first.run();
        }
        wal.sync().expect_err("its own failure, or the other's");
        second.run();
        wal.end_sync(second).expect("written again, and synced");
        life.synced = life.history.len() - 1;
        life.wal = None;
        life.env.crash(CrashMode::DropUnsynced);
        assert!(life.open());
    }
}

#[test]
fn the_failure_of_a_detached_sync_is_fatal() {
    let mut life = Life::new(1);
    assert!(life.open() && life.append());
    let wal = life.wal.as_mut().expect("open");
    let mut sync = wal.begin_sync().expect("begun");
    life.env.fail_sync_at(life.env.sync_count() + 1);
    sync.run();
    assert_matches!(wal.sync(), Err(WalError::Failed(_)));
    assert_matches!(wal.end_sync(sync), Err(WalError::Failed(_)));
    let marker = Path::new(DIR).join("FSYNC_FAILED");
    assert!(life.env.exists(&marker).expect("exists"));
}
