//! The tellers' interface to the simulator: requests to stores, timestamps and timers.

use std::any::Any;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tinykv_client::Error;
use tinykv_client::retry::{Access, Call, Failure, LookupFailure, Step, Target};
use tinykv_client::routing::{self, Point, Route, Routes};
use tinykv_client::wire::{self, Ask};
use tinykv_env::Prng;
use tinykv_keys::KeyView;
use tinykv_proto::archive::{ArchiveRequest, ArchiveResponse};
use tinykv_proto::placement::{ArchiveRecordRequest, ArchiveRecordResponse};
use tinykv_proto::{kvrpcpb, metapb, pdpb};
use tinykv_replica::StoreId;
use tinykv_store::context::platform::{RegionAnswer, RegionCall};
use tokio::sync::oneshot;

use super::super::client::{Asked, AttemptId, Packet, ReplicaChoice};
use crate::envelope::CLUSTER;
use crate::units::AcceptedSocket;

/// Total time limit of a call.
const DEADLINE: Duration = Duration::from_secs(3);

/// Timeout of a timestamp request, after which it is retried, possibly on another member.
const TIMESTAMP_TIMEOUT: Duration = Duration::from_millis(400);

/// Maximum delay of a duplicated request, in milliseconds.
const LATE_MS_MAX: u64 = 4_000;

/// One in this many calls of [`Net::maybe_delay`] waits, for up to `DELAY_US_MAX`.
const DELAY_ONE_IN: u64 = 4;
const DELAY_US_MAX: u64 = 20_000;

pub(crate) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A teller's request to the simulator.
pub(crate) enum Syscall {
    /// Sends a request to a store.
    Send(StoreId, Packet, oneshot::Sender<Result<Bytes, Failure>>),
    /// Looks up the region that holds a key.
    Locate(KeyView, Bytes, oneshot::Sender<pdpb::GetRegionResponse>),
    /// Lists the regions in key order, up to the first gap or overlap.
    Regions(oneshot::Sender<Vec<pdpb::GetRegionResponse>>),
    /// Requests a timestamp from placement.
    Timestamp(oneshot::Sender<u64>),
    /// Sends a call with this number to placement.
    ArchiveRecord(
        u64,
        Box<ArchiveRecordRequest>,
        oneshot::Sender<Result<Bytes, Failure>>,
    ),
    /// Connects to the Redis port of a random store.
    Connect(AcceptedSocket, oneshot::Sender<()>),
    Sleep(Duration, oneshot::Sender<()>),
    Spawn(Task),
}

/// The routes, clock and syscall queue that all tellers share.
pub(crate) struct Net {
    index: usize,
    state: Mutex<State>,
}

struct State {
    syscalls: Vec<Syscall>,
    /// The route caches for transactional keys and for raw keys, in that order.
    routes: [Routes; 2],
    replicas: ReplicaChoice,
    random: Prng,
    now: Duration,
    /// The number of the last call.
    last: u64,
    /// Number of requests that were scheduled to arrive a second time.
    late_copies: u64,
    is_closing: bool,
    /// For each operation that the report lacks, whether it succeeded.
    outcomes: Vec<bool>,
}

/// The error of a call that failed permanently or whose outcome is unknown.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallFailed;

/// The reason that a single attempt failed, as TiKV's clients classify it.
#[derive(Clone, Copy, Debug)]
pub(super) enum AttemptError {
    /// The request had no effect. TiKV's clients infer this from all region errors except one.
    Refused,
    /// The request, or a late copy of it, may take effect.
    Unknown,
}

impl Net {
    pub(super) fn new(index: usize, random: Prng) -> Net {
        let state = State {
            syscalls: Vec::new(),
            routes: [Routes::new(), Routes::new()],
            replicas: ReplicaChoice::default(),
            random,
            now: Duration::ZERO,
            last: 0,
            late_copies: 0,
            is_closing: false,
            outcomes: Vec::new(),
        };
        let state = Mutex::new(state);
        Net { index, state }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_replicas(&self, replicas: ReplicaChoice) {
        self.state().replicas = replicas;
    }

    pub(super) fn set_time(&self, now: Duration) {
        self.state().now = now;
    }

    pub(super) fn take(&self) -> Vec<Syscall> {
        std::mem::take(&mut self.state().syscalls)
    }

    /// Counts an operation of a client that keeps no history.
    pub(crate) fn count(&self, succeeded: bool) {
        self.state().outcomes.push(succeeded);
    }

    pub(super) fn take_outcomes(&self) -> Vec<bool> {
        std::mem::take(&mut self.state().outcomes)
    }

    pub(super) fn close(&self) {
        self.state().is_closing = true;
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.state().is_closing
    }

    pub(crate) fn now(&self) -> Duration {
        self.state().now
    }

    /// Returns a random number below `end`.
    pub(crate) fn random_below(&self, end: u64) -> u64 {
        self.state().random.below(end)
    }

    pub(crate) fn chance(&self, one_in: u64) -> bool {
        self.state().random.chance(one_in)
    }

    /// Makes a syscall and waits for its result. Stays pending if no result is delivered.
    pub(super) async fn invoke<T>(&self, syscall: impl FnOnce(oneshot::Sender<T>) -> Syscall) -> T {
        let (done, outcome) = oneshot::channel();
        self.state().syscalls.push(syscall(done));
        match outcome.await {
            Ok(outcome) => outcome,
            Err(_) => std::future::pending().await,
        }
    }

    pub(crate) async fn sleep(&self, time: Duration) {
        self.invoke(|done| Syscall::Sleep(time, done)).await;
    }

    /// Sometimes waits for a few round trips, so that writes fall between the parts of a read.
    pub(crate) async fn maybe_delay(&self) {
        if self.chance(DELAY_ONE_IN) {
            let delay = Duration::from_micros(self.random_below(DELAY_US_MAX));
            self.sleep(delay).await;
        }
    }

    pub(crate) async fn connect(&self, socket: AcceptedSocket) {
        self.invoke(|done| Syscall::Connect(socket, done)).await;
    }

    /// Requests a new timestamp from placement, retrying until it gets one.
    pub(crate) async fn timestamp(&self) -> u64 {
        loop {
            tokio::select! {
                biased;
                drawn = self.invoke(Syscall::Timestamp) => return drawn,
                () = self.sleep(TIMESTAMP_TIMEOUT) => {}
            }
        }
    }

    /// Reads or replaces the record of the archive, retrying until placement answers.
    pub(crate) async fn call_placement(
        &self,
        request: ArchiveRecordRequest,
    ) -> ArchiveRecordResponse {
        let mut limit = TIMESTAMP_TIMEOUT / 8;
        loop {
            let (call, request) = (self.next_attempt_id().call, Box::new(request.clone()));
            tokio::select! {
                biased;
                Ok(bytes) = self.invoke(|done| Syscall::ArchiveRecord(call, request, done)) => {
                    return Message::decode(bytes).expect("what was encoded can be decoded");
                }
                () = self.sleep(limit) => limit = TIMESTAMP_TIMEOUT.min(2 * limit),
            }
        }
    }

    /// Sends a step of an archive to a store, and sometimes a late copy.
    pub(crate) async fn call_store(
        self: &Arc<Net>,
        to: StoreId,
        request: ArchiveRequest,
        limit: Duration,
    ) -> Result<ArchiveResponse, Failure> {
        let peer = metapb::Peer {
            store_id: to.0,
            ..metapb::Peer::default()
        };
        let context = kvrpcpb::Context {
            cluster_id: CLUSTER,
            peer: Some(peer),
            ..kvrpcpb::Context::default()
        };
        let packet = Asked::from(request).packet(self.next_attempt_id(), context);
        if !self.is_closing() && self.chance(10) {
            self.send_late(to, packet.clone());
        }
        self.exchange::<ArchiveRequest>(to, limit, packet).await
    }

    /// Returns whether the cached routes place all keys in the same region.
    pub(super) fn are_in_one_region<'a>(&self, keys: impl Iterator<Item = &'a str>) -> bool {
        let mut regions = keys.map(|key| {
            let point = Point::At(Bytes::from(key.to_owned()));
            self.state().routes[0]
                .find(&point)
                .map(|route| route.region)
        });
        let first = regions.next().flatten();
        first.is_some() && regions.all(|region| region == first)
    }

    /// Returns the cached epoch version of a key's region, which increases whenever its range
    /// changes.
    pub(super) fn range_version(&self, key: &str) -> Option<u64> {
        let point = Point::At(Bytes::from(key.to_owned()));
        self.state().routes[0]
            .find(&point)
            .map(|route| route.epoch.version)
    }

    /// Sends a request to the leader of a transactional key's region, retrying until the deadline.
    pub(super) async fn call<R>(
        self: &Arc<Net>,
        key: &str,
        request: R,
    ) -> Result<R::Response, CallFailed>
    where
        R: Ask + Clone + Into<Asked>,
    {
        self.call_with_view(KeyView::Encoded, Bytes::from(key.to_owned()), request)
            .await
    }

    /// Sends a request like `call`, for either a raw or a transactional key.
    pub(super) async fn call_with_view<R>(
        self: &Arc<Net>,
        key_view: KeyView,
        key: Bytes,
        request: R,
    ) -> Result<R::Response, CallFailed>
    where
        R: Ask + Clone + Into<Asked>,
    {
        let attempt = move |target| {
            let (request, limit_ms) = (
                request.clone(),
                self.chance(8).then(|| 1 + self.random_below(4)),
            );
            async move { self.send(&target, request, limit_ms).await }
        };
        let retried = self.retry(Access::Read, key_view, key, DEADLINE, attempt);
        retried.await.map_err(|_| CallFailed)
    }

    /// Makes attempts at the leader of a key's region, by the client's rules for retries.
    pub(crate) async fn retry<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        access: Access,
        key_view: KeyView,
        key: Bytes,
        limit: Duration,
        attempt: impl Fn(Target) -> F,
    ) -> Result<T, Error> {
        let view = usize::from(key_view == KeyView::Raw);
        let point = Point::At(key.clone());
        let seed = self.state().random.next_u64();
        let mut call = Call::new(access, point.clone(), self.now(), limit, seed);
        // This includes idempotent writes, which a follower must refuse despite their context.
        if access == Access::Read {
            let State {
                replicas, routes, ..
            } = &mut *self.state();
            replicas.direct(&mut call, &routes[view], &point);
        }
        self.drive(call, key_view, key, attempt).await
    }

    /// Sends a read of a raw key to this store's replica, and otherwise to the leader.
    pub(super) async fn read_at<R>(
        &self,
        store: StoreId,
        key: Bytes,
        request: R,
        limit: Duration,
    ) -> Option<R::Response>
    where
        R: Ask + Clone + Into<Asked>,
    {
        let (point, seed) = (Point::At(key.clone()), self.random_below(u64::MAX));
        let mut call = Call::new(Access::Read, point, self.now(), limit, seed);
        call.prefer_replica(routing::StoreId(store.0), Duration::ZERO);
        let attempt = |target| {
            let request = request.clone();
            async move { self.send_once(&target, request).await }
        };
        self.drive(call, KeyView::Raw, key, attempt).await.ok()
    }

    /// Returns the lengths of the runs of sorted raw keys in one region. Like a stale cache, it sometimes
    /// overlooks a bound.
    pub(super) async fn count_by_region(&self, mut keys: &[Bytes]) -> Vec<usize> {
        let mut counts = Vec::new();
        while let Some(first) = keys.first() {
            let count = match self.locate(KeyView::Raw, first).await {
                Ok(route) if !self.chance(20) => {
                    keys.partition_point(|key| route.contains(&Point::At(key.clone())))
                }
                _ => keys.len(),
            };
            counts.push(count);
            keys = &keys[count..];
        }
        counts
    }

    async fn drive<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        mut call: Call,
        key_view: KeyView,
        key: Bytes,
        attempt: impl Fn(Target) -> F,
    ) -> Result<T, Error> {
        let view = usize::from(key_view == KeyView::Raw);
        loop {
            let (now, step) = {
                let state = self.state();
                (state.now, call.next(&state.routes[view], state.now))
            };
            match step {
                Step::GiveUp(error) => return Err(error),
                Step::Wait { until } => self.sleep(until.saturating_sub(now)).await,
                Step::Locate { .. } => {
                    let located = self.locate(key_view, &key).await;
                    call.on_located(&mut self.state().routes[view], located, now);
                }
                Step::FindStore { store, .. } => {
                    let address = Ok(format!("store-{store}"));
                    call.on_store(&mut self.state().routes[view], store, address, now);
                }
                Step::Send(target) => match attempt(target).await {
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

    /// Makes a single attempt, which the store must answer within `limit_ms`. Sends nothing if no
    /// route is cached.
    pub(super) async fn call_once<R: Ask + Into<Asked>>(
        self: &Arc<Net>,
        key: &str,
        request: R,
        limit_ms: Option<u64>,
    ) -> Result<R::Response, AttemptError> {
        let (now, point) = (self.now(), Point::At(key.to_owned().into()));
        let mut call = Call::new(Access::Read, point, now, DEADLINE, 0);
        let Step::Send(target) = call.next(&self.state().routes[0], now) else {
            return Err(AttemptError::Refused);
        };
        let copies = self.state().late_copies;
        let answer = self.send(&target, request, limit_ms).await;
        answer.map_err(|failure| match failure {
            Failure::Undetermined { .. } => AttemptError::Unknown,
            _ if !failure.is_answer() || self.state().late_copies > copies => AttemptError::Unknown,
            _ => AttemptError::Refused,
        })
    }

    /// Sends a request like `call`, on behalf of a store.
    pub(super) async fn call_as_store(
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
            RegionCall::Scan(it) => self.call(key, it).await.map(RegionAnswer::Scan),
            RegionCall::ScanLock(it) => self.call(key, it).await.map(RegionAnswer::ScanLock),
            RegionCall::PessimisticRollback(it) => {
                let answer = self.call(key, it).await;
                answer.map(RegionAnswer::PessimisticRollback)
            }
            other => panic!("stores do not make this call: {other:?}"),
        };
        answer.ok()
    }

    /// Sends one attempt. With `limit_ms`, the call may time out while its command is in flight.
    async fn send<R>(
        self: &Arc<Net>,
        target: &Target,
        request: R,
        limit_ms: Option<u64>,
    ) -> Result<R::Response, Failure>
    where
        R: Ask + Into<Asked>,
    {
        self.send_or_duplicate(target, request, limit_ms, &mut false)
            .await
    }

    /// Like `send`, and sets `is_duplicated` if a late copy of the request follows.
    pub(super) async fn send_or_duplicate<R>(
        self: &Arc<Net>,
        target: &Target,
        request: R,
        limit_ms: Option<u64>,
        is_duplicated: &mut bool,
    ) -> Result<R::Response, Failure>
    where
        R: Ask + Into<Asked>,
    {
        let mark = self.next_attempt_id();
        let asked: Asked = request.into();
        let mut context = wire::context(target, CLUSTER);
        if let Some(limit_ms) = limit_ms {
            context.max_execution_duration_ms = limit_ms;
        }
        let packet = asked.packet(mark, context);
        let to = StoreId(target.peer.store.0);
        if self.chance(10) {
            *is_duplicated = true;
            self.send_late(to, packet.clone());
        }
        wire::verdict::<R>(
            self.exchange::<R>(StoreId(target.peer.store.0), target.timeout, packet)
                .await?,
        )
    }

    /// Sends one attempt, which arrives at most once.
    pub(crate) async fn send_once<R>(
        &self,
        target: &Target,
        request: R,
    ) -> Result<R::Response, Failure>
    where
        R: Ask + Into<Asked>,
    {
        wire::verdict::<R>(self.round_trip(target, request).await?)
    }

    /// Like `send_once`, for a request of any type.
    pub(crate) async fn send_any(
        &self,
        target: &Target,
        request: Asked,
    ) -> Result<Box<dyn Any + Send>, Failure> {
        let packet = request.packet(self.next_attempt_id(), wire::context(target, CLUSTER));
        let (to, method) = (StoreId(target.peer.store.0), packet.method);
        method.verdict(&self.exchange_bytes(to, target.timeout, packet).await?)
    }

    /// Like `send_once`, but leaves a region error or a refusal in the response.
    pub(crate) async fn round_trip<R: Ask + Into<Asked>>(
        &self,
        target: &Target,
        request: R,
    ) -> Result<R::Response, Failure> {
        let packet = request
            .into()
            .packet(self.next_attempt_id(), wire::context(target, CLUSTER));
        self.exchange::<R>(StoreId(target.peer.store.0), target.timeout, packet)
            .await
    }

    pub(super) async fn exchange<R: Ask>(
        &self,
        to: StoreId,
        limit: Duration,
        packet: Packet,
    ) -> Result<R::Response, Failure> {
        let answer = self.exchange_bytes(to, limit, packet).await?;
        Ok(R::Response::decode(answer).expect("what was encoded can be decoded"))
    }

    pub(super) async fn exchange_bytes(
        &self,
        to: StoreId,
        limit: Duration,
        packet: Packet,
    ) -> Result<Bytes, Failure> {
        tokio::select! {
            biased;
            answer = self.invoke(|done| Syscall::Send(to, packet, done)) => answer,
            () = self.sleep(limit) => Err(Failure::TimedOut { after: limit }),
        }
    }

    /// Asks placement for the route of a key.
    pub(crate) async fn locate(
        &self,
        key_view: KeyView,
        key: &Bytes,
    ) -> Result<Route, LookupFailure> {
        let found = self
            .invoke(|done| Syscall::Locate(key_view, key.clone(), done))
            .await;
        let region = match key_view {
            KeyView::Raw => found.region,
            _ => found.region.map(wire::decode_bounds),
        };
        let route = region.and_then(|it| wire::route(it, found.leader.as_ref()));
        route.ok_or(LookupFailure::NoLeader {
            message: "ask again".to_owned(),
        })
    }

    pub(super) fn next_attempt_id(&self) -> AttemptId {
        let mut state = self.state();
        state.last += 1;
        AttemptId {
            client: self.index,
            call: state.last,
            attempt: state.last,
        }
    }

    /// Resends a request after a long delay, and ignores the response.
    fn send_late(self: &Arc<Net>, to: StoreId, mut packet: Packet) {
        let net = Arc::clone(self);
        packet.mark = self.next_attempt_id();
        self.state().late_copies += 1;
        self.spawn(async move {
            let delay = Duration::from_millis(net.random_below(LATE_MS_MAX));
            net.sleep(delay).await;
            let (done, _) = oneshot::channel();
            net.state().syscalls.push(Syscall::Send(to, packet, done));
        });
    }

    /// Spawns a task that runs concurrently with its caller.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.state().syscalls.push(Syscall::Spawn(Box::pin(task)));
    }
}
