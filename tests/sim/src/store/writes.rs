//! Attributes a store's proposals to the client writes that caused them.
//!
//! Production code is unaware of the [`AttemptId`]. The mark is therefore attached to the task that
//! serves the call, and inherited by the tasks that it spawns.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tinykv_replica::WaiterId;
use tinykv_store::context::platform::PlatformFuture;

use super::super::client::AttemptId;

/// The marks of the running task and of recent proposals.
#[derive(Default)]
pub(super) struct Writes(Mutex<State>);

#[derive(Default)]
struct State {
    /// The mark of the write that the running task is executing.
    current: Option<AttemptId>,
    proposed: BTreeMap<WaiterId, AttemptId>,
}

impl Writes {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wraps `task` so that `mark` is current whenever the task is polled.
    pub(super) fn execute(
        self: &Arc<Writes>,
        mark: AttemptId,
        mut task: PlatformFuture<'static, ()>,
    ) -> PlatformFuture<'static, ()> {
        let writes = Arc::clone(self);
        Box::pin(poll_fn(move |context| {
            writes.lock().current = Some(mark);
            let polled = task.as_mut().poll(context);
            writes.lock().current = None;
            polled
        }))
    }

    /// Returns the mark of the write that the running task is executing.
    pub(super) fn current(&self) -> Option<AttemptId> {
        self.lock().current
    }

    pub(super) fn on_proposed(&self, waiter: WaiterId, mark: AttemptId) {
        self.lock().proposed.insert(waiter, mark);
    }

    /// Returns the writes proposed since the last call.
    pub(super) fn take_proposed(&self) -> BTreeMap<WaiterId, AttemptId> {
        std::mem::take(&mut self.lock().proposed)
    }
}
