//! The work that continues after a transaction has ended: committing or rolling back its other locks.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::shell::{Driver, Task};

/// Starts tasks, also outside a runtime, and tracks the transactions whose locks are not resolved yet.
#[derive(Debug)]
pub(super) struct Background {
    driver: Arc<Driver>,
    /// `None` in the simulator.
    runtime: Option<Runtime>,
    unsettled: watch::Sender<Numbers>,
}

/// The runtime in which the client was created.
#[derive(Debug)]
struct Runtime {
    handle: Handle,
    /// `_witness` holds the value, so the runtime drops it when it stops.
    running: Weak<()>,
    _witness: Task<()>,
}

/// The numbers of the [`Unsettled`] transactions.
#[derive(Debug, Default)]
struct Numbers {
    open: BTreeSet<u64>,
    next: u64,
}

/// Marks a transaction that is committing or has ended, until its locks are resolved.
#[derive(Debug)]
pub(super) struct Unsettled {
    number: u64,
    all: watch::Sender<Numbers>,
}

impl Background {
    pub(super) fn new(driver: &Arc<Driver>) -> Background {
        let runtime = || {
            let held = Arc::new(());
            Runtime {
                handle: Handle::current(),
                running: Arc::downgrade(&held),
                _witness: driver.spawn(Box::pin(async move {
                    let _held = held;
                    pending().await
                })),
            }
        };
        Background {
            driver: Arc::clone(driver),
            runtime: driver.host.is_none().then(runtime),
            unsettled: watch::Sender::default(),
        }
    }

    /// Spawns a task on the client's runtime. If that has stopped, as after one of several tests that share
    /// a client, it uses the caller's.
    pub(super) fn spawn(&self, work: BoxFuture<'static, ()>) {
        match (&self.runtime, Handle::try_current()) {
            (None, _) => self.driver.spawn_detached(work),
            (Some(own), Ok(current)) if own.running.strong_count() == 0 => {
                drop(current.spawn(work));
            }
            (Some(own), _) => drop(own.handle.spawn(work)),
        }
    }

    pub(super) fn mark_unsettled(&self) -> Unsettled {
        let mut number = 0;
        self.unsettled.send_modify(|numbers| {
            number = numbers.next;
            numbers.next += 1;
            numbers.open.insert(number);
        });
        Unsettled {
            number,
            all: self.unsettled.clone(),
        }
    }

    /// Waits for the transactions that are unsettled now.
    pub(super) async fn settle(&self) {
        let end = self.unsettled.borrow().next;
        let is_settled = |it: &Numbers| it.open.first().is_none_or(|first| *first >= end);
        let mut changes = self.unsettled.subscribe();
        drop(
            changes
                .wait_for(is_settled)
                .await
                .expect("this holds a sender"),
        );
    }
}

impl Drop for Unsettled {
    fn drop(&mut self) {
        self.all.send_modify(|it| _ = it.open.remove(&self.number));
    }
}
