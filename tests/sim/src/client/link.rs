//! The clock and the network of one raw client. It records each attempt, and checks K2 and K5.

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tinykv_client::Timestamp;
use tinykv_client::retry::{Failure, LookupFailure, Target};
use tinykv_client::routing::{Point, Route};
use tinykv_client::simulation::Host;
use tinykv_client::wire;
use tinykv_proto::feed::{ReadFeedRequest, ReadFeedResponse};
use tinykv_replica::StoreId;
use tinykv_store::context::platform::{RegionAnswer, RegionCall};
use tokio::sync::oneshot;

use super::{Asked, AttemptId, Completion, NextAction, TaskResult};
use crate::envelope::CLUSTER;
use crate::workload::ClientOperation;

/// Total time limit of a call.
pub(super) const DEADLINE: Duration = Duration::from_secs(2);

/// A suffix that makes a key sort above every key of the run with the same prefix, but below the
/// next prefix.
const MAX_KEY_SUFFIX: &[u8] = b"\x7f\x7f";

/// The [`Host`] of one client.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) client: usize,
    state: Mutex<State>,
}

/// A request that has ended.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) id: AttemptId,
    pub(super) request: Asked,
    /// The time at which it was sent. A stale read counts as earlier by its bound (C9).
    pub(super) begin: Duration,
    pub(super) end: Duration,
    pub(super) failure: Option<Failure>,
}

#[derive(Debug, Default)]
struct State {
    now: Duration,
    /// The time by which the current call must end.
    deadline: Duration,
    is_writing: bool,
    /// The number of the last action.
    last: u64,
    actions: Vec<NextAction>,
    /// The actions in progress, each with the store that it waits for.
    pending: BTreeMap<u64, (Option<StoreId>, oneshot::Sender<Completion>)>,
    /// The attempts of the current task.
    attempts: Vec<Attempt>,
    /// The periods in which the clocks of stores stood still, in order.
    stops: Vec<(StoreId, Range<Duration>)>,
}

impl Link {
    pub(super) fn new(client: usize) -> Link {
        Link {
            client,
            state: Mutex::default(),
        }
    }

    pub(super) fn set_time(&self, now: Duration) {
        self.state().now = now;
    }

    pub(super) fn on_stop(&self, store: StoreId, period: Range<Duration>) {
        self.state().stops.push((store, period));
    }

    pub(super) fn take_actions(&self) -> Vec<NextAction> {
        std::mem::take(&mut self.state().actions)
    }

    pub(super) fn complete(&self, attempt: u64, completion: Completion) {
        if let Some((_, done)) = self.state().pending.remove(&attempt) {
            let _the_call_has_ended = done.send(completion);
        }
    }

    pub(super) fn waits_for(&self, store: StoreId) -> Vec<u64> {
        let state = self.state();
        let waiting = state.pending.iter().filter(|(_, it)| it.0 == Some(store));
        waiting.map(|(attempt, _)| *attempt).collect()
    }

    /// Begins a task with this operation.
    pub(super) fn begin(&self, operation: &ClientOperation) {
        let mut state = self.state();
        (state.deadline, state.is_writing) = (state.now + DEADLINE, operation.writes());
    }

    /// Returns the attempts of the task, in the order of their ends.
    pub(super) fn take_attempts(&self) -> Vec<Attempt> {
        std::mem::take(&mut self.state().attempts)
    }

    pub(super) fn finish(&self, result: TaskResult) {
        let mut state = self.state();
        assert!(
            state.now <= state.deadline,
            "K5: a call continues past its deadline"
        );
        state.pending.clear();
        state.actions.push(NextAction::Finished(result));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes a new number to `action`, and waits for the action's end.
    async fn perform(
        &self,
        store: Option<StoreId>,
        action: impl FnOnce(u64) -> NextAction,
    ) -> Completion {
        let (done, completion) = oneshot::channel();
        {
            let state = &mut *self.state();
            state.last += 1;
            state.pending.insert(state.last, (store, done));
            state.actions.push(action(state.last));
        }
        completion.await.expect("no action outlasts its task")
    }

    /// Makes one attempt, and returns the response message.
    async fn exchange(
        &self,
        target: &Target,
        request: Asked,
    ) -> Result<Box<dyn Any + Send>, Failure> {
        let (to, sent_at) = (StoreId(target.peer.store.0), self.now());
        let mut id = AttemptId {
            client: self.client,
            call: request.call_id(),
            attempt: 0,
        };
        self.state().check_attempt(target, &request);
        let target = &mut target.clone();
        // A real read continues while its store works on it, as a coordinator may do for long.
        if matches!(request, Asked::Together(_)) {
            target.timeout = self.state().deadline - sent_at;
        }
        let send = |attempt| {
            id.attempt = attempt;
            let packet = request.clone().packet(id, wire::context(target, CLUSTER));
            NextAction::Send {
                to,
                packet,
                remind: target.timeout,
            }
        };
        let cause = || "it broke".to_owned();
        let result = match self.perform(Some(to), send).await {
            Completion::Answer(bytes) => request.method().verdict(&bytes),
            Completion::Broken { sent: true } => Err(Failure::Lost { cause: cause() }),
            Completion::Broken { sent: false } => Err(Failure::NotSent { cause: cause() }),
            Completion::Timer => Err(Failure::TimedOut {
                after: target.timeout,
            }),
            Completion::Route(_) => unreachable!("a store sends no route"),
        };
        let state = &mut *self.state();
        // The call to each region of a range has its own deadline.
        if result.is_ok() && matches!(request, Asked::Scan(_) | Asked::DeleteRange(_)) {
            state.deadline = state.now + DEADLINE;
        }
        let begin = match target.staleness_max {
            Some(bound) if !bound.is_zero() => state.stale_begin(to, sent_at, bound),
            _ => sent_at,
        };
        state.attempts.push(Attempt {
            id,
            request,
            begin,
            end: state.now,
            failure: result.as_ref().err().cloned(),
        });
        result
    }

    async fn call<T: 'static>(
        &self,
        target: &Target,
        request: impl Into<Asked>,
    ) -> Result<T, Failure> {
        let response = Box::pin(self.exchange(target, request.into())).await?;
        Ok(*response
            .downcast()
            .expect("the type of its request's response"))
    }
}

impl State {
    /// Returns the earliest time whose state a stale read may show. The store's clock measures the bound,
    /// so its stops do not count (C9).
    fn stale_begin(&self, store: StoreId, sent_at: Duration, bound: Duration) -> Duration {
        let mut begin = sent_at.saturating_sub(bound);
        for (_, stop) in self.stops.iter().rev().filter(|(of, _)| *of == store) {
            if stop.start < sent_at && begin < stop.end {
                begin = begin.saturating_sub(stop.end - stop.start);
            }
        }
        begin
    }

    fn check_attempt(&self, target: &Target, request: &Asked) {
        assert!(
            self.now + target.timeout <= self.deadline,
            "K5: an attempt may outlast its call: {request:?}"
        );
        let earlier = self
            .attempts
            .iter()
            .filter(|it| it.id.call == request.call_id());
        let is_in_doubt = earlier.flat_map(|it| &it.failure).any(is_undetermined);
        assert!(
            !(self.is_writing && is_in_doubt),
            "K2: a write of unknown fate is sent again: {request:?}"
        );
    }
}

impl Host for Link {
    fn now(&self) -> Duration {
        self.state().now
    }

    fn sleep_until(&self, time: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let remind = time.saturating_sub(self.now());
            self.perform(None, |attempt| NextAction::Wait { attempt, remind })
                .await;
        })
    }

    fn spawn(&self, _: BoxFuture<'static, ()>) {
        panic!("a raw call starts no task")
    }

    fn timestamp(&self, _: Duration) -> BoxFuture<'_, Option<Timestamp>> {
        panic!("a raw call needs no timestamp")
    }

    fn locate<'a>(&'a self, point: &'a Point) -> BoxFuture<'a, Result<Route, LookupFailure>> {
        Box::pin(async move {
            let key = key_of(point);
            let Completion::Route(found) = self
                .perform(None, |attempt| NextAction::Locate { key, attempt })
                .await
            else {
                unreachable!("a look-up ends with a route");
            };
            let route = found
                .region
                .and_then(|it| wire::route(it, found.leader.as_ref()));
            route.ok_or(LookupFailure::NoLeader {
                message: "ask another member".to_owned(),
            })
        })
    }

    fn send<'a>(
        &'a self,
        target: &'a Target,
        request: RegionCall,
    ) -> BoxFuture<'a, Result<RegionAnswer, Failure>> {
        Box::pin(async move {
            Ok(match request {
                RegionCall::RawGet(it) => RegionAnswer::RawGet(self.call(target, it).await?),
                RegionCall::RawPut(it) => RegionAnswer::RawPut(self.call(target, it).await?),
                RegionCall::RawDelete(it) => RegionAnswer::RawDelete(self.call(target, it).await?),
                RegionCall::RawScan(it) => RegionAnswer::RawScan(self.call(target, it).await?),
                RegionCall::RawBatchGet(it) => {
                    RegionAnswer::RawBatchGet(self.call(target, it).await?)
                }
                RegionCall::RawBatchPut(it) => {
                    RegionAnswer::RawBatchPut(self.call(target, it).await?)
                }
                RegionCall::RawDeleteRange(it) => {
                    RegionAnswer::RawDeleteRange(self.call(target, it).await?)
                }
                other => panic!("the workload does not cause this request: {other:?}"),
            })
        })
    }

    fn send_unary<'a>(
        &'a self,
        target: &'a Target,
        request: Box<dyn Any + Send>,
    ) -> BoxFuture<'a, Result<Box<dyn Any + Send>, Failure>> {
        Box::pin(self.exchange(target, Asked::from_any(&*request)))
    }

    fn read_feed<'a>(
        &'a self,
        _: &'a Target,
        request: ReadFeedRequest,
    ) -> BoxFuture<'a, Result<ReadFeedResponse, Failure>> {
        panic!("the workload does not watch: {request:?}")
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
pub(crate) fn key_of(point: &Point) -> Bytes {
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
