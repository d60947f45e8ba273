//! Owned threads and tasks. Each has a name and is joined by its owner. A panic in any of them
//! terminates the whole process.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::ending::end_process;
use crate::failure::Failure;

/// The handler for fatal failures. It reports the error and exits immediately with the failure's
/// exit code, without any further write.
#[derive(Clone)]
pub struct FatalHandler {
    report: Arc<dyn Fn(Failure) + Send + Sync>,
    /// The threads and long-running tasks that have exited.
    ended: Arc<Mutex<Vec<String>>>,
}

impl FatalHandler {
    /// Returns a handler that logs the failure and exits the process.
    pub fn exit_process() -> FatalHandler {
        FatalHandler::new(|failure| {
            tracing::error!(exit_code = failure.exit_code(), "{failure}");
            end_process(failure.exit_code());
        })
    }

    /// Returns a handler that calls `report` instead of exiting, for tests that run several nodes
    /// in one process.
    pub fn new(report: impl Fn(Failure) + Send + Sync + 'static) -> FatalHandler {
        FatalHandler {
            report: Arc::new(report),
            ended: Arc::default(),
        }
    }

    /// Returns the first thread or long-running task that has exited, if any. The process cannot
    /// work without it.
    pub fn first_exited(&self) -> Option<String> {
        self.ended.lock().first().cloned()
    }

    fn record_exit(&self, part: String) {
        self.ended.lock().push(part);
    }

    /// Reports a fatal failure. The caller must stop its work even if this returns.
    pub fn report(&self, failure: Failure) {
        (self.report)(failure);
    }
}

/// Tasks of the tokio runtime that belong to one owner.
#[derive(Clone)]
pub struct Tasks {
    runtime: Handle,
    tracker: TaskTracker,
    abort: CancellationToken,
    fatal: FatalHandler,
}

impl Tasks {
    /// Creates an empty set of tasks on the given runtime.
    pub fn new(runtime: Handle, fatal: FatalHandler) -> Tasks {
        Tasks {
            runtime,
            tracker: TaskTracker::new(),
            abort: CancellationToken::new(),
            fatal,
        }
    }

    /// Returns the handler for fatal failures.
    pub fn fatal(&self) -> &FatalHandler {
        &self.fatal
    }

    /// Starts a task; a panic in it is fatal to the process.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, Box::pin(task));
    }

    /// The wrappers of a boxed task are compiled once, and need no room for copies of it.
    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let fatal = self.fatal.clone();
        let abort = self.abort.clone();
        let guarded = async move {
            let run = AssertUnwindSafe(abort.run_until_cancelled(task)).catch_unwind();
            if run.await.is_err() {
                fatal.report(Failure::Bug(format!("the task `{name}` panicked")));
            }
        };
        self.tracker.spawn_on(guarded, &self.runtime);
    }

    /// Starts a task that should run as long as its owner. The process is unhealthy once the task
    /// exits.
    pub fn spawn_long_running(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let fatal = self.fatal.clone();
        self.spawn(name, async move {
            task.await;
            fatal.record_exit(format!("the task `{name}`"));
        });
    }

    /// Returns the runtime on which the tasks run.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Waits for all tasks to exit. Tasks still running after `limit` are cancelled at their
    /// current await point.
    pub async fn join(&self, limit: Duration) {
        if !self.finish_within(limit).await {
            self.abort.cancel();
            self.tracker.wait().await;
        }
    }

    /// Waits up to `limit` for all tasks to finish, and returns whether they have.
    pub async fn finish_within(&self, limit: Duration) -> bool {
        self.tracker.close();
        tokio::time::timeout(limit, self.tracker.wait())
            .await
            .is_ok()
    }
}

/// Threads that belong to one owner and are joined in the order they were started.
pub struct Threads {
    running: Mutex<Vec<(String, JoinHandle<()>)>>,
    fatal: FatalHandler,
}

impl Threads {
    /// Creates an empty set of threads.
    pub fn new(fatal: FatalHandler) -> Threads {
        Threads {
            running: Mutex::new(Vec::new()),
            fatal,
        }
    }

    /// Starts a thread. A panic in it is fatal, and the process is unhealthy once the thread exits.
    ///
    /// # Errors
    /// [`Failure::Other`] if the system cannot create another thread.
    pub fn spawn(
        &self,
        name: impl Into<String>,
        body: impl FnOnce() + Send + 'static,
    ) -> Result<(), Failure> {
        let name = name.into();
        let fatal = self.fatal.clone();
        let shown = name.clone();
        let guarded = move || {
            if catch_unwind(AssertUnwindSafe(body)).is_err() {
                fatal.report(Failure::Bug(format!("the thread `{shown}` panicked")));
            }
            fatal.record_exit(format!("the thread `{shown}`"));
        };
        let handle = std::thread::Builder::new()
            .name(name.clone())
            .spawn(guarded)
            .map_err(|error| {
                Failure::other(format!("cannot start the thread `{name}`: {error}"))
            })?;
        self.running.lock().push((name, handle));
        Ok(())
    }

    /// Joins all threads. The caller must already have signalled them to exit.
    pub fn join(&self) {
        let running = std::mem::take(&mut *self.running.lock());
        for (name, handle) in running {
            if handle.join().is_err() {
                tracing::error!("the thread `{name}` ended in a panic");
            }
        }
    }
}
