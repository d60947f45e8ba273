//! Short pauses of all writes, during which a backup, a clone or an archive captures all regions.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_command::Operation;

use super::platform::Platform;

/// The time limit of a pause, unless the stores are far apart.
pub(crate) const PAUSE_LIMIT_MIN: Duration = Duration::from_millis(80);

/// The longest pause that a coordinator may request.
pub(crate) const PAUSE_LIMIT_MAX: Duration = Duration::from_secs(2);

/// The pauses in force on a store, by their ids.
#[derive(Debug, Default)]
pub struct Pauses {
    all: Mutex<BTreeMap<u64, Pause>>,
    /// False only if `all` is empty, so that writes can skip the lock. Changed under the lock.
    has_pauses: AtomicBool,
}

/// One pause.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    pub(crate) began: Duration,
    /// The pause ends by itself after this time.
    pub(crate) limit: Duration,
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
        let pause = self.all.lock().remove(&id)?;
        let length = now.saturating_sub(pause.began);
        (length < pause.limit).then_some(length)
    }

    /// Waits until `operation` may be proposed.
    pub(crate) async fn wait(&self, operation: &Operation, platform: &(dyn Platform + 'static)) {
        while self.blocks(operation, || platform.now()) {
            platform.sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns whether `operation` must wait.
    pub(crate) fn blocks(&self, operation: &Operation, now: impl FnOnce() -> Duration) -> bool {
        if !self.has_pauses.load(Ordering::SeqCst) {
            return false;
        }
        let (mut all, now) = (self.all.lock(), now());
        all.retain(|_, pause| now < pause.began + pause.limit);
        self.has_pauses.store(!all.is_empty(), Ordering::SeqCst);
        let is_mvcc = matches!(operation, Operation::Percolator(_));
        all.values().any(|pause| pause.includes_mvcc || !is_mvcc)
    }
}
