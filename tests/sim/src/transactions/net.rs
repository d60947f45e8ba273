//! What tellers want of the simulated world: messages to stores, timestamps, time.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tinykv_client::retry::{Access, Call, Failure, LookupFailure, Step, Target};
use tinykv_client::routing::{Point, Routes};
use tinykv_client::wire::{self, Ask};
use tinykv_env::Prng;
use tinykv_keys::Asker;
use tinykv_proto::pdpb;
use tinykv_replica::StoreId;
use tinykv_store::context::platform::{RegionAnswer, RegionCall};
use tokio::sync::oneshot;

use super::super::client::{Asked, Mark, Packet};

/// How long a call may take in all.
const DEADLINE: Duration = Duration::from_secs(3);

/// How long placement may take before somebody else is asked.
const DRAW_TIME_MAX: Duration = Duration::from_millis(400);

/// A late copy of a request arrives within this time.
const LATE_MS_MAX: u64 = 4_000;

pub(crate) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Something that tellers want.
pub(crate) enum Syscall {
    /// A request goes to a store.
    Send(StoreId, Packet, oneshot::Sender<Result<Bytes, Failure>>),
    /// Placement says who holds a key.
    Locate(Asker, Bytes, oneshot::Sender<pdpb::GetRegionResponse>),
    /// Placement gives out a timestamp.
    Draw(oneshot::Sender<u64>),
    Sleep(Duration, oneshot::Sender<()>),
    Spawn(Task),
}

/// See the module.
pub(crate) struct Net {
    index: usize,
    state: Mutex<State>,
}

struct State {
    syscalls: Vec<Syscall>,
    /// Of transactional keys, and of raw ones.
    routes: [Routes; 2],
    random: Prng,
    now: Duration,
    /// Numbers the calls.
    last: u64,
    /// Counts the requests that will arrive a second time.
    late_copies: u64,
    is_closing: bool,
}

/// A call has failed for good, or nobody knows whether it has.
#[derive(Clone, Copy, Debug)]
pub(super) struct GaveUp;

/// Why a single attempt brought no response, as one of TiKV's clients sees it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Miss {
    /// The request has no effect. These clients conclude that from every region error but one.
    Refused,
    /// The request, or a late copy of it, may take effect.
    Unknown,
}

impl Net {
    pub(super) fn new(index: usize, random: Prng) -> Net {
        let state = State {
            syscalls: Vec::new(),
            routes: [Routes::new(), Routes::new()],
            random,
            now: Duration::ZERO,
            last: 0,
            late_copies: 0,
            is_closing: false,
        };
        let state = Mutex::new(state);
        Net { index, state }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_time(&self, now: Duration) {
        self.state().now = now;
    }

    pub(super) fn take(&self) -> Vec<Syscall> {
        std::mem::take(&mut self.state().syscalls)
    }

    pub(super) fn close(&self) {
        self.state().is_closing = true;
    }

    pub(super) fn is_closing(&self) -> bool {
        self.state().is_closing
    }

    pub(super) fn now(&self) -> Duration {
        self.state().now
    }

    /// A number below this one.
    pub(super) fn below(&self, end: u64) -> u64 {
        self.state().random.below(end)
    }

    pub(super) fn chance(&self, one_in: u64) -> bool {
        self.state().random.chance(one_in)
    }

    /// Makes a syscall and waits for the outcome. Without one it never ends.
    async fn ask<T>(&self, syscall: impl FnOnce(oneshot::Sender<T>) -> Syscall) -> T {
        let (done, outcome) = oneshot::channel();
        self.state().syscalls.push(syscall(done));
        match outcome.await {
            Ok(outcome) => outcome,
            Err(_) => std::future::pending().await,
        }
    }

    pub(super) async fn sleep(&self, time: Duration) {
        self.ask(|done| Syscall::Sleep(time, done)).await;
    }

    /// A new timestamp.
    pub(super) async fn timestamp(&self) -> u64 {
        loop {
            tokio::select! {
                biased;
                drawn = self.ask(Syscall::Draw) => return drawn,
                () = self.sleep(DRAW_TIME_MAX) => {}
            }
        }
    }

    /// Whether all keys are in the same region, as far as is known here.
    pub(super) fn are_together<'a>(&self, keys: impl Iterator<Item = &'a str>) -> bool {
        let mut regions = keys.map(|key| {
            let point = Point::At(Bytes::from(key.to_owned()));
            self.state().routes[0]
                .find(&point)
                .map(|route| route.region)
        });
        let first = regions.next().flatten();
        first.is_some() && regions.all(|region| region == first)
    }

    /// How often the range of a key's region has changed, as far as is known here.
    pub(super) fn range_version(&self, key: &str) -> Option<u64> {
        let point = Point::At(Bytes::from(key.to_owned()));
        self.state().routes[0]
            .find(&point)
            .map(|route| route.epoch.version)
    }

    /// Has a request answered by the leader of a key, however often it has to be sent.
    pub(super) async fn call<R>(
        self: &Arc<Net>,
        key: &str,
        request: R,
    ) -> Result<R::Response, GaveUp>
    where
        R: Ask + Clone + Into<Asked>,
    {
        self.call_by(Asker::Encoded, Bytes::from(key.to_owned()), request)
            .await
    }

    /// The same for either kind of key.
    pub(super) async fn call_by<R>(
        self: &Arc<Net>,
        asker: Asker,
        key: Bytes,
        request: R,
    ) -> Result<R::Response, GaveUp>
    where
        R: Ask + Clone + Into<Asked>,
    {
        let view = usize::from(asker == Asker::Raw);
        let point = Point::At(key.clone());
        let seed = self.state().random.next_u64();
        let mut call = Call::new(Access::Read, point, self.now(), DEADLINE, seed);
        loop {
            let (now, step) = {
                let state = self.state();
                (state.now, call.next(&state.routes[view], state.now))
            };
            match step {
                Step::GiveUp(_) => return Err(GaveUp),
                Step::Wait { until } => self.sleep(until.saturating_sub(now)).await,
                Step::Locate { .. } => {
                    let told = self
                        .ask(|done| Syscall::Locate(asker, key.clone(), done))
                        .await;
                    let leader = told.leader;
                    let region = match asker {
                        Asker::Raw => told.region,
                        _ => told.region.map(wire::decode_bounds),
                    };
                    let route = region.and_then(|it| wire::route(it, leader.as_ref()));
                    let located = route.ok_or(LookupFailure::NoLeader {
                        message: "ask again".to_owned(),
                    });
                    call.on_located(&mut self.state().routes[view], located, now);
                }
                Step::FindStore { store, .. } => {
                    let address = Ok(format!("store-{store}"));
                    call.on_store(&mut self.state().routes[view], store, address, now);
                }
                Step::Send(target) => match self
                    .send(
                        &target,
                        request.clone(),
                        self.chance(8).then(|| 1 + self.below(4)),
                    )
                    .await
                {
                    Ok(response) => {
                        call.on_success(&mut self.state().routes[view]);
                        return Ok(response);
                    }
                    Err(failure) => {
                        let state = &mut *self.state();
                        call.on_failure(&mut state.routes[view], &failure, state.now);
                    }
                },
            }
        }
    }

    /// One attempt, which the store has to answer within `limit_ms`. Nothing is sent without a known route.
    pub(super) async fn call_once<R: Ask + Into<Asked>>(
        self: &Arc<Net>,
        key: &str,
        request: R,
        limit_ms: Option<u64>,
    ) -> Result<R::Response, Miss> {
        let (now, point) = (self.now(), Point::At(key.to_owned().into()));
        let mut call = Call::new(Access::Read, point, now, DEADLINE, 0);
        let Step::Send(target) = call.next(&self.state().routes[0], now) else {
            return Err(Miss::Refused);
        };
        let copies = self.state().late_copies;
        let answer = self.send(&target, request, limit_ms).await;
        answer.map_err(|failure| match failure {
            Failure::Undetermined { .. } => Miss::Unknown,
            _ if !failure.is_answer() || self.state().late_copies > copies => Miss::Unknown,
            _ => Miss::Refused,
        })
    }

    /// The same as `call` for a call of a store.
    pub(super) async fn call_as(
        self: &Arc<Net>,
        key: &str,
        call: RegionCall,
    ) -> Option<RegionAnswer> {
        let answer = match call {
            RegionCall::CheckTxnStatus(it) => {
                self.call(key, it).await.map(RegionAnswer::CheckTxnStatus)
            }
            RegionCall::CheckSecondaryLocks(it) => self
                .call(key, it)
                .await
                .map(RegionAnswer::CheckSecondaryLocks),
            RegionCall::ResolveLock(it) => self.call(key, it).await.map(RegionAnswer::ResolveLock),
            RegionCall::BatchRollback(it) => {
                self.call(key, it).await.map(RegionAnswer::BatchRollback)
            }
            RegionCall::ScanLock(it) => self.call(key, it).await.map(RegionAnswer::ScanLock),
            RegionCall::PessimisticRollback(it) => {
                let answer = self.call(key, it).await;
                answer.map(RegionAnswer::PessimisticRollback)
            }
            other => panic!("stores do not make this call: {other:?}"),
        };
        answer.ok()
    }

    /// With `limit_ms` the call may end while its command is on its way.
    async fn send<R>(
        self: &Arc<Net>,
        target: &Target,
        request: R,
        limit_ms: Option<u64>,
    ) -> Result<R::Response, Failure>
    where
        R: Ask + Into<Asked>,
    {
        let mark = self.mark();
        let asked: Asked = request.into();
        let mut context = wire::context(target, 0);
        if let Some(limit_ms) = limit_ms {
            context.max_execution_duration_ms = limit_ms;
        }
        let packet = asked.packet(mark, context);
        let to = StoreId(target.peer.store.0);
        if self.chance(10) {
            self.send_late(to, packet.clone());
        }
        let answer = tokio::select! {
            biased;
            answer = self.ask(|done| Syscall::Send(to, packet, done)) => answer?,
            () = self.sleep(target.timeout) => {
                return Err(Failure::TimedOut { after: target.timeout });
            }
        };
        let response = R::Response::decode(answer).expect("what was encoded can be decoded");
        wire::verdict::<R>(response)
    }

    fn mark(&self) -> Mark {
        let mut state = self.state();
        state.last += 1;
        Mark {
            client: self.index,
            call: state.last,
            attempt: state.last,
        }
    }

    /// The same request arrives again, much later; nobody waits for the answer.
    fn send_late(self: &Arc<Net>, to: StoreId, mut packet: Packet) {
        let net = Arc::clone(self);
        packet.mark = self.mark();
        self.state().late_copies += 1;
        self.spawn(async move {
            let delay = Duration::from_millis(net.below(LATE_MS_MAX));
            net.sleep(delay).await;
            let (done, _) = oneshot::channel();
            net.state().syscalls.push(Syscall::Send(to, packet, done));
        });
    }

    /// Has a task run beside its caller.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.state().syscalls.push(Syscall::Spawn(Box::pin(task)));
    }
}
