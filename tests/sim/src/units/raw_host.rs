//! The clock and the network of a shipped `RawClient` that makes many calls at once.

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tinykv_client::Timestamp;
use tinykv_client::retry::{Failure, LookupFailure, Target};
use tinykv_client::routing::{Point, Route};
use tinykv_client::simulation::Host;
use tinykv_keys::KeyView;
use tinykv_proto::feed::{ReadFeedRequest, ReadFeedResponse};
use tinykv_store::context::platform::{Platform, RegionAnswer, RegionCall};

use crate::client::{Asked, key_of};
use crate::transactions::Net;

/// The network loses single messages, where a real connection would repeat them or break.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(700);

/// The [`Host`] of a client in a store, or of one on the bank's machine.
pub(crate) struct RawHost {
    net: Arc<Net>,
    /// The store's process, whose clock and tasks the client uses.
    store: Option<Arc<dyn Platform>>,
}

impl RawHost {
    pub(crate) fn new(net: Arc<Net>, store: Option<Arc<dyn Platform>>) -> RawHost {
        RawHost { net, store }
    }

    async fn exchange(
        &self,
        target: &Target,
        request: Asked,
    ) -> Result<Box<dyn Any + Send>, Failure> {
        self.net.maybe_delay().await;
        let mut target = target.clone();
        if !self.net.is_closing() {
            target.timeout = target.timeout.min(ANSWER_TIME_MAX);
        }
        self.net.send_any(&target, request).await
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

impl Host for RawHost {
    fn now(&self) -> Duration {
        match &self.store {
            Some(store) => store.env().now(),
            None => self.net.now(),
        }
    }

    fn sleep_until(&self, time: Duration) -> BoxFuture<'_, ()> {
        let left = time.saturating_sub(self.now());
        match &self.store {
            Some(store) => store.sleep(left),
            None => Box::pin(self.net.sleep(left)),
        }
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        match &self.store {
            Some(store) => store.spawn("client", task),
            None => self.net.spawn(task),
        }
    }

    fn timestamp(&self, _: Duration) -> BoxFuture<'_, Option<Timestamp>> {
        panic!("a raw call needs no timestamp")
    }

    fn locate<'a>(&'a self, point: &'a Point) -> BoxFuture<'a, Result<Route, LookupFailure>> {
        Box::pin(async move { self.net.locate(KeyView::Raw, &key_of(point)).await })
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
                RegionCall::RawUnits(it) => RegionAnswer::RawUnits(self.call(target, it).await?),
                RegionCall::RawBatchGet(it) => {
                    RegionAnswer::RawBatchGet(self.call(target, it).await?)
                }
                RegionCall::RawValidate(it) => {
                    RegionAnswer::RawValidate(self.call(target, it).await?)
                }
                RegionCall::RawBatchPut(it) => {
                    RegionAnswer::RawBatchPut(self.call(target, it).await?)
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

impl fmt::Debug for RawHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawHost").finish_non_exhaustive()
    }
}
