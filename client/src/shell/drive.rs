//! The driver, which executes and traces the steps of a call.
//!
//! Each call has a `DEBUG` span named `tinykv_call`. Its fields are `request` (the ID), `call`
//! (such as `raw_put`), `attempts`, the last attempt's `region` and `store`, and `outcome`. The
//! outcome is `ok`, `definitely_not` or `undetermined`, and is absent if the caller cancelled the
//! call. Each failed attempt is an event in the span. Keys and values are never recorded.

mod lookups;
mod nearest;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tinykv_keys::KeyView;
use tinykv_proto::pdpb::{GetRegionRequest, RequestHeader};
use tinykv_proto::{KEY_VIEW_ENCODED, KEY_VIEW_RAW, kvrpcpb};
use tinykv_tls::Credentials;
use tokio::time::sleep_until;
use tracing::field::{Empty, display};
use tracing::{Instrument, debug, debug_span};

use super::clock::{Clock, LIMIT_MAX, random_seed};
use super::connections::Connections;
use super::exchange::exchange;
use super::feed::FeedPools;
use super::lookup;
use super::messages::Messages;
use super::rpc::Rpc;
use super::silence::CHECK_INTERVAL;
use super::timestamps::Timestamps;
use crate::address::Address;
use crate::error::{Error, Reason};
use crate::lock::DroppedLocks;
use crate::placement::{self, CallError, Link, PlacementRequest};
use crate::retry::{Access, Backoff, Call, Failure, LookupFailure, Random, Step, Target};
use crate::route_fallback::{InProcess, RouteFallback};
use crate::routing::nearest::{Distances, ReadFrom};
use crate::routing::{Point, RegionId, Route, Routes, StoreId};
use crate::simulation::Host;
use crate::wire;
use lookups::Addresses;

/// Time to wait for placement before using the fallback. Longer than a placement failover.
pub(super) const FALLBACK_DELAY: Duration = Duration::from_secs(2);

/// The wait between the attempts of a request to placement.
pub(super) const PLACEMENT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The state shared by all calls of a client.
#[derive(Debug)]
pub(crate) struct Driver {
    pub(crate) clock: Clock,
    pub(super) connections: Arc<Connections>,
    pub(super) feed_pools: FeedPools,
    pub(crate) placement: Arc<Link>,
    pub(crate) timestamps: Timestamps,
    pub(crate) dropped_locks: DroppedLocks,
    /// The view of region bounds that matches this client's keys.
    key_view: KeyView,
    /// Used when placement does not answer.
    fallback: Option<Arc<dyn RouteFallback>>,
    /// The store of this process, if there is one.
    pub(super) own: Option<InProcess>,
    routes: Mutex<Routes>,
    distances: Mutex<Distances>,
    addresses: Arc<Addresses>,
    /// The times of recent look-ups for [`Driver::has_other_leader`].
    leader_checks: Mutex<BTreeMap<RegionId, Duration>>,
    /// Generates the seeds of calls.
    seeds: Mutex<Random>,
    /// Replaces the clock, the connections and placement in the simulator.
    pub(crate) host: Option<Arc<dyn Host>>,
}

/// An attempt of a call, for its span.
#[derive(Clone, Copy, Debug, Default)]
struct LastAttempt {
    /// The attempt's number, starting at 1; 0 if there was no attempt.
    number: u64,
    region: RegionId,
    store: StoreId,
}

impl Driver {
    /// Creates a driver with an empty route cache, from placement's addresses and an optional
    /// fallback.
    pub(crate) fn new(
        placements: &[String],
        key_view: KeyView,
        fallback: Option<Arc<dyn RouteFallback>>,
        credentials: Credentials,
    ) -> Driver {
        let clock = Clock::new();
        let connections = Arc::new(Connections::new(clock, credentials));
        let placement =
            Link::with_connections(clock, connections.clone(), placements, FALLBACK_DELAY);
        if let Some(cluster_id) = fallback.as_ref().and_then(|it| it.cluster_id()) {
            placement.set_sender(RequestHeader {
                cluster_id,
                ..RequestHeader::default()
            });
        }
        Driver {
            clock,
            placement: Arc::new(placement.with_key_view(match key_view {
                KeyView::Encoded => KEY_VIEW_ENCODED,
                KeyView::Raw | KeyView::Stored => KEY_VIEW_RAW,
            })),
            key_view,
            timestamps: Timestamps::default(),
            dropped_locks: DroppedLocks::default(),
            connections,
            feed_pools: FeedPools::default(),
            own: fallback.as_deref().and_then(InProcess::of),
            fallback,
            routes: Mutex::new(Routes::new()),
            distances: Mutex::default(),
            addresses: Arc::default(),
            leader_checks: Mutex::default(),
            seeds: Mutex::new(Random::new(random_seed())),
            host: None,
        }
    }

    /// Creates a driver that runs in the simulator.
    pub(crate) fn simulated(host: Arc<dyn Host>, key_view: KeyView, seed: u64) -> Driver {
        Driver {
            seeds: Mutex::new(Random::new(seed)),
            host: Some(host),
            ..Driver::new(&[], key_view, None, Credentials::default())
        }
    }

    /// Returns the time on the driver's monotonic clock.
    pub(crate) fn now(&self) -> Duration {
        match &self.host {
            None => self.clock.now(),
            Some(host) => host.now(),
        }
    }

    /// Returns the deadline of a call that starts now.
    pub(crate) fn deadline_after(&self, limit: Duration) -> Duration {
        self.now() + limit.min(LIMIT_MAX)
    }

    /// Returns the time on the clock of leases. See [`Clock::uptime`].
    pub(crate) fn uptime(&self) -> Duration {
        self.host
            .as_ref()
            .map_or_else(|| self.clock.uptime(), |host| host.now())
    }

    /// Waits until [`Driver::now`] has reached `time`.
    pub(crate) async fn sleep_until(&self, time: Duration) {
        match &self.host {
            None => sleep_until(self.clock.instant(time)).await,
            Some(host) => host.sleep_until(time).await,
        }
    }

    /// Makes one call to one region, retrying until the deadline. `request` builds the request for
    /// each attempt's target. Returns the response and the route on which it was served.
    pub(crate) async fn call<R: Rpc>(
        &self,
        point: Point,
        deadline: Duration,
        mut request: impl FnMut(&Target) -> R + Send,
    ) -> Result<(R::Response, Arc<Route>), Error> {
        let request = |target: &Target| Ok(request(target));
        self.call_as(R::ACCESS, point, deadline, request).await
    }

    /// Like `call`, but a read goes to the replica that `from` selects.
    pub(crate) async fn call_from<R: Rpc>(
        &self,
        from: ReadFrom,
        point: Point,
        deadline: Duration,
        mut request: impl FnMut(&Target) -> R + Send,
    ) -> Result<(R::Response, Arc<Route>), Error> {
        let mut request = |target: &Target| Ok(request(target));
        let (response, route) =
            R::drive(self, R::ACCESS, from, point, deadline, &mut request).await?;
        Ok((*response, route))
    }

    /// Like `call`, but overrides the request type's default `Access`. An error from `request` ends
    /// the call before that attempt is sent.
    pub(crate) async fn call_as<R: Rpc>(
        &self,
        access: Access,
        point: Point,
        deadline: Duration,
        mut request: impl FnMut(&Target) -> Result<R, Error> + Send,
    ) -> Result<(R::Response, Arc<Route>), Error> {
        let (response, route) = R::drive(
            self,
            access,
            ReadFrom::Leader,
            point,
            deadline,
            &mut request,
        )
        .await?;
        Ok((*response, route))
    }

    /// Makes the call `name` inside its span, and returns the route on which it was served.
    pub(super) async fn call_traced(
        &self,
        name: &'static str,
        access: Access,
        point: Point,
        deadline: Duration,
        messages: &mut dyn Messages,
    ) -> Result<Arc<Route>, Error> {
        let id = self.random();
        let span = debug_span!( "tinykv_call", request = %format_args!("{id:016x}"),
            call = name,
            attempts = Empty,
            region = Empty,
            store = Empty,
            outcome = Empty
        );
        let mut last = LastAttempt::default();
        let mut call = match (access, messages.read_from().staleness_max()) {
            (Access::Read, Some(bound)) => {
                Box::pin(self.new_nearest_read(point, bound, deadline)).await?
            }
            _ => self.new_call(access, point, deadline),
        };
        if let Some(store) = messages.replica() {
            call.prefer_replica(store, Duration::ZERO);
        }
        let called = pin!(self.run_attempts(&mut call, id, messages, &mut last))
            .instrument(span.clone())
            .await;
        let outcome = match &called {
            Ok(_) => "ok",
            Err(Error::DefinitelyNot { .. }) => "definitely_not",
            Err(Error::Undetermined { .. }) => "undetermined",
        };
        if last.number > 0 {
            span.record("attempts", last.number)
                .record("region", display(last.region))
                .record("store", display(last.store));
        }
        span.record("outcome", outcome);
        called
    }

    /// Makes attempts until one succeeds or the call fails.
    async fn run_attempts(
        &self,
        call: &mut Call,
        id: u64,
        messages: &mut dyn Messages,
        last: &mut LastAttempt,
    ) -> Result<Arc<Route>, Error> {
        call.set_request_id(id);
        let mut now = call.started_at();
        loop {
            let mut target = match self.cached_target(call, now) {
                Some(target) => target,
                None => Box::pin(self.next_attempt(call)).await?,
            };
            let wait = messages.wait_max(&target);
            let waiting_since = (!wait.is_zero()).then(|| self.now());
            target.timeout += wait;
            messages.prepare(&target, self.context(call, id, &target, messages))?;
            *last = LastAttempt {
                number: last.number + 1,
                region: target.route.region,
                store: target.peer.store,
            };
            let answer = match &self.host {
                None => exchange(self, call, &target, messages).await,
                Some(host) => messages.simulate(host.as_ref(), &target).await,
            };
            match answer {
                Ok(()) => {
                    if target.route.leader != Some(target.peer.id) {
                        call.on_success(&mut self.routes.lock());
                    }
                    return Ok(target.route);
                }
                Err(failure) => {
                    debug!(region = %last.region, store = %last.store, %failure, "an attempt failed");
                    if let Some(since) = waiting_since {
                        call.extend_deadline(wait.min(self.now().saturating_sub(since)));
                    }
                    if target.staleness_max.is_some() && !failure.is_answer() {
                        self.distances
                            .lock()
                            .on_silence(target.peer.store, self.now());
                    }
                    if let Failure::EpochNotMatch { current } = &failure {
                        current.iter().for_each(|it| self.learn_addresses(it));
                    }
                    now = self.now();
                    call.on_failure(&mut self.routes.lock(), &failure, now);
                }
            }
        }
    }

    /// Starts the next attempt if it needs no look-up and no wait.
    fn cached_target(&self, call: &mut Call, now: Duration) -> Option<Target> {
        match call.next(&self.routes.lock(), now) {
            Step::Send(target) => Some(target),
            _ => None,
        }
    }

    fn context(
        &self,
        call: &Call,
        id: u64,
        target: &Target,
        messages: &dyn Messages,
    ) -> kvrpcpb::Context {
        let mut context = wire::context(target, self.placement.cluster_id());
        context.task_id = id;
        if self.host.is_none() && messages.overtime().is_some() {
            context.max_execution_duration_ms = call.time_for_attempt().as_millis() as u64;
        }
        context
    }

    /// Looks up the first region, and meanwhile the cluster's host names.
    pub(crate) async fn connect(&self, deadline: Duration) -> Result<(), Error> {
        let names = async {
            let until = self.clock.instant(deadline);
            let _lookups_continue =
                tokio::time::timeout_at(until, self.placement.look_up_names()).await;
            Ok(())
        };
        tokio::try_join!(self.locate(Point::At(bytes::Bytes::new()), deadline), names).map(drop)
    }

    /// Returns the route of the region that contains a point, from the cache or from placement.
    pub(crate) async fn locate(
        &self,
        point: Point,
        deadline: Duration,
    ) -> Result<Arc<Route>, Error> {
        let mut call = self.new_call(Access::Read, point, deadline);
        Ok(self.next_attempt(&mut call).await?.route)
    }

    /// Returns whether the route of a point is cached.
    pub(super) fn has_route(&self, point: &Point) -> bool {
        self.routes.lock().find(point).is_some()
    }

    /// Looks up a store's address at placement, bypassing the cache.
    pub(crate) async fn store_address(&self, store: StoreId, deadline: Duration) -> Option<String> {
        let found = lookup::store_address(&self.placement, store, deadline).await;
        found.ok()
    }

    /// Asks placement's members for the current leader's address.
    pub(crate) async fn placement_leader(&self, deadline: Duration) -> Result<Address, Error> {
        let found = self.placement.find_leader(deadline, None).await;
        found.map_err(|error| Error::unsent(LookupFailure::from(error).into()))
    }

    /// Returns the cluster's ID, and asks placement if it is not known yet.
    pub(crate) async fn cluster_id(&self, deadline: Duration) -> Result<u64, Error> {
        if self.placement.cluster_id() == 0 && self.host.is_none() {
            self.call_placement(GetRegionRequest::default(), deadline)
                .await?;
        }
        Ok(self.placement.cluster_id())
    }

    /// Sends a request to placement, retrying through elections until the deadline.
    pub(crate) async fn call_placement<R: PlacementRequest>(
        &self,
        request: R,
        deadline: Duration,
    ) -> Result<R::Response, Error> {
        let attempt = || {
            let attempt_deadline = deadline.min(self.now() + FALLBACK_DELAY);
            self.placement
                .call_with_deadline(request.clone(), attempt_deadline)
        };
        let answered =
            placement::repeat_with_lasting_error(PLACEMENT_RETRY_INTERVAL, attempt, |error| {
                self.may_retry_placement(error) && self.now() + PLACEMENT_RETRY_INTERVAL < deadline
            });
        answered.await.map_err(Error::from_placement)
    }

    /// Returns whether a request to placement may succeed after this error.
    pub(super) fn may_retry_placement(&self, error: &CallError) -> bool {
        error.is_temporary() && self.permanent_failure().is_none()
    }

    /// Returns whether the target's keys have a leader on another store by now, and caches its route.
    pub(super) fn has_other_leader<'a>(
        &'a self,
        target: &'a Target,
        deadline: Duration,
    ) -> BoxFuture<'a, bool> {
        let point = Point::At(target.route.start.clone());
        let is_elsewhere = |route: &Route| {
            let leader = route.leader.filter(|it| Some(*it) != target.route.leader);
            leader
                .and_then(|it| route.peer(it))
                .is_some_and(|it| it.store != target.peer.store)
        };
        Box::pin(async move {
            let is_cached = || {
                self.routes
                    .lock()
                    .find(&point)
                    .is_some_and(|it| is_elsewhere(it))
            };
            if !is_cached() && self.may_check_leader(target.route.region) {
                let local = self.fallback.as_ref().and_then(|it| it.route(&point));
                let found = match local {
                    // A local replica learns of an election first, unless it is the one that is cut off.
                    Some(route) if is_elsewhere(&route) => Ok(route),
                    _ => self
                        .look_up(
                            &point,
                            FALLBACK_DELAY.min(deadline.saturating_sub(self.now())),
                        )
                        .await
                        .map(|it| it.route),
                };
                if let Some(route) = found.ok().filter(is_elsewhere) {
                    self.routes.lock().insert(route);
                }
            }
            is_cached()
        })
    }

    /// Lets one of the calls that wait for a region look it up in each interval.
    fn may_check_leader(&self, region: RegionId) -> bool {
        let (mut checks, now) = (self.leader_checks.lock(), self.now());
        checks.retain(|_, at| now < *at + CHECK_INTERVAL);
        !checks.contains_key(&region) && checks.insert(region, now).is_none()
    }

    /// Evicts a region's route, so that the next call looks it up.
    pub(crate) fn evict_route(&self, region: RegionId) {
        self.routes.lock().forget_region(region);
    }

    fn new_call(&self, access: Access, point: Point, deadline: Duration) -> Call {
        let now = self.now();
        let seed = self.random();
        Call::new(access, point, now, deadline.saturating_sub(now), seed)
    }

    /// Returns a random number that is no secret.
    pub(crate) fn random(&self) -> u64 {
        self.seeds.lock().next_u64()
    }

    /// Returns an independently seeded backoff, for retry loops outside a call.
    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(Random::new(self.random()))
    }

    /// Executes the steps of a call up to its next attempt.
    async fn next_attempt(&self, call: &mut Call) -> Result<Target, Error> {
        loop {
            let step = call.next(&self.routes.lock(), self.now());
            match step {
                Step::Send(target) => return Ok(target),
                Step::GiveUp(error) => return Err(error),
                Step::Wait { until } => self.sleep_until(until).await,
                Step::Locate { point, timeout } => {
                    let timeout = if self.has_route(&point) {
                        timeout.min(self.lookup_patience(call))
                    } else {
                        timeout
                    };
                    let located = self.look_up(&point, timeout).await;
                    if located.is_err()
                        && let Some(reason) = self.permanent_failure()
                    {
                        return Err(Error::unsent(reason));
                    }
                    let located = located.map(|it| {
                        if it.is_from_placement {
                            call.set_outage(it.outage);
                        }
                        it.route
                    });
                    call.on_located(&mut self.routes.lock(), located, self.now());
                }
                Step::FindStore { store, timeout } => {
                    let timeout = if self.addresses.has(store) {
                        timeout.min(self.lookup_patience(call))
                    } else {
                        timeout
                    };
                    let found = self.find_store(store, timeout).await;
                    if found.is_err()
                        && let Some(reason) = self.permanent_failure()
                    {
                        return Err(Error::unsent(reason));
                    }
                    call.on_store(&mut self.routes.lock(), store, found, self.now());
                }
            }
        }
    }

    /// Returns the reason if retrying at placement cannot succeed.
    fn permanent_failure(&self) -> Option<Reason> {
        let wrong = self
            .placement
            .address_error()
            .map(|cause| Reason::PlacementUnreachable { cause });
        wrong.or_else(|| {
            self.placement
                .denial()
                .map(|message| Reason::Refused { message })
        })
    }
}
