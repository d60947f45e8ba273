//! The machine of a process that takes a lock once. It stalls for several TTLs, and delivers requests long
//! after their connection broke. It checks that none changes another holder's lock (K12).

use std::any::Any;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::future::BoxFuture;
use tinykv_client::Timestamp;
use tinykv_client::retry::{BACKOFF_MAX, Failure, LookupFailure, Target};
use tinykv_client::routing::{Point, Route};
use tinykv_client::simulation::Host;
use tinykv_command::steps::{Change, StepList, StepsOutcome};
use tinykv_command::{Command, Operation};
use tinykv_keys::KeyView;
use tinykv_proto::feed::{ReadFeedRequest, ReadFeedResponse};
use tinykv_proto::store::{RawTransactRequest, RawTransactResponse};
use tinykv_store::context::platform::{RegionAnswer, RegionCall};

use crate::client::{Asked, key_of};
use crate::transactions::{Net, text};

const STALL_ONE_IN: u64 = 30;
const FENCED_STALL_ONE_IN: u64 = 4;
const BREAK_ONE_IN: u64 = 12;
/// Applies to the write of a process's first token, whose late arrival is the most dangerous.
const TOKEN_BREAK_ONE_IN: u64 = 3;
/// The network loses single messages, where a real connection would repeat them or break.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(300);

type Response = Box<dyn Any + Send>;

/// The [`Host`] of one process.
pub(super) struct LockHost {
    net: Arc<Net>,
    key: String,
    ttl: Duration,
    /// A label that no other process has.
    pub(super) label: String,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// No request leaves, and no response arrives, before this time.
    stalled_until: Duration,
    is_dead: bool,
    timestamps: u64,
    has_first_token: bool,
    /// The writes whose connection broke. They arrive right after the process's next write.
    late: Vec<(Target, Asked)>,
    renewed_at: Duration,
    written_at: Duration,
}

impl LockHost {
    pub(super) fn new(net: Arc<Net>, key: String, ttl: Duration) -> LockHost {
        let label = format!("process-{}", net.random_below(u64::MAX));
        LockHost {
            net,
            key,
            ttl,
            label,
            state: Mutex::default(),
        }
    }

    pub(super) fn kill(&self) {
        self.state().is_dead = true;
    }

    /// Returns the time at which the client sent the last write of its lock that was acknowledged.
    pub(super) fn renewed_at(&self) -> Duration {
        self.state().renewed_at
    }

    /// Returns the time at which the last fenced write left this machine.
    pub(super) fn written_at(&self) -> Duration {
        self.state().written_at
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the run")
    }

    async fn maybe_stall(&self, one_in: u64) {
        if self.state().is_dead {
            return std::future::pending().await;
        }
        if !self.net.is_closing() && self.net.chance(one_in) {
            let time = (4 * self.ttl + BACKOFF_MAX) * self.net.random_below(100) as u32 / 100;
            // Sometimes only this message is slow, and the renewals continue.
            if self.net.chance(3) {
                return self.net.sleep(time).await;
            }
            self.state().stalled_until = self.net.now() + time;
        }
        let until = self.state().stalled_until;
        self.sleep_until(until).await;
    }

    async fn exchange(&self, mut target: Target, request: Asked) -> Result<Response, Failure> {
        let sent_at = self.net.now();
        let (is_write, is_fenced) = match &request {
            Asked::Transact(it) => {
                let list = steps_of(it);
                (
                    !list.only_reads(),
                    // The key of the lock's reservation begins with the lock's.
                    list.steps
                        .iter()
                        .any(|it| !it.key.starts_with(self.key.as_bytes())),
                )
            }
            Asked::Together(_) => (true, true),
            _ => (false, false),
        };
        target.timeout = target.timeout.min(ANSWER_TIME_MAX);
        self.maybe_stall(if is_fenced {
            FENCED_STALL_ONE_IN
        } else {
            STALL_ONE_IN
        })
        .await;
        let break_one_in = if std::mem::take(&mut self.state().has_first_token) {
            TOKEN_BREAK_ONE_IN
        } else {
            BREAK_ONE_IN
        };
        if is_write && !self.net.is_closing() && self.net.chance(break_one_in) {
            self.state().late.push((target, request));
            self.maybe_stall(1).await;
            return Err(Failure::Lost {
                cause: "the connection broke".to_owned(),
            });
        }
        if is_fenced {
            self.state().written_at = self.net.now();
        }
        let delivered = self.deliver(&target, request).await;
        self.net.count(delivered.is_ok());
        let (response, has_changed_lock) = delivered?;
        let late = Vec::from_iter(self.state().late.extract_if(.., |_| is_write));
        for (target, request) in late {
            let _nobody_listens = self.deliver(&target, request).await;
        }
        self.maybe_stall(STALL_ONE_IN).await;
        if has_changed_lock {
            self.state().renewed_at = sent_at;
        }
        Ok(response)
    }

    /// Returns the response, and whether the request changed the lock.
    async fn deliver(&self, target: &Target, request: Asked) -> Result<(Response, bool), Failure> {
        match request {
            Asked::Get(it) => Ok((Box::new(self.net.send_once(target, it).await?), false)),
            Asked::Together(it) => Ok((Box::new(self.net.send_once(target, it).await?), false)),
            Asked::Transact(mut it) => {
                let mut list = steps_of(&it);
                list.steps
                    .iter_mut()
                    .for_each(|step| step.returns_payload = true);
                it.command = list.clone().encode();
                let response = self.net.send_once(target, it).await?;
                let has_changed_lock = self.check_changes(&list, &response);
                Ok((Box::new(response), has_changed_lock))
            }
            other => panic!("the workload does not cause this request: {other:?}"),
        }
    }

    /// Checks K12, and returns whether a step changed the lock.
    fn check_changes(&self, list: &StepList, response: &RawTransactResponse) -> bool {
        let Ok(StepsOutcome::Done(outcomes)) = StepsOutcome::decode(&response.outcome) else {
            return false;
        };
        let mut steps = list.steps.iter().zip(outcomes.into_iter().flatten());
        let change =
            steps.find(|(step, it)| it.done && step.key == self.key && step.change != Change::Read);
        if let Some((step, outcome)) = &change
            && let Some(previous) = &outcome.previous
        {
            assert!(
                text(&previous.payload).ends_with(&self.label),
                "K12: {step:?} replaces {previous:?}"
            );
        }
        change.is_some()
    }
}

impl Host for LockHost {
    fn now(&self) -> Duration {
        self.net.now()
    }

    fn sleep_until(&self, time: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.net.sleep(time.saturating_sub(self.now())))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.net.spawn(task);
    }

    fn timestamp(&self, deadline: Duration) -> BoxFuture<'_, Option<Timestamp>> {
        Box::pin(async move {
            let timestamp = tokio::select! {
                biased;
                timestamp = self.net.timestamp() => Some(Timestamp(timestamp)),
                () = self.sleep_until(deadline) => None,
            };
            self.maybe_stall(STALL_ONE_IN).await;
            let mut state = self.state();
            state.timestamps += 1;
            state.has_first_token = state.timestamps == 1;
            timestamp
        })
    }

    fn locate<'a>(&'a self, point: &'a Point) -> BoxFuture<'a, Result<Route, LookupFailure>> {
        Box::pin(async move { self.net.locate(KeyView::Raw, &key_of(point)).await })
    }

    fn send<'a>(
        &'a self,
        target: &'a Target,
        request: RegionCall,
    ) -> BoxFuture<'a, Result<RegionAnswer, Failure>> {
        let RegionCall::RawGet(request) = request else {
            panic!("the workload does not cause this request: {request:?}");
        };
        let sent = self.send_unary(target, Box::new(request));
        Box::pin(async move {
            Ok(RegionAnswer::RawGet(
                *sent.await?.downcast().expect("the response to a get"),
            ))
        })
    }

    fn send_unary<'a>(
        &'a self,
        target: &'a Target,
        request: Box<dyn Any + Send>,
    ) -> BoxFuture<'a, Result<Response, Failure>> {
        Box::pin(self.exchange(target.clone(), Asked::from_any(&*request)))
    }

    fn read_feed<'a>(
        &'a self,
        _: &'a Target,
        request: ReadFeedRequest,
    ) -> BoxFuture<'a, Result<ReadFeedResponse, Failure>> {
        panic!("the workload does not watch: {request:?}")
    }
}

impl fmt::Debug for LockHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockHost").finish_non_exhaustive()
    }
}

fn steps_of(request: &RawTransactRequest) -> StepList {
    match Command::decode(&request.command).map(|it| it.operation) {
        Ok(Operation::Steps(list)) => list,
        other => panic!("the client sends only steps: {other:?}"),
    }
}
