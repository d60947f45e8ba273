//! A short version of `lab chaos`: kills and partitions processes in network namespaces, and checks
//! the clients' history. Needs root.

use std::time::Duration;

use tinykv_harness::chaos::{self, Nemesis, Options, RunOutcome};

#[test]
fn histories_are_linearizable_while_processes_die_and_are_cut_off() {
    let options = Options {
        nemeses: vec![Nemesis::Kill, Nemesis::Leaders],
        time: Duration::from_secs(12),
        seed: 1,
        keep: None,
        recovery_limit: Duration::from_secs(60),
        fault_time_max: Duration::from_secs(2),
        limit: Duration::from_secs(180),
    };
    let survived = |report: &chaos::Report| {
        println!("{report}");
        Ok(())
    };
    match chaos::run(crate::binary(), &options, survived) {
        Ok(RunOutcome::Done((reports, skipped))) => {
            assert_eq!((reports.len(), skipped.len()), (2, 0), "{skipped:?}");
        }
        Ok(RunOutcome::Skipped(reason)) => tinykv_harness::skip("chaos", &reason),
        Ok(RunOutcome::Interrupted) => panic!("interrupted"),
        Err(problem) => panic!("{problem}"),
    }
}
