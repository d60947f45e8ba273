//! One request for one region, from its first look-up to its last attempt.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::backoff::{Backoff, Random};
use super::failure::{Failure, LookupFailure, failure_reason, undetermined_reason};
use super::table::{self, Decision, Invalidation};
use crate::attempts::{AttemptLog, Tried};
use crate::error::{Error, Reason};
use crate::routing::{Epoch, Peer, PeerId, Point, RegionId, Route, Routes, StoreId};

/// Maximum duration of one lookup. Placement delays lookups for just under two seconds during an
/// election; a member that takes longer is not going to respond.
pub const LOOKUP_TIMEOUT_MAX: Duration = Duration::from_millis(2_500);

/// A look-up that the deadline ends sooner than this says nothing about placement, unless it had most of the
/// call's time.
const LOOKUP_TIME_MIN: Duration = Duration::from_millis(250);

/// Timeout of a read's first attempt; it doubles after each attempt that times out. A read outlasts
/// it while its store is responsive and leads the region. A write is never retried after a timeout, so
/// its attempt may use all the remaining time.
pub const READ_TIMEOUT_FIRST: Duration = Duration::from_millis(700);

/// Maximum number of consecutive retries without a wait.
const AT_ONCE_MAX: u32 = 3;

/// Whether a request is safe to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The request may be retried: it only reads or is idempotent, like all requests of
    /// MVCC transactions.
    Read,
    /// The request may be retried only if it provably was not applied.
    Write,
}

/// The next action of a call. Times use the same clock as the `now` argument.
#[derive(Clone, Debug)]
pub enum Step {
    /// Look up the region at placement, then call [`Call::on_located`].
    Locate {
        /// The point whose region is needed.
        point: Point,
        /// The lookup's timeout.
        timeout: Duration,
    },
    /// Look up a store's address at placement, then call [`Call::on_store`].
    FindStore {
        /// The store to look up.
        store: StoreId,
        /// The lookup's timeout.
        timeout: Duration,
    },
    /// Send the request, then call [`Call::on_success`] or [`Call::on_failure`].
    Send(Target),
    /// Wait before the next step.
    Wait {
        /// The time at which to request the next step.
        until: Duration,
    },
    /// The call has failed.
    GiveUp(Error),
}

/// The destination of a request.
#[derive(Clone, Debug)]
pub struct Target {
    /// The region's cached route. The request includes its epoch.
    pub route: Arc<Route>,
    /// The peer that receives the request.
    pub peer: Peer,
    /// The address of the peer's store.
    pub address: Arc<str>,
    /// The attempt's timeout, which the request also includes.
    pub timeout: Duration,
    /// Whether the call was sent before.
    pub is_retry: bool,
    /// If the peer may serve the read as a follower, the age that its data may have.
    pub staleness_max: Option<Duration>,
}

/// The retry state machine of one request to one region. It ends at its deadline, and keeps a
/// bounded log.
#[derive(Clone, Debug)]
pub struct Call {
    /// Whether the request may be retried after a timeout.
    access: Access,
    /// The point that selects the region.
    point: Point,
    /// The time by which the call must end.
    deadline: Duration,
    /// The call's total time limit.
    limit: Duration,
    /// Waits between attempts.
    backoff: Backoff,
    /// Whether the call is ready, waiting or failed.
    state: State,
    /// A route that failed. The call queries placement unless the cache has a different one.
    failed_route: Option<RouteVersion>,
    /// The leader that the last attempt assumed.
    assumed_leader: Option<PeerId>,
    /// The store for the first attempt of a read, and the age that its data may have.
    preferred: Option<(StoreId, Duration)>,
    /// Peers that failed to serve the request. They are skipped while others remain.
    skipped: BTreeMap<PeerId, SkipReason>,
    /// The attempt in flight.
    sent: Option<InFlight>,
    /// The start time of the lookup in progress.
    lookup_began: Duration,
    /// Attempts since the last wait.
    at_once: u32,
    /// Total number of attempts.
    attempts: u32,
    /// Number of attempts that timed out.
    timeouts: u32,
    /// The reason for the last failure.
    last_failure: Option<Reason>,
    /// The attempts so far.
    log: AttemptLog,
}

/// A call's readiness for its next attempt.
#[derive(Clone, Debug)]
enum State {
    /// The next attempt can start.
    Ready,
    /// The call is backing off.
    Waiting { until: Duration },
    /// The call has failed.
    Failed(Error),
}

/// The fields of a route that show whether its cache entry has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RouteVersion {
    region: RegionId,
    epoch: Epoch,
    leader: Option<PeerId>,
}

/// The reason a peer is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SkipReason {
    /// The peer responded that it is not the leader.
    NotLeader,
    /// The peer did not respond.
    Silent,
}

/// An attempt in flight.
#[derive(Clone, Debug)]
struct InFlight {
    at: Duration,
    timeout: Duration,
    route: Arc<Route>,
    peer: Peer,
    address: Arc<str>,
}

impl Call {
    /// Creates a call that starts at `now` and has the time limit `limit`.
    pub fn new(access: Access, point: Point, now: Duration, limit: Duration, seed: u64) -> Call {
        let mut log = AttemptLog::new(now, limit);
        log.is_conclusive = true;
        Call {
            access,
            point,
            deadline: now.saturating_add(limit),
            limit,
            backoff: Backoff::new(Random::new(seed)),
            state: State::Ready,
            failed_route: None,
            assumed_leader: None,
            preferred: None,
            skipped: BTreeMap::new(),
            sent: None,
            lookup_began: now,
            at_once: 0,
            attempts: 0,
            timeouts: 0,
            last_failure: None,
            log,
        }
    }

    /// Sets the request ID that errors report. Stores log the call under this ID.
    pub(crate) fn set_request_id(&mut self, id: u64) {
        self.log.request_id = Some(id);
    }

    /// Records whether placement's latest answer says that the region has no majority.
    pub(crate) fn set_outage(&mut self, outage: Option<String>) {
        self.log.outage = outage.map(String::into_boxed_str);
    }

    /// Sends the first attempt of a read to the replica on `store`, if there is one. Further attempts go to
    /// the leader.
    ///
    /// # Panics
    /// If the call writes.
    pub fn prefer_replica(&mut self, store: StoreId, staleness_max: Duration) {
        assert_eq!(self.access, Access::Read, "only a leader writes");
        self.preferred = Some((store, staleness_max));
    }

    /// Returns the time by which the call must end.
    pub fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Returns the start of the call, unless its deadline was extended.
    pub(crate) fn started_at(&self) -> Duration {
        self.deadline - self.limit
    }

    pub(crate) fn access(&self) -> Access {
        self.access
    }

    /// Returns the time from the start of the attempt in flight to the deadline.
    pub(crate) fn time_for_attempt(&self) -> Duration {
        let sent_at = self.sent.as_ref().map_or(self.deadline, |sent| sent.at);
        self.deadline.saturating_sub(sent_at)
    }

    /// Moves the deadline by the time that a request has deliberately waited at a store.
    pub(crate) fn extend_deadline(&mut self, waited: Duration) {
        self.deadline = self.deadline.saturating_add(waited);
    }

    /// Returns the next action.
    pub fn next(&mut self, routes: &Routes, now: Duration) -> Step {
        match &self.state {
            State::Failed(error) => return Step::GiveUp(error.clone()),
            State::Waiting { until } if now < *until => return Step::Wait { until: *until },
            State::Waiting { .. } => self.state = State::Ready,
            State::Ready => {}
        }
        let left = self.deadline.saturating_sub(now);
        if left.is_zero() {
            return Step::GiveUp(self.give_up());
        }
        let lookup_timeout = left.min(LOOKUP_TIMEOUT_MAX);
        let known = routes.find(&self.point);
        let Some(route) = known.filter(|route| self.failed_route != Some(RouteVersion::of(route)))
        else {
            self.lookup_began = now;
            return Step::Locate {
                point: self.point.clone(),
                timeout: lookup_timeout,
            };
        };
        let is_preferred =
            |peer: &Peer| self.preferred.is_some_and(|(store, _)| store == peer.store);
        let preferred = route.peers.iter().copied().find(is_preferred);
        let peer = preferred.unwrap_or_else(|| self.choose_peer(route));
        let Some(address) = routes.address(peer.store) else {
            self.lookup_began = now;
            return Step::FindStore {
                store: peer.store,
                timeout: lookup_timeout,
            };
        };
        self.send(route, peer, address, left, now)
    }

    /// Handles the result of a region lookup.
    pub fn on_located(
        &mut self,
        routes: &mut Routes,
        located: Result<Route, LookupFailure>,
        now: Duration,
    ) {
        // If the lookup fails, the cached route is still the best available.
        self.failed_route = None;
        let failure = match located {
            Ok(route) => {
                if let Some(leader) = route.leader
                    && routes
                        .region(route.region)
                        .is_none_or(|known| known.leader != Some(leader))
                {
                    // This peer is the new leader, so disregard its earlier failures.
                    self.skipped.remove(&leader);
                }
                routes.insert(route);
                if routes.find(&self.point).is_some() {
                    return;
                }
                let message = "its answer does not contain the key".to_owned();
                LookupFailure::Unknown { message }
            }
            Err(failure) => failure,
        };
        self.lookup_failed(Tried::Locate, failure, now);
    }

    /// Handles the result of a store address lookup.
    pub fn on_store(
        &mut self,
        routes: &mut Routes,
        store: StoreId,
        found: Result<String, LookupFailure>,
        now: Duration,
    ) {
        match found {
            Ok(address) => routes.set_address(store, &address),
            Err(failure) => {
                // Skip this store's peers: another peer's address may be known.
                self.preferred = None;
                if let Some(route) = routes.find(&self.point) {
                    let there = route.peers.iter().filter(|peer| peer.store == store);
                    self.skipped
                        .extend(there.map(|peer| (peer.id, SkipReason::Silent)));
                }
                self.lookup_failed(Tried::FindStore(store), failure, now);
            }
        }
    }

    /// Handles the success of the attempt in flight, and caches its peer as the region's leader
    /// unless any replica could serve it.
    pub fn on_success(&mut self, routes: &mut Routes) {
        if let Some(InFlight { route, peer, .. }) = self.sent.take()
            && route.leader != Some(peer.id)
            && self.preferred.is_none()
        {
            routes.set_leader(route.region, Some(peer.id));
        }
    }

    /// Handles the failure of the attempt in flight.
    pub fn on_failure(&mut self, routes: &mut Routes, failure: &Failure, now: Duration) {
        let Some(sent) = self.sent.take() else {
            return;
        };
        self.timeouts += u32::from(matches!(failure, Failure::TimedOut { .. }));
        let asked = Tried::Ask {
            route: sent.route.clone(),
            peer: sent.peer,
            address: sent.address.clone(),
        };
        self.log.add(sent.at, now, asked, failure.to_string());
        self.log.is_conclusive &= failure.proves_not_applied();
        if failure.is_answer() || !self.is_cut_short(sent.at, now) {
            self.last_failure = Some(failure_reason(failure));
        }
        let was_at_follower =
            self.preferred.take().is_some() && sent.route.leader != Some(sent.peer.id);
        let corrects_route = matches!(
            failure,
            Failure::NotLeader { leader: Some(_) } | Failure::Misrouted { .. }
        );
        if was_at_follower && !corrects_route {
            if matches!(failure, Failure::NotSent { .. }) {
                routes.forget_address(sent.peer.store);
            }
            return self.retry_now(now);
        }
        match table::decide(failure, self.access) {
            Decision::SwitchLeader(leader) => self.switch_leader(routes, &sent, leader, now),
            Decision::TakeRoutes(current) => {
                self.replace_routes(routes, &sent, current);
                self.retry_now(now);
            }
            Decision::Refresh { forget } => {
                self.invalidate(routes, &sent, forget, failure.is_answer());
                self.retry_after(Duration::ZERO, now);
            }
            Decision::RetryHere { wait } => self.retry_after(wait, now),
            Decision::Fail => {
                self.log.outage = None;
                self.fail(failure_reason(failure));
            }
            Decision::GiveUpUndetermined => {
                let story = Box::new(self.log.clone());
                let doubt = undetermined_reason(failure, sent.timeout);
                self.state = State::Failed(Error::Undetermined { doubt, story });
            }
        }
    }

    /// Starts an attempt at a peer.
    fn send(
        &mut self,
        route: &Arc<Route>,
        peer: Peer,
        address: &Arc<str>,
        left: Duration,
        now: Duration,
    ) -> Step {
        let timeout = match self.access {
            Access::Write => left,
            Access::Read => left.min(READ_TIMEOUT_FIRST * (1 << self.timeouts.min(8))),
        };
        let is_retry = self.attempts > 0;
        self.attempts += 1;
        let (route, address) = (route.clone(), address.clone());
        self.sent = Some(InFlight {
            at: now,
            timeout,
            route: route.clone(),
            peer,
            address: address.clone(),
        });
        Step::Send(Target {
            route,
            peer,
            address,
            timeout,
            is_retry,
            staleness_max: self.preferred.map(|(_, bound)| bound),
        })
    }

    /// Returns the leader or, if it is unknown or has failed, the first voter not yet tried. Starts
    /// over once all have been tried.
    fn choose_peer(&mut self, route: &Route) -> Peer {
        if let Some(leader) = route.leader
            && self.assumed_leader != Some(leader)
            && self.skipped.get(&leader) == Some(&SkipReason::NotLeader)
        {
            // Another call has since found that this peer is the leader.
            self.skipped.remove(&leader);
        }
        self.assumed_leader = route.leader;
        let leader = route.leader.and_then(|id| route.peer(id));
        let voters = || route.peers.iter().copied().filter(|peer| peer.votes);
        let is_fresh = |peer: &Peer| !self.skipped.contains_key(&peer.id);
        if let Some(peer) = leader.filter(is_fresh).or_else(|| voters().find(is_fresh)) {
            return peer;
        }
        self.skipped.clear();
        let peer = leader.or_else(|| voters().next());
        peer.expect("the cache takes no route without voters")
    }

    /// Switches to the leader that a peer reported.
    fn switch_leader(&mut self, routes: &mut Routes, sent: &InFlight, leader: Peer, now: Duration) {
        self.skipped.insert(sent.peer.id, SkipReason::NotLeader);
        routes.set_leader(sent.route.region, Some(leader.id));
        if self.skipped.get(&leader.id) == Some(&SkipReason::Silent) {
            // The peer has not noticed yet that its leader is gone.
            self.mark_route_failed(routes);
            self.retry_after(Duration::ZERO, now);
        } else {
            self.skipped.remove(&leader.id);
            self.retry_now(now);
        }
    }

    /// Replaces the stale route with the regions that a store returned. That store most likely
    /// leads them.
    fn replace_routes(&mut self, routes: &mut Routes, sent: &InFlight, current: Vec<Route>) {
        routes.forget_region(sent.route.region);
        for mut route in current {
            let here = route
                .peers
                .iter()
                .find(|peer| peer.votes && peer.store == sent.peer.store);
            route.leader = here.map(|peer| peer.id);
            routes.insert(route);
        }
    }

    /// Invalidates the routing information that caused a failure.
    fn invalidate(
        &mut self,
        routes: &mut Routes,
        sent: &InFlight,
        forget: Invalidation,
        answered: bool,
    ) {
        match forget {
            Invalidation::Route => routes.forget_region(sent.route.region),
            Invalidation::RouteAndAddress => {
                routes.forget_region(sent.route.region);
                routes.forget_address(sent.peer.store);
            }
            Invalidation::Peer | Invalidation::PeerAndAddress => {
                let why = if answered {
                    SkipReason::NotLeader
                } else {
                    SkipReason::Silent
                };
                self.skipped.insert(sent.peer.id, why);
                if forget == Invalidation::PeerAndAddress {
                    routes.forget_address(sent.peer.store);
                }
                // Skip the lookup if another call has already updated the route.
                if routes
                    .region(sent.route.region)
                    .map(|known| RouteVersion::of(known))
                    == Some(RouteVersion::of(&sent.route))
                {
                    self.mark_route_failed(routes);
                }
            }
        }
    }

    /// Marks the cached route as failed, so that placement is queried before it is used again.
    fn mark_route_failed(&mut self, routes: &Routes) {
        self.failed_route = routes
            .find(&self.point)
            .map(|route| RouteVersion::of(route));
    }

    /// Records a failed lookup and schedules a retry.
    fn lookup_failed(&mut self, tried: Tried, failure: LookupFailure, now: Duration) {
        let began = self.lookup_began;
        let time_min = LOOKUP_TIME_MIN.min(self.limit / 2);
        let had_no_time = now >= self.deadline && now.saturating_sub(began) < time_min;
        if had_no_time || self.is_cut_short(began, now) {
            self.log
                .add(began, now, tried, "cut short by the deadline".to_owned());
        } else {
            self.log.add(began, now, tried, failure.to_string());
            self.last_failure = Some(failure.into());
        }
        self.retry_after(Duration::ZERO, now);
    }

    /// Returns whether an attempt failed only because earlier failures had used most of the time.
    fn is_cut_short(&self, began: Duration, now: Duration) -> bool {
        now >= self.deadline
            && self.last_failure.is_some()
            && now.saturating_sub(began) < self.limit / 2
    }

    /// Retries immediately, or after a wait if there were too many immediate retries.
    fn retry_now(&mut self, now: Duration) {
        self.at_once += 1;
        if self.at_once > AT_ONCE_MAX {
            self.retry_after(Duration::ZERO, now);
        }
    }

    /// Schedules a retry after a wait, or fails the call if the wait would reach the deadline.
    fn retry_after(&mut self, at_least: Duration, now: Duration) {
        self.at_once = 0;
        let until = now.saturating_add(self.backoff.next_wait().max(at_least));
        self.state = if until < self.deadline {
            State::Waiting { until }
        } else {
            State::Failed(self.give_up())
        };
    }

    /// Fails a call that has no time left for another attempt, and returns its error.
    fn give_up(&mut self) -> Error {
        let limit = self.limit;
        let reason = match self.log.outage.as_deref() {
            Some(outage) => Reason::StoreUnreachable {
                cause: outage.to_owned(),
            },
            None => self
                .last_failure
                .clone()
                .unwrap_or(Reason::NoTime { limit }),
        };
        self.fail(reason.clone());
        Error::DefinitelyNot {
            reason,
            story: Box::new(self.log.clone()),
        }
    }

    /// Fails the call definitely: nothing was or will be applied.
    fn fail(&mut self, reason: Reason) {
        let story = Box::new(self.log.clone());
        self.state = State::Failed(Error::DefinitelyNot { reason, story });
    }
}

impl RouteVersion {
    fn of(route: &Route) -> RouteVersion {
        RouteVersion {
            region: route.region,
            epoch: route.epoch,
            leader: route.leader,
        }
    }
}
