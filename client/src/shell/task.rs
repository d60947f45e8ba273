//! Background tasks that end with their handle.

use futures::channel::oneshot;
use futures::future::{BoxFuture, Either, select};
use tokio::runtime::Handle;

use super::Driver;

/// The result of a task, or an error if its runtime has stopped. Dropping it cancels the task.
pub(crate) type Task<T> = oneshot::Receiver<T>;

impl Driver {
    /// Runs a future on the current runtime, or in the simulator.
    pub(crate) fn spawn<T: Send + 'static>(&self, work: BoxFuture<'static, T>) -> Task<T> {
        let (mut sender, task) = oneshot::channel();
        let run: BoxFuture<'static, ()> = Box::pin(async move {
            if let Either::Right((result, _)) = select(sender.cancellation(), work).await {
                // This fails only if the task has just been cancelled.
                let _ = sender.send(result);
            }
        });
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
}
