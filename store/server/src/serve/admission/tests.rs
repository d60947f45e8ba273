use std::assert_matches;
use std::future::{pending, ready};
use std::iter::from_fn;

use futures::FutureExt;
use tempfile::TempDir;
use tinykv_env::OsEnv;
use tinykv_lsm::LsmOptions;
use tinykv_machine::limits::COMMAND_BYTES_MAX;
use tinykv_process::memory::Shares;

use super::*;

const BUDGET: u64 = 1 << 30;

fn admission() -> (TempDir, Admission) {
    let dir = tempfile::tempdir().expect("a directory");
    let lsm = Lsm::open(OsEnv::shared(), dir.path(), LsmOptions::default()).expect("a tree");
    let memory = MemoryMonitor::new(&Shares::from_budget(BUDGET));
    (
        dir,
        Admission::new(lsm, memory, Lanes::new(1), BacklogRule::STANDARD),
    )
}

/// Offers a command whose timers expire at once.
fn admit(admission: &Admission, bytes: usize) -> Result<Reservation, Overload> {
    let admitted = admission.admit_command(bytes, false, || Duration::ZERO, WAIT_MAX, &|_| {
        Box::pin(ready(()))
    });
    admitted.now_or_never().expect("it does not wait")
}

#[test]
fn commands_are_refused_until_earlier_ones_return_their_bytes() {
    let (_dir, admission) = admission();
    let admit = || admit(&admission, COMMAND_BYTES_MAX);
    let mut admitted = Vec::from_iter(from_fn(|| admit().ok()));
    assert_eq!(admitted.len(), (64 << 20) / COMMAND_BYTES_MAX);
    assert_eq!(admit().err(), Some(Overload::CommandBytes));
    admitted.pop();
    admit().expect("there is room again");
}

#[test]
fn pinned_files_slow_a_bulk_load_and_stop_no_write() {
    let (_dir, admission) = admission();
    admission.set_pinned_pressure(1.0);
    admit(&admission, COMMAND_BYTES_MAX).expect("it is the first");
    let second = admit(&admission, COMMAND_BYTES_MAX);
    assert_eq!(second.err(), Some(Overload::Compactions));
    admit(&admission, 100).expect("it is small");
    admission.set_pinned_pressure(0.0);
    admit(&admission, COMMAND_BYTES_MAX).expect("the backup is over");
}

#[test]
fn a_large_command_runs_alone_while_memory_is_low() {
    let (_dir, admission) = admission();
    admission.memory.record_resident(BUDGET);
    let large = admit(&admission, COMMAND_BYTES_MAX).expect("it is alone");
    assert_eq!(admit(&admission, 100).err(), Some(Overload::Memory));
    drop(large);

    let _small = admit(&admission, 100).expect("it is alone");
    let mut waiting = admission
        .reserve(COMMAND_BYTES_MAX, WAIT_MAX, &|_| Box::pin(pending()))
        .boxed();
    assert!((&mut waiting).now_or_never().is_none());
    assert!(admit(&admission, 100).is_err(), "it may not overtake");
    admission.memory.record_resident(BUDGET / 2);
    assert_matches!(waiting.now_or_never(), Some(Ok(_)));

    let (mut registry, mut page) = (Default::default(), String::new());
    admission.memory.register(&mut registry);
    prometheus_client::encoding::text::encode(&mut page, &registry).expect("metrics");
    assert!(page.contains("tinykv_memory_waits_total 5\n"), "{page}");
}

#[test]
fn small_commands_run_concurrently_while_memory_is_low() {
    let (_dir, admission) = admission();
    admission.memory.record_resident(BUDGET);
    let mut small = Vec::from_iter(from_fn(|| admit(&admission, 100).ok()));
    assert_eq!(small.len(), 64);
    small.truncate(8);
    assert!(admit(&admission, 512 << 10).is_ok());
    assert!(admit(&admission, 1 << 20).is_err());
}
