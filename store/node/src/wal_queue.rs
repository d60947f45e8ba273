//! What shards give to the log's thread.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tinykv_replica::LogWrite;

use crate::throttle::Throttle;
use crate::transport::message_size;

/// What one run of a shard wants written.
pub(crate) struct WalWork {
    /// The number of the shard that waits for the token.
    pub(crate) shard: usize,
    pub(crate) write: LogWrite,
}

impl WalWork {
    fn bytes(&self) -> usize {
        let messages = self.write.messages.iter();
        self.write.batch.size() + messages.map(message_size).sum::<usize>()
    }
}

/// Shards push, the log's thread takes what one sync is to cover. A shard never waits here; instead
/// throttle lets nothing more in while the queue is longer than its limit, so that it exceeds the
/// limit by one run of each shard at most.
pub(crate) struct WalQueue {
    waiting: Mutex<Waiting>,
    wake: Condvar,
    throttle: Arc<Throttle>,
    /// Bytes of what is taken at once. The log copies them twice to write them.
    taken_bytes_max: usize,
}

#[derive(Default)]
struct Waiting {
    works: VecDeque<WalWork>,
    closed: bool,
}

/// What the thread finds.
pub(crate) struct Taken {
    pub(crate) works: Vec<WalWork>,
    /// Nothing more will come.
    pub(crate) closed: bool,
}

impl WalQueue {
    pub(crate) fn new(throttle: Arc<Throttle>, taken_bytes_max: usize) -> WalQueue {
        WalQueue {
            taken_bytes_max,
            waiting: Mutex::default(),
            wake: Condvar::new(),
            throttle,
        }
    }

    pub(crate) fn push(&self, shard: usize, write: LogWrite) {
        let work = WalWork { shard, write };
        self.throttle.log_queue_grew(work.bytes());
        self.waiting.lock().works.push_back(work);
        self.wake.notify_one();
    }

    /// What there is, as far as the limit allows, in the order it came; after `patience` at most, even
    /// if nothing did.
    pub(crate) fn take(&self, patience: Duration) -> Taken {
        let mut waiting = self.waiting.lock();
        if waiting.works.is_empty() && !waiting.closed && !patience.is_zero() {
            self.wake.wait_for(&mut waiting, patience);
        }
        let mut bytes = 0;
        let is_taken = |work: &&WalWork| {
            let is_first = bytes == 0;
            bytes += work.bytes();
            is_first || bytes <= self.taken_bytes_max
        };
        let count = waiting.works.iter().take_while(is_taken).count();
        let taken = Taken {
            works: waiting.works.drain(..count).collect(),
            closed: waiting.closed,
        };
        drop(waiting);
        let bytes = taken.works.iter().map(WalWork::bytes).sum();
        self.throttle.log_queue_shrank(bytes);
        taken
    }

    /// Waits this long, unless no shard will push any more; says whether that is so.
    pub(crate) fn is_closed_after(&self, patience: Duration) -> bool {
        let mut waiting = self.waiting.lock();
        let is_open = |waiting: &mut Waiting| !waiting.closed;
        self.wake.wait_while_for(&mut waiting, is_open, patience);
        waiting.closed
    }

    /// Says that no shard will push any more.
    pub(crate) fn close(&self) {
        self.waiting.lock().closed = true;
        self.wake.notify_one();
    }
}
