//! The cell in which a shard, the transport and readers share one replica's [`ReadState`].

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tinykv_raft::LogIndex;
use tinykv_replica::{Evidence, ReadState};
use tokio::sync::Notify;

/// A replica's [`ReadState`], and the reads that wait for it to change.
#[derive(Debug)]
pub struct ReadCell {
    state: Mutex<ReadState>,
    /// A copy of [`ReadState::leader_barrier`], or 0, so that a lease read takes no lock.
    barrier: AtomicU64,
    changed: Notify,
}

impl ReadCell {
    pub(super) fn new(evidence: Evidence) -> ReadCell {
        ReadCell {
            state: Mutex::new(ReadState::new(evidence)),
            barrier: AtomicU64::new(0),
            changed: Notify::new(),
        }
    }

    /// Returns the index that the leader has to apply before it serves a lease read that arrives now.
    pub fn leader_barrier(&self) -> Option<LogIndex> {
        let index = self.barrier.load(Ordering::Acquire);
        (index > 0).then_some(LogIndex(index))
    }

    /// Calls `look` with the state, which is locked meanwhile.
    pub fn with<T>(&self, look: impl FnOnce(&ReadState) -> T) -> T {
        look(&self.state.lock())
    }

    /// Waits until `poll` returns a value. It is called after each answer, each change of the leader or the
    /// region, and each apply that a read waits for.
    pub(super) async fn wait_for<T>(&self, poll: impl Fn(&mut ReadState) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(value) = self.update(&poll) {
                return value;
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
