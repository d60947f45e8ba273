//! The network thread of the blocking client.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::{Error, Reason};

/// A handle to a thread with its own runtime. Clones share the thread. It exits when the last
/// handle is dropped, which is safe in any context.
#[derive(Clone, Debug)]
pub(super) struct Worker {
    runtime: Handle,
    /// The process that has the thread. A forked child has only this handle.
    process: u32,
    /// The thread ends when the last handle is dropped.
    _running: Arc<oneshot::Sender<!>>,
}

impl Worker {
    /// Starts the thread.
    pub(super) fn start() -> Result<Worker, Error> {
        Worker::try_start().map_err(|error| {
            let cause = format!("cannot start the client's thread: {error}");
            Error::unsent(Reason::PlacementUnreachable { cause })
        })
    }

    fn try_start() -> io::Result<Worker> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (running, ended) = oneshot::channel();
        let thread = thread::Builder::new().name("tinykv-client".to_owned());
        thread.spawn(move || {
            // Nothing is ever sent: this returns when the sender is dropped.
            let _ = runtime.block_on(ended);
        })?;
        Ok(Worker {
            runtime: handle,
            process: std::process::id(),
            _running: Arc::new(running),
        })
    }

    /// Returns whether this process is a fork of the one that has the thread.
    pub(super) fn is_forked(&self) -> bool {
        self.process != std::process::id()
    }

    /// Runs a future on the worker thread and blocks until it completes.
    ///
    /// The future is not polled on the calling thread. If that thread runs async tasks, a future
    /// that exhausts their cooperative budget would be woken only after the blocked task yields.
    pub(super) fn wait<T: Send + 'static>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> T {
        assert!(
            !self.is_forked(),
            "a blocking client does not work after `fork`; connect a new one in the child"
        );
        let (sender, result) = sync_channel(1);
        self.runtime.spawn(async move {
            // The caller waits below.
            let _ = sender.send(call.await);
        });
        result.recv().expect("a call does not panic")
    }
}
