//! Background tasks that end with their handle.
//!
//! A program may stop polling a call's future without dropping it. Whatever other calls could wait for is
//! therefore held by a task, and never by that future (K14).

use futures::channel::oneshot;
use futures::future::{BoxFuture, Either, select};
use tokio::runtime::Handle;
use tracing::Instrument;

use super::Driver;

/// The result of a task, or an error if its runtime has stopped. Dropping it cancels the task.
pub(crate) type Task<T> = oneshot::Receiver<T>;

impl Driver {
    /// Runs a future on the current runtime, or in the simulator.
    pub(crate) fn spawn<T: Send + 'static>(&self, work: BoxFuture<'static, T>) -> Task<T> {
        let (run, task) = cancellable(work);
        self.spawn_detached(run);
        task
    }

    /// Like `spawn`, for a task that ends by itself after a channel to its owner has closed.
    pub(crate) fn spawn_detached(&self, task: BoxFuture<'static, ()>) {
        match &self.host {
            Some(host) => host.spawn(task),
            None => drop(Handle::current().spawn(task)),
        }
    }

    /// Runs a part of a call in a task, and returns `None` if the runtime stops first.
    pub(crate) async fn run_in_task<T: Send + 'static>(
        &self,
        work: BoxFuture<'static, T>,
    ) -> Option<T> {
        match self.host {
            // The simulator polls every future that it has started.
            Some(_) => Some(work.await),
            None => spawn_part(work).await.ok(),
        }
    }
}

/// Starts a part of a call on the current runtime, in the call's span.
pub(super) fn spawn_part<T: Send + 'static>(work: BoxFuture<'static, T>) -> Task<T> {
    let (run, task) = cancellable(work);
    drop(Handle::current().spawn(run.in_current_span()));
    task
}

fn cancellable<T: Send + 'static>(
    work: BoxFuture<'static, T>,
) -> (BoxFuture<'static, ()>, Task<T>) {
    let (mut sender, task) = oneshot::channel();
    let run = Box::pin(async move {
        if let Either::Right((result, _)) = select(sender.cancellation(), work).await {
            // This fails only if the task has just been cancelled.
            let _ = sender.send(result);
        }
    });
    (run, task)
}
