//! Passes the outcomes of one shard run to the runtime with one wakeup.
//!
//! A task that another thread wakes goes to tokio's shared queue. The worker that takes it wakes a
//! second worker to look for more, which finds nothing. An event on a descriptor is instead handled by
//! the one worker that polls, and so are the tasks that it wakes. This saves a lone put about seven
//! system calls.

use std::io;
use std::sync::Arc;

use nix::sys::eventfd::{EfdFlags, EventFd};
use parking_lot::Mutex;
use tinykv_process::spawn::Tasks;
use tinykv_replica::Outcome;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::threads::waiters::{Reply, answer};

/// Outcomes with the channels of their callers.
pub(crate) type Answers<R> = Vec<(Reply<R>, Outcome<R>)>;

/// The shard's end of the queue. Dropping it delivers the remaining outcomes and ends the task.
pub(crate) struct Replies<R> {
    shared: Arc<Shared<R>>,
}

struct Shared<R> {
    /// The outcomes that the task has yet to take; `None` once the shard has stopped. The shard's
    /// requests bound their number.
    queue: Mutex<Option<Answers<R>>>,
    /// Each write is an event, so its counter is never read.
    signal: AsyncFd<EventFd>,
}

impl<R: Send + 'static> Replies<R> {
    /// Starts the task that delivers one shard's outcomes.
    pub(crate) fn start(tasks: &Tasks) -> io::Result<Replies<R>> {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        let _runtime = tasks.runtime().enter();
        // SAFETY: `event` owns its descriptor, which is only written to until it is dropped.
        let signal = unsafe { AsyncFd::register_with_interest(event, Interest::READABLE) }?;
        let shared = Arc::new(Shared {
            queue: Mutex::new(Some(Vec::new())),
            signal,
        });
        tasks.spawn("replies of a shard", deliver(Arc::clone(&shared)));
        Ok(Replies { shared })
    }

    /// Queues `answers`, and leaves the list empty.
    pub(crate) fn send(&self, answers: &mut Answers<R>) {
        if answers.is_empty() {
            return;
        }
        let mut guard = self.shared.queue.lock();
        let queue = guard.as_mut().expect("only dropping closes the queue");
        let is_signalled = !queue.is_empty();
        queue.append(answers);
        drop(guard);
        if !is_signalled {
            self.shared.signal();
        }
    }
}

impl<R> Drop for Replies<R> {
    fn drop(&mut self) {
        let remaining = self.shared.queue.lock().take();
        for (reply, outcome) in remaining.into_iter().flatten() {
            answer(reply, outcome);
        }
        self.shared.signal();
    }
}

impl<R> Shared<R> {
    fn signal(&self) {
        let written = self.signal.get_ref().write(1);
        written.expect("a counter of 64 bits does not overflow");
    }
}

async fn deliver<R>(shared: Arc<Shared<R>>) {
    let mut answers = Vec::new();
    while let Ok(mut ready) = shared.signal.readable().await {
        ready.clear_ready();
        match &mut *shared.queue.lock() {
            Some(queue) => std::mem::swap(queue, &mut answers),
            None => return,
        }
        for (reply, outcome) in answers.drain(..) {
            answer(reply, outcome);
        }
    }
}
