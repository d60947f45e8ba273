//! The queue from the shards to the log thread.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tinykv_replica::LogWrite;
use tinykv_wal::BatchEncoding;

use super::throttle::Throttle;
use crate::transport::message_size;

/// The log write produced by one run of a shard.
pub(crate) struct WalWork {
    /// The number of the shard that waits for the token.
    pub(crate) shard: usize,
    pub(crate) write: LogWrite,
    /// The records as the shard has encoded them, on a store with [`MANY_SHARDS`].
    pub(crate) encoding: Option<BatchEncoding>,
    /// The size in the queue's accounts.
    bytes: usize,
}

/// The number of shards from which the log's one thread could limit them all. They then encode their records,
/// and send their acknowledgements. With fewer, the log's thread has more time for that than they have.
pub(crate) const MANY_SHARDS: usize = 3;

/// The queue that shards push to and from which the log thread takes one sync's worth of work.
/// Shards never block on it. Instead, the throttle admits no new work while the queue is over its
/// limit, so the queue exceeds the limit by at most one run of each shard.
pub(crate) struct WalQueue {
    waiting: Mutex<QueueState>,
    wake: Condvar,
    throttle: Arc<Throttle>,
    /// Maximum number of bytes taken at once. The log copies them twice to write them.
    batch_bytes_max: usize,
}

#[derive(Default)]
struct QueueState {
    works: VecDeque<WalWork>,
    closed: bool,
}

/// A batch of work taken from the queue.
pub(crate) struct WorkBatch {
    pub(crate) works: Vec<WalWork>,
    /// Whether the queue is closed, so that no more work will be pushed.
    pub(crate) closed: bool,
}

impl WalQueue {
    pub(crate) fn new(throttle: Arc<Throttle>, taken_bytes_max: usize) -> WalQueue {
        WalQueue {
            batch_bytes_max: taken_bytes_max,
            waiting: Mutex::default(),
            wake: Condvar::new(),
            throttle,
        }
    }

    pub(crate) fn push(&self, shard: usize, write: LogWrite, encoding: Option<BatchEncoding>) {
        let messages: usize = write.messages.iter().map(message_size).sum();
        let bytes = write.batch.size() + messages + encoding.as_ref().map_or(0, |it| it.size());
        let work = WalWork {
            shard,
            write,
            encoding,
            bytes,
        };
        self.throttle.log_queue_grew(bytes);
        self.waiting.lock().works.push_back(work);
        self.wake.notify_one();
    }

    /// Takes the queued work in order, up to the byte limit. If there is none, waits up to
    /// `patience`.
    pub(crate) fn take(&self, patience: Duration) -> WorkBatch {
        let mut waiting = self.waiting.lock();
        if waiting.works.is_empty() && !waiting.closed && !patience.is_zero() {
            self.wake.wait_for(&mut waiting, patience);
        }
        let mut bytes = 0;
        let is_taken = |work: &&WalWork| {
            let is_first = bytes == 0;
            bytes += work.bytes;
            is_first || bytes <= self.batch_bytes_max
        };
        let count = waiting.works.iter().take_while(is_taken).count();
        let taken = WorkBatch {
            works: waiting.works.drain(..count).collect(),
            closed: waiting.closed,
        };
        drop(waiting);
        let bytes = taken.works.iter().map(|it| it.bytes).sum();
        self.throttle.log_queue_shrank(bytes);
        taken
    }

    /// Waits up to `patience` for the queue to close, and returns whether it is closed.
    pub(crate) fn wait_closed(&self, patience: Duration) -> bool {
        let mut waiting = self.waiting.lock();
        let is_open = |waiting: &mut QueueState| !waiting.closed;
        self.wake.wait_while_for(&mut waiting, is_open, patience);
        waiting.closed
    }

    /// Closes the queue. No shard may push afterwards.
    pub(crate) fn close(&self) {
        self.waiting.lock().closed = true;
        self.wake.notify_one();
    }
}
