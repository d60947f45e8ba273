//! A simulated client, which runs the cores of the production client (`tinykv-client`) over the
//! simulated network instead of sockets.
//!
//! The production code chooses the next step, the target store and the backoff, and interprets each
//! response. That code consists of [`Call`], [`Routes`], range traversal, batch splitting and
//! [`tinykv_client::wire::verdict`]. This module adds only the link to the network and, in `task`,
//! the operations recorded for the checker.
//!
//! The client's guarantees are checked from outside: no call outlives its deadline (K5), no read
//! ends as undetermined (K3), and no undetermined write is resent (K2). With `proposed_writes`, the stores
//! detect a second proposal of a write that may have been applied. The checker verifies that a
//! write reported as not applied is never visible (K1).

mod message;
mod proposed_writes;
mod replicas;
mod task;
mod together;

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::Error;
use tinykv_client::retry::{Access, Call, Failure, LookupFailure, Step, Target};
use tinykv_client::routing::{Point, Routes};
use tinykv_client::wire;
use tinykv_env::Prng;
use tinykv_proto::pdpb;
use tinykv_replica::StoreId;

use tinykv_checker::{Operation, Outcome};

use self::task::{ShouldContinue, Span, Task};
use super::envelope::CLUSTER;
use super::workload::ClientOperation;

pub(super) use self::message::{Asked, AttemptId, Method, Packet, StoreResponse};
pub(super) use self::proposed_writes::ProposedWrites;
pub(super) use self::replicas::ReplicaChoice;

/// Total time limit of a call.
const DEADLINE: Duration = Duration::from_secs(2);

/// A suffix that makes a key sort above every key of the run with the same prefix, but below the
/// next prefix.
const MAX_KEY_SUFFIX: &[u8] = b"\x7f\x7f";

/// The next action that a client needs from the simulator.
#[derive(Debug)]
pub(super) enum NextAction {
    /// Send a request to a store, and wake the client after `remind`.
    Send {
        to: StoreId,
        packet: Packet,
        remind: Duration,
    },
    /// Look up the region that holds a key, and wake the client after `remind`.
    Locate {
        key: Bytes,
        attempt: u64,
        remind: Duration,
    },
    /// Wake the client after `remind`.
    Wait { attempt: u64, remind: Duration },
    /// The client's task has finished.
    Finished(TaskResult),
    /// No action is needed.
    Nothing,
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

/// A simulated client, which runs one task at a time.
pub(super) struct Client {
    id: usize,
    random: Prng,
    keys: Vec<String>,
    routes: Routes,
    pub(super) replicas: ReplicaChoice,
    attempt: u64,
    calls: u64,
    open: Option<ActiveTask>,
}

/// A task in progress and its current call.
struct ActiveTask {
    task: Task,
    call: Call,
    /// The time at which the call began.
    begin: Duration,
    stage: Stage,
    /// Whether an attempt ended without proof that it was not applied.
    in_doubt: bool,
    finished: TaskResult,
}

/// The event that a call is waiting for.
#[derive(Debug)]
enum Stage {
    /// The end of the backoff before the next attempt.
    Waiting,
    /// The response to a region lookup.
    Locating,
    /// The response from a store.
    Sent { target: Target, method: Method },
}

impl Client {
    pub(super) fn new(id: usize, keys: Vec<String>, random: Prng) -> Client {
        Client {
            id,
            random,
            keys,
            routes: Routes::new(),
            replicas: ReplicaChoice::default(),
            attempt: 0,
            calls: 0,
            open: None,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open.is_none()
    }

    /// Starts a task.
    pub(super) fn begin(&mut self, now: Duration, wanted: ClientOperation) -> NextAction {
        let finished = TaskResult {
            succeeded: true,
            ..TaskResult::default()
        };
        self.next_call(now, Task::new(wanted), finished)
    }

    /// Handles the response to a region lookup, which may contain no route.
    pub(super) fn on_route(
        &mut self,
        now: Duration,
        attempt: u64,
        response: pdpb::GetRegionResponse,
    ) -> NextAction {
        let Some(open) = self.open.as_mut().filter(|_| attempt == self.attempt) else {
            return NextAction::Nothing;
        };
        let Stage::Locating = open.stage else {
            return NextAction::Nothing;
        };
        let region = response.region;
        let route = region.and_then(|region| wire::route(region, response.leader.as_ref()));
        let located = route.ok_or(LookupFailure::NoLeader {
            message: "ask somebody else".to_owned(),
        });
        open.call.on_located(&mut self.routes, located, now);
        self.advance(now)
    }

    /// Handles a store's response.
    pub(super) fn on_answer(&mut self, now: Duration, attempt: u64, answer: &Bytes) -> NextAction {
        self.on_attempt_ended(now, attempt, |_, method| method.verdict(answer))
    }

    /// Handles a broken connection to the store. `sent` is whether the request had already been
    /// sent.
    pub(super) fn on_broken(&mut self, now: Duration, attempt: u64, sent: bool) -> NextAction {
        let cause = "it broke".to_owned();
        self.on_attempt_ended(now, attempt, |_, _| {
            Err(match sent {
                true => Failure::Lost { cause },
                false => Failure::NotSent { cause },
            })
        })
    }

    /// Returns the attempt that is waiting for this store, if there is one.
    pub(super) fn waits_for(&self, store: StoreId) -> Option<u64> {
        match &self.open.as_ref()?.stage {
            Stage::Sent { target, .. } if target.peer.store.0 == store.0 => Some(self.attempt),
            _ => None,
        }
    }

    /// Handles the expiry of a timer that the client requested.
    pub(super) fn on_timer(&mut self, now: Duration, attempt: u64) -> NextAction {
        let Some(open) = self.open.as_mut().filter(|_| attempt == self.attempt) else {
            return NextAction::Nothing;
        };
        match &open.stage {
            Stage::Waiting => self.advance(now),
            Stage::Locating => {
                let cause = "no answer in time".to_owned();
                let failure = LookupFailure::Unreachable { cause };
                open.call.on_located(&mut self.routes, Err(failure), now);
                self.advance(now)
            }
            Stage::Sent { .. } => self.on_attempt_ended(now, attempt, |target, _| {
                Err(Failure::TimedOut {
                    after: target.timeout,
                })
            }),
        }
    }

    /// Handles the end of the attempt in flight.
    fn on_attempt_ended(
        &mut self,
        now: Duration,
        attempt: u64,
        verdict: impl FnOnce(&Target, Method) -> Result<StoreResponse, Failure>,
    ) -> NextAction {
        let Some(open) = self.open.as_mut().filter(|_| attempt == self.attempt) else {
            return NextAction::Nothing;
        };
        let stage = std::mem::replace(&mut open.stage, Stage::Waiting);
        let Stage::Sent { target, method } = stage else {
            open.stage = stage;
            return NextAction::Nothing;
        };
        match verdict(&target, method) {
            Err(failure) => {
                open.finished.across_split |= matches!(failure, Failure::EpochNotMatch { .. });
                open.in_doubt |= is_undetermined(&failure);
                open.call.on_failure(&mut self.routes, &failure, now);
                self.advance(now)
            }
            Ok(told) => {
                // A stale read must be linearizable as if it had begun earlier by its bound (C9).
                open.begin = open
                    .begin
                    .saturating_sub(target.staleness_max.unwrap_or_default());
                open.call.on_success(&mut self.routes);
                self.on_success(now, &target, told)
            }
        }
    }

    /// Records a successful call and starts the task's next call, if any.
    fn on_success(&mut self, now: Duration, target: &Target, told: StoreResponse) -> NextAction {
        let Some((mut task, mut finished, span)) = self.close(now) else {
            return NextAction::Nothing;
        };
        let is_one = matches!(task, Task::One { .. } | Task::Together(_));
        let operations = task.on_response(told, &target.route, span, &self.keys);
        finished.operations.extend(operations);
        match is_one {
            true => NextAction::Finished(finished),
            false => self.next_call(now, task, finished),
        }
    }

    /// Ends the current call, and returns its task, the results so far and the call's time span.
    fn close(&mut self, now: Duration) -> Option<(Task, TaskResult, Span)> {
        let span = self.span(now);
        let open = self.open.take()?;
        Some((open.task, open.finished, span))
    }

    /// Records a failed call, and then continues or ends the task.
    fn on_error(&mut self, now: Duration, error: &Error) -> NextAction {
        let Some((mut task, mut finished, span)) = self.close(now) else {
            return NextAction::Nothing;
        };
        let outcome = match error.is_undetermined() {
            true => Outcome::Unknown,
            false => Outcome::DefinitelyNot,
        };
        assert!(
            task.access() == Access::Write || outcome == Outcome::DefinitelyNot,
            "K3: a read is of unknown fate: {error}"
        );
        finished.succeeded = false;
        finished.unknown |= outcome == Outcome::Unknown;
        let (operations, goes_on) = task.on_failed(&outcome, span, &self.keys);
        finished.operations.extend(operations);
        match goes_on {
            ShouldContinue::Yes => self.next_call(now, task, finished),
            ShouldContinue::No => NextAction::Finished(TaskResult {
                is_scan: task.is_scan(),
                ..finished
            }),
        }
    }

    /// Starts the task's next call, or finishes the task if none remains.
    fn next_call(&mut self, now: Duration, task: Task, finished: TaskResult) -> NextAction {
        let Some(point) = task.point() else {
            let is_scan = task.is_scan();
            return NextAction::Finished(TaskResult {
                is_scan,
                ..finished
            });
        };
        self.calls += 1;
        let seed = self.random.next_u64();
        let mut call = Call::new(task.access(), point.clone(), now, DEADLINE, seed);
        if task.access() == Access::Read {
            let bound = self.replicas.bound();
            self.replicas.direct(&mut call, &self.routes, &point, bound);
        }
        self.open = Some(ActiveTask {
            call,
            task,
            begin: now,
            stage: Stage::Waiting,
            in_doubt: false,
            finished,
        });
        self.advance(now)
    }

    /// Executes the steps of the current call until it has to wait or gives up.
    fn advance(&mut self, now: Duration) -> NextAction {
        self.attempt += 1;
        let attempt = self.attempt;
        let mark = AttemptId {
            client: self.id,
            call: self.calls,
            attempt,
        };
        loop {
            let Some(open) = &mut self.open else {
                return NextAction::Nothing;
            };
            let deadline = open.call.deadline();
            assert!(now <= deadline, "K5: a call goes on after its deadline");
            match open.call.next(&self.routes, now) {
                Step::GiveUp(error) => return self.on_error(now, &error),
                Step::Wait { until } => {
                    open.stage = Stage::Waiting;
                    let remind = until.saturating_sub(now);
                    return NextAction::Wait { attempt, remind };
                }
                Step::Locate { point, timeout } => {
                    open.stage = Stage::Locating;
                    return NextAction::Locate {
                        key: key_of(&point),
                        attempt,
                        remind: timeout,
                    };
                }
                Step::FindStore { store, .. } => {
                    // The addresses that clients have cached are kept in `addresses`.
                    let address = Ok(format!("store-{store}"));
                    open.call.on_store(&mut self.routes, store, address, now);
                }
                Step::Send(target) => {
                    assert!(
                        now + target.timeout <= deadline,
                        "K5: an attempt may outlast its call"
                    );
                    assert!(
                        !open.in_doubt || open.task.access() == Access::Read,
                        "K2: a write of unknown fate is sent again: {:?}",
                        open.task
                    );
                    let asked = open.task.build_request(&target.route);
                    let method = asked.method();
                    let packet = asked.packet(mark, wire::context(&target, CLUSTER));
                    let next = NextAction::Send {
                        to: StoreId(target.peer.store.0),
                        packet,
                        remind: target.timeout,
                    };
                    open.stage = Stage::Sent { target, method };
                    return next;
                }
            }
        }
    }

    fn span(&self, now: Duration) -> Span {
        Span {
            client: self.id,
            call: self.calls,
            begin: self.open.as_ref().map_or(now, |open| open.begin),
            end: now,
        }
    }
}

/// Returns whether a write that ended with this failure may have been applied. This restates the
/// guarantees (K1, K2) independently of the production client.
fn is_undetermined(failure: &Failure) -> bool {
    match failure {
        Failure::NotLeader { .. }
        | Failure::EpochNotMatch { .. }
        | Failure::Misrouted { .. }
        | Failure::Busy { .. }
        | Failure::DiskFull { .. }
        | Failure::Refused { .. }
        | Failure::Conflict(_)
        | Failure::NotSent { .. } => false,
        Failure::NotNow { .. }
        | Failure::Undetermined { .. }
        | Failure::Lost { .. }
        | Failure::TimedOut { .. } => true,
    }
}

/// Returns a key in the region that `point` refers to. Region boundaries are keys of the run,
/// possibly with a short suffix, so no other boundary falls between the limit and the returned key.
fn key_of(point: &Point) -> Bytes {
    let limit = match point {
        Point::At(key) => return key.clone(),
        Point::Below(limit) => limit,
    };
    let below = match limit.split_last() {
        None => MAX_KEY_SUFFIX.to_vec(),
        Some((0, before)) => before.to_vec(),
        Some((last, before)) => [before, &[last - 1], MAX_KEY_SUFFIX].concat(),
    };
    Bytes::from(below)
}
