//! Lets the simulator run both clients and their watches in virtual time.
//!
//! A [`Host`] replaces the clock, the runtime, the connections and placement. Routing, retries, lock
//! resolution and all forms of commit are the code that programs run.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tinykv_proto::feed::{ReadFeedRequest, ReadFeedResponse};
use tinykv_proto::tikvpb::batch_commands_request::request::Cmd as Request;
use tinykv_proto::tikvpb::batch_commands_response::response::Cmd as Response;

use crate::retry::{Failure, LookupFailure, Target};
use crate::routing::{Point, Route};
use crate::{RawClient, Timestamp, TransactionClient};

/// The environment of a simulated client.
pub trait Host: Debug + Send + Sync {
    /// Returns the time on a monotonic clock.
    fn now(&self) -> Duration;
    /// Waits until the clock has reached `time`.
    fn sleep_until(&self, time: Duration) -> BoxFuture<'_, ()>;
    /// Runs a task in the background.
    fn spawn(&self, task: BoxFuture<'static, ()>);
    /// Returns a new timestamp from placement, or `None` if there is none by `deadline`.
    fn timestamp(&self, deadline: Duration) -> BoxFuture<'_, Option<Timestamp>>;
    /// Looks up the region that contains a point.
    fn locate<'a>(&'a self, point: &'a Point) -> BoxFuture<'a, Result<Route, LookupFailure>>;
    /// Makes one attempt of a call, within the target's timeout.
    fn send<'a>(
        &'a self,
        target: &'a Target,
        request: Request,
    ) -> BoxFuture<'a, Result<Response, Failure>>;
    /// Like `send`, for a request message that no stream can carry. Returns its response message.
    fn send_unary<'a>(
        &'a self,
        _target: &'a Target,
        _request: Box<dyn Any + Send>,
    ) -> BoxFuture<'a, Result<Box<dyn Any + Send>, Failure>> {
        panic!("this host supports only the calls of batch streams")
    }
    /// Like `send`, for a read of a change feed. The target's timeout includes the read's wait.
    fn read_feed<'a>(
        &'a self,
        target: &'a Target,
        request: ReadFeedRequest,
    ) -> BoxFuture<'a, Result<ReadFeedResponse, Failure>>;
}

/// Returns a client that runs on `host`. `seed` determines its jitter, and `limit` is the time limit of
/// a call.
pub fn transaction_client(host: Arc<dyn Host>, seed: u64, limit: Duration) -> TransactionClient {
    TransactionClient::simulated(host, seed, limit)
}

/// Like [`transaction_client`], for raw keys.
pub fn raw_client(host: Arc<dyn Host>, seed: u64, limit: Duration) -> RawClient {
    RawClient::simulated(host, seed, limit)
}
