//! Change notifications, which let workers wait for work instead of polling.

use std::sync::Arc;
use std::time::Duration;

use tinykv_sync::{Condvar, Mutex};

/// A counter of changes to a tree. It increases whenever new work may be due
/// ([`Lsm::plan`](crate::Lsm::plan)), indexes may have become durable, or pressure may have changed
/// for a reason other than the active memtable's growth. Clones are cheap and share the counter.
///
/// To avoid missing a change, a worker reads the count, checks for work, and then waits for the
/// count to differ from the value it read.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// A leaf lock: no other lock is acquired while it is held.
    count: Mutex<u64>,
    changed: Condvar,
}

impl Changes {
    /// Returns the number of changes so far. Read it before checking for work.
    pub fn count(&self) -> u64 {
        *self.shared.count.lock()
    }

    /// Increments the count and wakes all waiters.
    pub fn note(&self) {
        *self.shared.count.lock() += 1;
        self.shared.changed.notify_all();
    }

    /// Waits until the count differs from `seen`, for at most `patience`. May return early.
    pub fn wait(&self, seen: u64, patience: Duration) {
        let mut count = self.shared.count.lock();
        if *count == seen {
            self.shared.changed.wait_for(&mut count, patience);
        }
    }
}
