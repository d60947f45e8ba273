//! The machine of one process that watches.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use tinykv_client::Timestamp;
use tinykv_client::retry::{Failure, LookupFailure, Target};
use tinykv_client::routing::{Point, Route};
use tinykv_client::simulation::Host;
use tinykv_command::journal::Family;
use tinykv_machine::probe;
use tinykv_proto::feed::ending::Reason;
use tinykv_proto::feed::read_feed_request::Read as Kind;
use tinykv_proto::feed::{ReadFeedRequest, ReadFeedResponse};
use tinykv_store::context::platform::{RegionAnswer, RegionCall};

use super::journals::Read;
use super::{Feeds, key_view};

/// The longest wait of a read before healing, and the further time limit of its attempt. The network
/// loses single messages, where a real connection would repeat them or break.
const WAIT_MS_MAX: u64 = 400;
const ANSWER_TIME_MAX: Duration = Duration::from_millis(300);

/// Connects a watcher to the simulated network, and checks the stores' reports of lost history.
pub(super) struct WatcherHost {
    feeds: Arc<Feeds>,
    family: Family,
    has_lost_history: AtomicBool,
}

impl WatcherHost {
    pub(super) fn new(feeds: Arc<Feeds>, family: Family) -> WatcherHost {
        WatcherHost {
            feeds,
            family,
            has_lost_history: AtomicBool::new(false),
        }
    }

    /// Returns whether a store has reported lost history to this process.
    pub(super) fn has_lost_history(&self) -> bool {
        self.has_lost_history.load(Ordering::Relaxed)
    }

    async fn read(
        &self,
        mut target: Target,
        mut request: ReadFeedRequest,
    ) -> Result<ReadFeedResponse, Failure> {
        let net = &self.feeds.net;
        if !net.is_closing() {
            let mut limit = ANSWER_TIME_MAX;
            if let Some(Kind::Follow(follow)) = &mut request.read {
                follow.wait_ms = follow.wait_ms.min(WAIT_MS_MAX);
                limit += Duration::from_millis(follow.wait_ms);
                if net.chance(3) {
                    follow.bytes_max = 1 + net.random_below(100) as u32;
                }
            }
            target.timeout = target.timeout.min(limit);
        }
        let (sent, kind) = (net.now(), request.read.clone());
        let mut response = net.round_trip(&target, request).await?;
        let cursor = match &kind {
            Some(Kind::Follow(follow)) => follow.cursor.as_ref(),
            _ => None,
        };
        let read = Read {
            family: self.family,
            cursor,
            route: &target.route,
            sent,
        };
        match &response.ending {
            Some(ending) if ending.reason() == Reason::HistoryGone => {
                self.check_gone(kind.as_ref())
            }
            Some(_) => {}
            None => self.feeds.state().journals.on_page(&read, &response),
        }
        // The stores' clocks drift. With the true time, `current_at` can be checked exactly.
        response.time_ms = net.now().as_millis() as u64;
        Ok(response)
    }

    fn check_gone(&self, kind: Option<&Kind>) {
        let (now, state) = (self.feeds.net.now(), self.feeds.state());
        match kind {
            Some(Kind::Follow(follow)) if let Some(cursor) = &follow.cursor => {
                state
                    .journals
                    .check_gone(now, self.family, cursor, self.feeds.settings);
            }
            Some(Kind::LongValue(it)) if state.applied.is_body_removed(&it.key, it.start_ts) => {
                probe::hit("long_value_gone")
            }
            _ => panic!("W4: no history that {kind:?} needs was removed"),
        }
        self.has_lost_history.store(true, Ordering::Relaxed);
    }
}

impl Host for WatcherHost {
    fn now(&self) -> Duration {
        self.feeds.net.now()
    }

    fn sleep_until(&self, time: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.feeds.net.sleep(time.saturating_sub(self.now())))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.feeds.net.spawn(task);
    }

    fn timestamp(&self, _: Duration) -> BoxFuture<'_, Option<Timestamp>> {
        panic!("a watcher needs no timestamp")
    }

    /// Often names a random peer as the leader, so that reads reach replicas that lag.
    fn locate<'a>(&'a self, point: &'a Point) -> BoxFuture<'a, Result<Route, LookupFailure>> {
        let Point::At(key) = point else {
            panic!("a watcher does not scan backwards");
        };
        Box::pin(async move {
            let mut route = self.feeds.net.locate(key_view(self.family), key).await?;
            if !self.feeds.net.is_closing() && self.feeds.net.chance(2) {
                route.leader = Some(self.feeds.pick(&route.peers).id);
            }
            Ok(route)
        })
    }

    fn send<'a>(
        &'a self,
        _: &'a Target,
        request: RegionCall,
    ) -> BoxFuture<'a, Result<RegionAnswer, Failure>> {
        panic!("a watcher only reads feeds: {request:?}")
    }

    fn read_feed<'a>(
        &'a self,
        target: &'a Target,
        request: ReadFeedRequest,
    ) -> BoxFuture<'a, Result<ReadFeedResponse, Failure>> {
        Box::pin(self.read(target.clone(), request))
    }
}

impl fmt::Debug for WatcherHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatcherHost").finish_non_exhaustive()
    }
}
