//! Whose writes a store proposes.
//!
//! Production code knows no [`Mark`]: it is kept beside the task that serves the call, and follows to the
//! tasks which that one starts.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tinykv_replica::WaiterId;
use tinykv_store::context::platform::PlatformFuture;

use super::super::client::Mark;

/// See the module.
#[derive(Default)]
pub(super) struct Writes(Mutex<State>);

#[derive(Default)]
struct State {
    /// Whose write the task carries out that runs now.
    current: Option<Mark>,
    proposed: BTreeMap<WaiterId, Mark>,
}

impl Writes {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A task that carries out this write.
    pub(super) fn carry_out(
        self: &Arc<Writes>,
        mark: Mark,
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

    /// Whose write the task carries out that runs now.
    pub(super) fn current(&self) -> Option<Mark> {
        self.lock().current
    }

    pub(super) fn on_proposed(&self, waiter: WaiterId, mark: Mark) {
        self.lock().proposed.insert(waiter, mark);
    }

    /// The writes that were proposed since this was asked last.
    pub(super) fn take_proposed(&self) -> BTreeMap<WaiterId, Mark> {
        std::mem::take(&mut self.lock().proposed)
    }
}
