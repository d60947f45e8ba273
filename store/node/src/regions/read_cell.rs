//! The cell in which a shard, the transport and readers share one replica's [`ReadState`].

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tinykv_raft::LogIndex;
use tinykv_replica::ReadState;
use tokio::sync::Notify;

/// A replica's [`ReadState`], and the reads that wait for it to change.
#[derive(Debug, Default)]
pub struct ReadCell {
    state: Mutex<ReadState>,
    /// A copy of [`ReadState::leader_barrier`], or 0, so that a lease read takes no lock.
    barrier: AtomicU64,
    changed: Notify,
}

impl ReadCell {
    /// Returns the index that the leader has to apply before it serves a read that arrives now.
    pub fn leader_barrier(&self) -> Option<LogIndex> {
        let index = self.barrier.load(Ordering::Acquire);
        (index > 0).then_some(LogIndex(index))
    }

    /// Calls `look` with the state, which is locked meanwhile.
    pub fn with<T>(&self, look: impl FnOnce(&ReadState) -> T) -> T {
        look(&self.state.lock())
    }

    /// Waits until `is_done` holds. It is checked after each answer, and after each apply that an answer
    /// or the barrier waits for.
    pub async fn wait_until(&self, is_done: impl Fn(&ReadState) -> bool) {
        loop {
            let changed = self.changed.notified();
            if self.with(&is_done) {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut ReadState) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let barrier = state.leader_barrier().map_or(0, |it| it.0);
        self.barrier.store(barrier, Ordering::Release);
        result
    }

    pub(super) fn wake_readers(&self) {
        self.changed.notify_waiters();
    }
}
