//! Every error of the operating system at every call: nothing that was acknowledged is lost, and the
//! tree works again when the error is gone.

use std::path::Path;

use tinykv_env::{Call, CrashMode, Fault, Prng, SimEnv, SystemError};
use tinykv_lsm::{Lsm, LsmError};

use crate::support::{Driver, Model, Step, cases, check, check_all, history, tiny};

const DIR: &str = "/tree";
const KEYS: u64 = 40;
const STEPS: usize = 50;

/// The result of running a history.
#[derive(Default)]
struct Done {
    model: Model,
    refusals: u64,
}

/// Repeats a step until it succeeds; after a while the error is gone. `Err`: the tree ended.
fn insist(env: &SimEnv, driver: &mut Driver, step: &Step, done: &mut Done) -> Result<(), LsmError> {
    for attempt in 0..4 {
        let ingests = driver.ingests;
        match driver.step(step) {
            Ok(()) => {
                match step {
                    Step::Write(changes) => done.model.write(changes),
                    Step::Ingest { drop, entries } => done.model.ingest(drop, entries),
                    _ => {}
                }
                return Ok(());
            }
            Err(error) if error.is_final() => return Err(error),
            Err(_) => {
                done.refusals += 1;
                driver.ingests = ingests;
                if attempt == 2 {
                    env.clear_faults();
                }
            }
        }
    }
    panic!("{step:?} fails though nothing is wrong any more");
}

/// Runs the history with a fault; checks what is there then, and after a crash.
fn run(seed: u64, history: &[Step], fault: Fault, is_promise: bool, what: &str) -> u64 {
    let env = SimEnv::new(seed);
    env.inject(fault);
    let mut done = Done::default();
    let opened = (0..4).find_map(|attempt| {
        if attempt == 3 {
            env.clear_faults();
        }
        Driver::open(&env.shared(), Path::new(DIR), tiny()).ok()
    });
    let mut driver = opened.unwrap_or_else(|| panic!("{what}: it does not open"));
    for step in history {
        if let Err(error) = insist(&env, &mut driver, step, &mut done) {
            assert!(is_promise, "{what}: {error}");
            return 1;
        }
    }
    env.clear_faults();
    let random = &mut Prng::new(9);
    check(&driver.lsm.snapshot(), &done.model.map, random, KEYS, what);
    driver.release().expect(what);
    driver.lsm.flush().expect(what);
    driver.lsm.settle().expect(what);
    drop(driver);
    env.crash(CrashMode::DropUnsynced);
    let lsm = Lsm::open(env.shared(), Path::new(DIR), tiny()).expect(what);
    check_all(&lsm.snapshot(), &done.model.map, what);
    done.refusals
}

#[test]
fn the_tree_recovers_from_every_system_error_at_every_call() {
    for seed in 0..cases(1) {
        let history = history(seed + 300, STEPS, KEYS);
        for error in SystemError::ALL {
            let whole = SimEnv::new(seed);
            let mut driver =
                Driver::open(&whole.shared(), Path::new(DIR), tiny()).expect("nothing is wrong");
            for step in &history {
                driver.step(step).expect("nothing is wrong");
            }
            let mut refusals = 0;
            for call in 1..=whole.calls(error.calls()) {
                // Only this one can break a promise.
                let is_promise = error == SystemError::Io;
                for fault in [Fault::nth(error, call), Fault::from_nth(error, call)] {
                    let what = format!("seed {seed}, {error:?} at call {call}: {fault:?}");
                    refusals += run(seed, &history, fault, is_promise, &what);
                }
            }
            assert!(refusals > 0, "{error:?} was never noticed");
        }
    }
}

/// A failed edit may remain in the MANIFEST, complete or not. Recovery succeeds in both cases.
#[test]
fn the_tree_recovers_from_a_crash_after_an_edit_ran_out_of_space() {
    let history = history(301, STEPS, KEYS);
    const CALLS: &[Call] = &[Call::Write, Call::Sync, Call::SyncDir, Call::Rename];
    let mut crashes = 0;
    for call in 1.. {
        for mode in CrashMode::ALL {
            let what = format!("call {call}, {mode:?}");
            let env = SimEnv::new(call);
            env.inject(Fault::nth(SystemError::QuotaFull, call).at(CALLS));
            let Ok(mut driver) = Driver::open(&env.shared(), Path::new(DIR), tiny()) else {
                continue;
            };
            let failed = history.iter().position(|step| driver.step(step).is_err());
            if failed.is_none() && env.calls(CALLS) < call {
                assert!(crashes > 100, "{crashes} crashes");
                return;
            }
            let flushed = driver.lsm.flushed();
            drop(driver);
            env.crash(mode);
            let lsm = Lsm::open(env.shared(), Path::new(DIR), tiny()).expect(&what);
            for (origin, index) in flushed {
                assert!(lsm.flushed_of(origin) >= index, "{what}: {origin:?}");
            }
            assert!(lsm.verify().is_empty(), "{what}");
            crashes += 1;
        }
    }
}
