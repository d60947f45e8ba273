//! The executor of a simulated process. It polls woken tasks, oldest first, until all are blocked.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The tasks of one lifetime of a process.
#[derive(Default)]
pub(crate) struct Tasks {
    tasks: BTreeMap<u64, (Task, Waker)>,
    last: u64,
    woken: Arc<ReadySet>,
}

/// The numbers of the tasks that are ready to run. The wake order is ignored, because it may differ
/// between runs.
#[derive(Debug, Default)]
struct ReadySet(Mutex<BTreeSet<u64>>);

impl ReadySet {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct TaskWaker {
    number: u64,
    woken: Arc<ReadySet>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.woken.lock().insert(self.number);
    }
}

impl Tasks {
    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.last += 1;
        let (number, woken) = (self.last, Arc::clone(&self.woken));
        self.woken.lock().insert(number);
        let waker = Waker::from(Arc::new(TaskWaker { number, woken }));
        self.tasks.insert(number, (Box::pin(task), waker));
    }

    pub(super) fn are_woken(&self) -> bool {
        !self.woken.lock().is_empty()
    }

    /// Polls the woken tasks until all are blocked.
    pub(crate) fn run(&mut self) {
        loop {
            let next = self.woken.lock().pop_first();
            let Some(number) = next else {
                return;
            };
            let Some((task, waker)) = self.tasks.get_mut(&number) else {
                continue;
            };
            if task
                .as_mut()
                .poll(&mut Context::from_waker(waker))
                .is_ready()
            {
                self.tasks.remove(&number);
            }
        }
    }
}
