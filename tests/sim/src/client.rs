//! A simulated program that runs the workload's operations on the shipped [`RawClient`].
//!
//! `link` connects the client to the simulated network, and `task` turns its results into operations for the
//! checker.
//!
//! The client's guarantees are checked from outside: no call outlives its deadline (K5), no read
//! ends as undetermined (K3), and no undetermined write is resent (K2). With `proposed_writes`, the stores
//! detect a second proposal of a write that may have been applied. The checker verifies that a
//! write reported as not applied is never visible (K1).

mod link;
mod message;
mod proposed_writes;
mod replicas;
mod task;
mod together;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_checker::Operation;
use tinykv_client::{RawClient, simulation};
use tinykv_env::Prng;
use tinykv_proto::pdpb;
use tinykv_replica::StoreId;

use self::link::{DEADLINE, Link};
use self::task::Task;
use super::runtime::Tasks;
use super::workload::ClientOperation;

pub(super) use self::link::key_of;
pub(super) use self::message::{Asked, AttemptId, MOMENT_REFUSED, Method, Packet};
pub(super) use self::proposed_writes::ProposedWrites;
pub(super) use self::replicas::ReplicaChoice;

/// An action that a client needs from the simulator.
#[derive(Debug)]
pub(super) enum NextAction {
    /// Send a request to a store, and wake the client after `remind`.
    Send {
        to: StoreId,
        packet: Packet,
        remind: Duration,
    },
    /// Look up the region that holds a key.
    Locate { key: Bytes, attempt: u64 },
    /// Wake the client after `remind`.
    Wait { attempt: u64, remind: Duration },
    /// The client's task has finished.
    Finished(TaskResult),
}

/// The end of an action.
#[derive(Debug)]
pub(super) enum Completion {
    /// A store's encoded response.
    Answer(Bytes),
    /// The connection broke, after the request was `sent` or before.
    Broken { sent: bool },
    /// The response to a look-up, which may contain no route.
    Route(Box<pdpb::GetRegionResponse>),
    /// The timer has expired.
    Timer,
}

/// The result of a client's task.
#[derive(Debug, Default)]
pub(super) struct TaskResult {
    /// All reads and writes of the task, for the checker.
    pub(super) operations: Vec<Operation>,
    /// Whether the task was a scan.
    pub(super) is_scan: bool,
    /// Whether every call of the task succeeded.
    pub(super) succeeded: bool,
    pub(super) unknown: bool,
    /// Whether an attempt failed because the region's epoch had changed.
    pub(super) across_split: bool,
}

/// A simulated program, which runs one task at a time.
pub(super) struct Client {
    link: Arc<Link>,
    raw: RawClient,
    keys: Arc<[String]>,
    tasks: Tasks,
    is_idle: bool,
    pub(super) replicas: ReplicaChoice,
}

impl Client {
    pub(super) fn new(id: usize, keys: Vec<String>, mut random: Prng) -> Client {
        let link = Arc::new(Link::new(id));
        Client {
            raw: simulation::raw_client(link.clone(), random.next_u64(), DEADLINE),
            link,
            keys: keys.into(),
            tasks: Tasks::default(),
            is_idle: true,
            replicas: ReplicaChoice::default(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Starts a task.
    pub(super) fn begin(&mut self, now: Duration, wanted: ClientOperation) -> Vec<NextAction> {
        let raw = self.raw.reading_from(self.replicas.read_from());
        let task = Task::new(Arc::clone(&self.link), raw, Arc::clone(&self.keys));
        self.is_idle = false;
        self.tasks.spawn(task.run(wanted));
        self.run(now)
    }

    /// Ends the action with the number `attempt`, unless it has ended before.
    pub(super) fn complete(
        &mut self,
        now: Duration,
        attempt: u64,
        completion: Completion,
    ) -> Vec<NextAction> {
        self.link.complete(attempt, completion);
        self.run(now)
    }

    /// Notes a period in which a store's clocks stand still.
    pub(super) fn on_stop(&self, store: StoreId, period: Range<Duration>) {
        self.link.on_stop(store, period);
    }

    /// Returns the attempts that are waiting for this store.
    pub(super) fn waits_for(&self, store: StoreId) -> Vec<u64> {
        self.link.waits_for(store)
    }

    fn run(&mut self, now: Duration) -> Vec<NextAction> {
        self.link.set_time(now);
        self.tasks.run();
        let actions = self.link.take_actions();
        self.is_idle |= matches!(actions.last(), Some(NextAction::Finished(_)));
        actions
    }
}
