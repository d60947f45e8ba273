//! Counts the memory of all connections against the server's limit.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tinykv_process::memory::MemoryPool;

use super::overdraft::OverdraftPermit;
use super::reply_sizes::ReplySizes;

/// The memory that the connections of a server share.
#[derive(Debug)]
pub(crate) struct MemoryBudget {
    /// Total bytes held by all connections.
    bytes: AtomicUsize,
    /// Above this, reading pauses for all but the connections that hold very little.
    pub(crate) bytes_max: usize,
    /// The connection that may currently exceed `bytes_max`.
    pub(super) overdraft: Mutex<OverdraftPermit>,
    /// The part of `bytes` that [large replies](super::large_replies) hold.
    pub(super) replies: MemoryPool,
    pub(super) reply_sizes: ReplySizes,
}

impl MemoryBudget {
    pub(crate) fn new(bytes_max: usize) -> MemoryBudget {
        MemoryBudget {
            bytes: AtomicUsize::new(0),
            bytes_max,
            overdraft: Mutex::default(),
            replies: MemoryPool::new(bytes_max),
            reply_sizes: ReplySizes::default(),
        }
    }

    /// Returns whether the total memory of all connections is below the limit.
    pub(super) fn has_room(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) < self.bytes_max
    }

    /// Returns whether the limit is exceeded by more than `margin`, without one connection's `own` bytes.
    /// Large replies do not count, because they have their own limit.
    pub(super) fn is_overdrawn_by_others(&self, own: usize, margin: usize) -> bool {
        let total = self.bytes.load(Ordering::Relaxed);
        total.saturating_sub(own + self.replies.used()) > self.bytes_max + margin
    }

    /// Adjusts the total for a connection whose memory usage changed from `before` to `now` bytes.
    pub(super) fn update_memory_usage(&self, before: usize, now: usize) {
        if now >= before {
            self.bytes.fetch_add(now - before, Ordering::Relaxed);
        } else {
            self.bytes.fetch_sub(before - now, Ordering::Relaxed);
        }
    }
}
