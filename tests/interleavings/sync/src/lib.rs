//! The API of `tinykv-sync`, implemented on shuttle. Every lock, swap, atomic operation and wait is
//! a point at which the scheduler may switch threads, and each test runs under many schedules. This
//! crate is only for tests, and works only inside [`explore`].
//!
//! # Coverage
//!
//! The scheduler controls the tree's locks, super version and memtables, and the standalone store's
//! queue. An insertion into the skip list may be interrupted before and after each link that it
//! changes. Searches of the list and operations on the block cache, the log and the simulated disk
//! run as single steps. Atomics are sequentially consistent here regardless of their ordering, so
//! only real threads can show that the product's orderings are sufficient (`threads.rs`).
//!
//! Timed waits always time out, at a point that the schedule chooses.
//!
//! # Checking that the tests detect bugs
//!
//! [`explore_with`] injects a [`Fault`] into the primitives, which models code that omits a lock or
//! a notification. Each test must then fail.

mod condvar;
mod mutex;
mod swap;

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::{Config, FailurePersistence, Runner};

pub use condvar::{Condvar, WaitTimeoutResult};
pub use mutex::{Mutex, MutexGuard};
pub use shuttle::sync::atomic;
pub use shuttle::thread;
pub use swap::ArcSwap;

/// Number of times that a thread checks for the end of a brief wait before it sleeps. One check
/// lets the schedules reach both outcomes.
pub const SPINS_MAX: usize = 1;

/// Lets the scheduler switch threads, as it may at every atomic operation.
pub fn may_switch() {
    atomic::AtomicBool::new(false).load(atomic::Ordering::SeqCst);
}

/// An injected bug in the use of the primitives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Locks that hold no data, and so serve only for mutual exclusion, have no effect.
    EmptyLocksExcludeNobody,
    /// Notifications of condition variables are lost.
    WakesAreLost,
}

thread_local! {
    /// The injected fault. A thread-local works because all of shuttle's threads run on the test's
    /// thread.
    static PLANTED: Cell<Option<Fault>> = const { Cell::new(None) };
}

pub(crate) fn planted(fault: Fault) -> bool {
    PLANTED.get() == Some(fault)
}

/// Number of steps after which a schedule counts as non-terminating.
const STEPS_MAX: usize = 1_000_000;
/// Stack size of a thread, in bytes. Merging and the codecs use a lot of stack.
const STACK_BYTES: usize = 1 << 20;
/// One in `PCT_PART` schedules switches threads at only a few random points (PCT), which finds bugs
/// that need a short but exact ordering. The others may switch at any point.
const PCT_PART: usize = 3;
const PCT_CHANGES: usize = 3;

/// Returns the number of schedules to run: `ordinary` multiplied by the `TINYKV_CASES` environment
/// variable.
pub fn schedules(ordinary: usize) -> usize {
    let factor = std::env::var("TINYKV_CASES").ok();
    let factor = factor.and_then(|factor| factor.parse().ok());
    ordinary * factor.unwrap_or(1).max(1)
}

/// Runs a test under `schedules` deterministic schedules. Panics at the first one that fails, and
/// prints that schedule.
pub fn explore(name: &str, schedules: usize, test: impl Fn() + Send + Sync + Clone + 'static) {
    #[expect(clippy::disallowed_methods, reason = "only says how long it took")]
    let begin = Instant::now();
    let pct = schedules / PCT_PART;
    let random = RandomScheduler::new_from_seed(SEED, schedules - pct);
    let ran = Runner::new(random, config()).run(test.clone());
    let by_chance = PctScheduler::new_from_seed(SEED, PCT_CHANGES, pct);
    let ran = ran + Runner::new(by_chance, config()).run(test);
    assert_eq!(ran, schedules, "every schedule was run");
    eprintln!("{name}: {ran} schedules in {:?}", begin.elapsed());
}

/// Like [`explore`], but with an injected fault. Returns whether any schedule detected it.
pub fn explore_with(
    fault: Fault,
    name: &str,
    schedules: usize,
    test: impl Fn() + Send + Sync + Clone + 'static,
) -> bool {
    PLANTED.set(Some(fault));
    let done = catch_unwind(AssertUnwindSafe(|| explore(name, schedules, test)));
    PLANTED.set(None);
    done.is_err()
}

const SEED: u64 = 0x7469_6e79;

fn config() -> Config {
    let mut config = Config::new();
    config.stack_size = STACK_BYTES;
    config.max_steps = shuttle::MaxSteps::FailAfter(STEPS_MAX);
    config.failure_persistence = FailurePersistence::Print;
    config.silence_warnings = true;
    config
}
