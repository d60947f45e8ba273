//! The machine of one `tinykv-client` process. It dies at a random request.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use tinykv_client::Timestamp;
use tinykv_client::retry::{Failure, LookupFailure, Target};
use tinykv_client::routing::{Point, Route};
use tinykv_client::simulation::Host;
use tinykv_client::wire::Ask;
use tinykv_isolation::history::History;
use tinykv_keys::KeyView;
use tinykv_proto::feed::{ReadFeedRequest, ReadFeedResponse};
use tinykv_proto::kvrpcpb as pb;
use tinykv_store::context::platform::{RegionAnswer, RegionCall};
use tokio::sync::Notify;

use super::net::Net;
use super::text;
use crate::client::{Asked, key_of};

/// The process dies before one in this many requests.
const DEATH_ONE_IN: u64 = 40;

/// Connects the client to the simulated network, and records what its requests reveal.
pub(crate) struct ClientHost {
    net: Arc<Net>,
    history: Arc<History>,
    key_view: KeyView,
    death_one_in: u64,
    is_dead: AtomicBool,
    died: Notify,
    /// The timestamp of the last request for a pessimistic lock, which the client does not expose.
    for_update: AtomicU64,
}

impl ClientHost {
    pub(crate) fn new(net: Arc<Net>, history: Arc<History>) -> ClientHost {
        ClientHost {
            net,
            history,
            key_view: KeyView::Encoded,
            death_one_in: DEATH_ONE_IN,
            is_dead: AtomicBool::new(false),
            died: Notify::new(),
            for_update: AtomicU64::new(0),
        }
    }

    /// Makes this the host of a raw client.
    pub(crate) fn with_raw_keys(self) -> ClientHost {
        ClientHost {
            key_view: KeyView::Raw,
            ..self
        }
    }

    /// Sets the mean number of requests before the process dies; 0 means never.
    pub(crate) fn dying_once_in(self, death_one_in: u64) -> ClientHost {
        ClientHost {
            death_one_in,
            ..self
        }
    }

    /// Resolves when the process has died.
    pub(crate) async fn died(&self) {
        self.died.notified().await;
    }

    pub(super) fn for_update(&self) -> u64 {
        self.for_update.load(Ordering::Relaxed)
    }

    /// Returns a lifetime for a lock that is usually shorter than the client's, so that other clients
    /// end its transactions within a seed.
    fn lock_ttl(&self, requested: u64) -> u64 {
        if self.net.chance(10) {
            requested
        } else {
            200 + self.net.random_below(2_000)
        }
    }

    async fn attempt<R>(&self, target: &Target, request: R) -> Result<R::Response, Failure>
    where
        R: Ask + Into<Asked>,
    {
        if self.net.chance(self.death_one_in) {
            self.is_dead.store(true, Ordering::Relaxed);
            self.died.notify_one();
        }
        if self.is_dead.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }
        let limit_ms = self.net.chance(8).then(|| 1 + self.net.random_below(4));
        let mut is_duplicated = false;
        let sent = self
            .net
            .send_or_duplicate(target, request, limit_ms, &mut is_duplicated);
        match sent.await {
            // A connection delivers a request at most once. So a request that may still take effect has no
            // response yet, and the client must not learn that it was refused.
            Err(failure) if is_duplicated && failure.proves_not_applied() => Err(Failure::Lost {
                cause: "the request is delayed".to_owned(),
            }),
            result => result,
        }
    }

    /// Also records the commit timestamp of the value, which the history needs once the stores have
    /// forgotten its transaction.
    async fn get(
        &self,
        target: &Target,
        mut request: pb::GetRequest,
    ) -> Result<pb::GetResponse, Failure> {
        request.need_commit_ts = true;
        let (key, version) = (text(&request.key), request.version);
        let response = self.attempt(target, request).await?;
        if response.error.is_none() {
            let value = (!response.not_found).then(|| text(&response.value));
            self.history.read(&key, version, value, response.commit_ts);
        }
        Ok(response)
    }

    async fn prewrite(
        &self,
        target: &Target,
        mut request: pb::PrewriteRequest,
    ) -> Result<pb::PrewriteResponse, Failure> {
        request.lock_ttl = self.lock_ttl(request.lock_ttl);
        let response = self.attempt(target, request).await?;
        if response.one_pc_commit_ts != 0 {
            self.history.probe("client_committed_in_one_phase");
        } else if response.errors.is_empty() {
            self.history.probe(match response.min_commit_ts {
                0 => "client_locked_for_two_phases",
                _ => "client_locked_for_an_asynchronous_commit",
            });
        }
        Ok(response)
    }

    async fn check_status(
        &self,
        target: &Target,
        request: pb::CheckTxnStatusRequest,
    ) -> Result<pb::CheckTxnStatusResponse, Failure> {
        let start = request.lock_ts;
        let response = self.attempt(target, request).await?;
        if response.commit_version != 0 {
            self.history.on_commit_seen(start, response.commit_version);
        }
        Ok(response)
    }

    async fn exchange(
        &self,
        target: &Target,
        request: RegionCall,
    ) -> Result<RegionAnswer, Failure> {
        Ok(match request {
            RegionCall::Get(it) => RegionAnswer::Get(self.get(target, it).await?),
            RegionCall::Prewrite(it) => RegionAnswer::Prewrite(self.prewrite(target, it).await?),
            RegionCall::CheckTxnStatus(it) => {
                RegionAnswer::CheckTxnStatus(self.check_status(target, it).await?)
            }
            RegionCall::PessimisticLock(mut it) => {
                self.for_update.store(it.for_update_ts, Ordering::Relaxed);
                it.lock_ttl = self.lock_ttl(it.lock_ttl);
                RegionAnswer::PessimisticLock(self.attempt(target, it).await?)
            }
            RegionCall::ResolveLock(it) => {
                self.history.probe("client_resolved_a_lock");
                RegionAnswer::ResolveLock(self.attempt(target, it).await?)
            }
            RegionCall::BatchGet(it) => RegionAnswer::BatchGet(self.attempt(target, it).await?),
            RegionCall::Scan(it) => RegionAnswer::Scan(self.attempt(target, it).await?),
            RegionCall::Commit(it) => RegionAnswer::Commit(self.attempt(target, it).await?),
            RegionCall::BatchRollback(it) => {
                RegionAnswer::BatchRollback(self.attempt(target, it).await?)
            }
            RegionCall::TxnHeartBeat(it) => {
                RegionAnswer::TxnHeartBeat(self.attempt(target, it).await?)
            }
            RegionCall::RawBatchPut(it) => {
                RegionAnswer::RawBatchPut(self.attempt(target, it).await?)
            }
            RegionCall::RawDelete(it) => RegionAnswer::RawDelete(self.attempt(target, it).await?),
            RegionCall::RawDeleteRange(it) => {
                RegionAnswer::RawDeleteRange(self.attempt(target, it).await?)
            }
            other => panic!("the workload does not cause this request: {other:?}"),
        })
    }
}

impl Host for ClientHost {
    fn now(&self) -> Duration {
        self.net.now()
    }

    fn sleep_until(&self, time: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.net.sleep(time.saturating_sub(self.net.now())))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        if !self.is_dead.load(Ordering::Relaxed) {
            self.net.spawn(task);
        }
    }

    fn timestamp(&self, deadline: Duration) -> BoxFuture<'_, Option<Timestamp>> {
        Box::pin(async move {
            tokio::select! {
                biased;
                timestamp = self.net.timestamp() => Some(Timestamp(timestamp)),
                () = self.sleep_until(deadline) => None,
            }
        })
    }

    fn locate<'a>(&'a self, point: &'a Point) -> BoxFuture<'a, Result<Route, LookupFailure>> {
        Box::pin(async move { self.net.locate(self.key_view, &key_of(point)).await })
    }

    fn send<'a>(
        &'a self,
        target: &'a Target,
        request: RegionCall,
    ) -> BoxFuture<'a, Result<RegionAnswer, Failure>> {
        Box::pin(self.exchange(target, request))
    }

    fn read_feed<'a>(
        &'a self,
        _: &'a Target,
        request: ReadFeedRequest,
    ) -> BoxFuture<'a, Result<ReadFeedResponse, Failure>> {
        panic!("the workload does not watch: {request:?}")
    }
}

impl fmt::Debug for ClientHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientHost").finish_non_exhaustive()
    }
}
