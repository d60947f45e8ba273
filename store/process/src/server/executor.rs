//! Runs the tasks of HTTP/2 streams, and polls a task again at once if it has woken itself.
//!
//! A stream's task wakes itself twice for a lone write: h2 does so when it grants room for the
//! response, and `FuturesUnordered` after it has polled all calls. tokio treats that as a yield, and
//! wakes another worker to steal the task. Each such wakeup costs two system calls and a context
//! switch, and finds no work.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use hyper::rt::Executor;
use hyper_util::rt::TokioExecutor;

/// Maximum number of consecutive polls before a task yields to the runtime.
const POLLS_MAX: usize = 2;

/// The bits of [`RelayWaker::state`].
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

/// Spawns each stream's task on the current runtime.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamExecutor;

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, task: F) {
        TokioExecutor::new().execute(absorb_wakeups(task.boxed()));
    }
}

/// Lets other tasks run before a request's handler continues. `tokio::task::yield_now` is not
/// enough there, because the handler may be polled again at once.
pub async fn yield_stream() {
    let mut polls = 0..POLLS_MAX;
    poll_fn(|context| {
        if polls.next().is_none() {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// A waker that records the wakeups during a poll, and passes all others to the runtime.
#[derive(Default)]
struct RelayWaker {
    state: AtomicU8,
    runtime: AtomicWaker,
}

impl Wake for RelayWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, Ordering::AcqRel) & POLLING == 0 {
            self.runtime.wake();
        }
    }
}

fn absorb_wakeups(mut task: BoxFuture<'_, ()>) -> impl Future<Output = ()> {
    let relay = Arc::new(RelayWaker::default());
    let waker = Waker::from(Arc::clone(&relay));
    poll_fn(move |context| {
        relay.runtime.register(context.waker());
        for _ in 0..POLLS_MAX {
            // A swap, so that the poll sees the writes that preceded any wakeup that it clears.
            relay.state.swap(POLLING, Ordering::AcqRel);
            let poll = task.poll_unpin(&mut Context::from_waker(&waker));
            if poll.is_ready() || relay.state.swap(0, Ordering::AcqRel) & WOKEN == 0 {
                return poll;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::time::Duration;

    use tokio::sync::{mpsc, oneshot};

    use super::*;

    /// Counts the wakeups that reach the runtime.
    #[derive(Default)]
    struct Wakeups(AtomicUsize);

    impl Wake for Wakeups {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn wakeups_during_a_poll_are_absorbed_except_for_yields() {
        let (sender, receiver) = oneshot::channel();
        let task = async {
            poll_fn(|it| Poll::Ready(it.waker().clone())).await.wake();
            receiver.await.expect("sent");
            yield_stream().await;
        };
        let (mut task, wakeups) = (
            absorb_wakeups(task.boxed()).boxed(),
            Arc::<Wakeups>::default(),
        );
        let waker = Waker::from(Arc::clone(&wakeups));
        let mut poll = || task.poll_unpin(&mut Context::from_waker(&waker));
        let count = || wakeups.0.load(Ordering::Relaxed);

        assert_eq!((poll(), count()), (Poll::Pending, 0));
        sender.send(()).expect("the task waits");
        assert_eq!(count(), 1);
        assert_eq!((poll(), count()), (Poll::Pending, 2));
        assert_eq!((poll(), count()), (Poll::Ready(()), 2));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn no_wakeup_from_another_thread_is_lost() {
        let (sender, mut receiver) = mpsc::channel(1);
        StreamExecutor.execute(async move {
            for number in 0..2_000 {
                sender.send(number).await.expect("the test receives");
            }
        });
        for number in 0..2_000 {
            let next = tokio::time::timeout(Duration::from_secs(60), receiver.recv());
            assert_eq!(next.await, Ok(Some(number)));
        }
    }
}
