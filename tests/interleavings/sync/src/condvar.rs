//! `parking_lot::Condvar`, implemented on shuttle's condition variable.

use std::time::Duration;

use shuttle::sync;

use crate::{Fault, MutexGuard, planted};

/// A replacement for `parking_lot::Condvar`.
#[derive(Debug, Default)]
pub struct Condvar(sync::Condvar);

/// The result of a timed wait.
#[derive(Clone, Copy, Debug)]
pub struct WaitTimeoutResult(());

impl Condvar {
    /// Creates a condition variable.
    pub const fn new() -> Condvar {
        Condvar(sync::Condvar::new())
    }

    /// Releases the lock until this thread is notified, then reacquires it.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        let held = guard.held.take().expect("who waits holds the lock");
        guard.held = Some(match self.0.wait(held) {
            Ok(held) => held,
            Err(poisoned) => poisoned.into_inner(),
        });
    }

    /// Releases the lock, yields, and reacquires it. A duration cannot be mapped to a number of
    /// scheduler steps, so the wait times out whenever this thread is next scheduled.
    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, _: Duration) -> WaitTimeoutResult {
        drop(guard.held.take().expect("who waits holds the lock"));
        shuttle::thread::yield_now();
        guard.held = Some(guard.mutex.acquire());
        WaitTimeoutResult(())
    }

    /// Wakes all waiting threads.
    pub fn notify_all(&self) {
        if !planted(Fault::WakesAreLost) {
            self.0.notify_all();
        }
    }
}

impl WaitTimeoutResult {
    /// Returns `true`, because every timed wait times out.
    pub fn timed_out(&self) -> bool {
        true
    }
}
