//! Short pauses of all writes, during which a backup or a clone takes its snapshots.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_command::Operation;

/// A pause ends by itself after this time.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(80);

/// The pauses in force on a store, by the ids of their moments.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    all: Mutex<BTreeMap<u64, Pause>>,
    /// False only if `all` is empty, so that writes can skip the lock. Changed under the lock.
    has_pauses: AtomicBool,
}

/// One pause.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    pub(crate) began: Duration,
    /// Whether the commands of MVCC transactions wait too.
    pub(crate) includes_mvcc: bool,
}

impl Pauses {
    pub(crate) fn begin(&self, id: u64, pause: Pause) {
        let mut all = self.all.lock();
        all.insert(id, pause);
        self.has_pauses.store(true, Ordering::SeqCst);
    }

    /// Ends a pause and returns its length, or `None` if it had already ended by itself.
    pub(crate) fn end(&self, id: u64, now: Duration) -> Option<Duration> {
        let length = now.saturating_sub(self.all.lock().remove(&id)?.began);
        (length < PAUSE_MAX).then_some(length)
    }

    /// Returns whether `operation` must wait.
    pub(crate) fn blocks(&self, operation: &Operation, now: impl FnOnce() -> Duration) -> bool {
        if !self.has_pauses.load(Ordering::SeqCst) {
            return false;
        }
        let (mut all, now) = (self.all.lock(), now());
        all.retain(|_, pause| now < pause.began + PAUSE_MAX);
        self.has_pauses.store(!all.is_empty(), Ordering::SeqCst);
        let is_mvcc = matches!(operation, Operation::Percolator(_));
        all.values().any(|pause| pause.includes_mvcc || !is_mvcc)
    }
}
