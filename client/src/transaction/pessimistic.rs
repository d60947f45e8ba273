//! Pessimistic locks: a key is locked when it is read, so other transactions wait instead of failing.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tinykv_proto::kvrpcpb;
use tokio::sync::oneshot;
use tracing::Instrument;

use super::commit::Refusal;
use super::held::{Holder, LockSet};
use super::lock_resolver::LockResolver;
use super::lock_status::Requester;
use super::writes::Mutation;
use super::{Timestamp, TransactionError, convert};
use crate::Error;
use crate::routing::Point;

/// The locks that a transaction has taken before its commit.
#[derive(Debug)]
pub(crate) struct PessimisticLocks {
    held: LockSet,
    /// The keys whose locks were requested, but whose values the program has not received.
    incomplete: Arc<Mutex<BTreeSet<Bytes>>>,
    /// Closes when the latest request has ended. Locks are taken in the order in which they were requested.
    latest_request: Option<oneshot::Receiver<()>>,
    /// Heartbeats stop at the client's deadline, so that a transaction that never ends loses its
    /// locks.
    _heartbeats: oneshot::Sender<()>,
}

/// A lock that was granted.
#[derive(Debug)]
pub(super) struct Grant {
    /// The key has had `value` since this timestamp at the latest.
    pub(super) as_of: Timestamp,
    pub(super) value: Option<Bytes>,
}

/// One call that locks a key.
struct Request {
    holder: Holder,
    key: Bytes,
    /// The first timestamp to try, or `None` for a new one.
    as_of: Option<Timestamp>,
    deadline: Duration,
    /// Makes the call end after its attempt in flight.
    is_cancelled: AtomicBool,
}

impl PessimisticLocks {
    pub(crate) fn new(holder: Holder) -> PessimisticLocks {
        let ((heartbeats, dropped), beating) = (oneshot::channel(), holder.clone());
        let until = holder.cluster.deadline();
        holder.cluster.background.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                _ = dropped => {}
                () = beating.cluster.driver.sleep_until(until) => {}
                () = beating.clone().send_heartbeats() => {}
            }
        }));
        PessimisticLocks {
            held: LockSet::new(holder),
            incomplete: Arc::default(),
            latest_request: None,
            _heartbeats: heartbeats,
        }
    }

    /// Returns a call that locks a key. It runs in a task, because later requests wait for it.
    pub(super) fn request(
        &mut self,
        key: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Grant, TransactionError>> {
        let holder = self.held.holder.clone();
        let is_first = self.incomplete.lock().insert(key.clone());
        // An earlier request may have locked the key at a timestamp that is unknown here. A store returns the
        // value of the transaction's own lock without comparing timestamps.
        let as_of = is_first.then(|| holder.start.max(self.held.for_update));
        self.held.keys.extend(is_first.then(|| key.clone()));
        let driver = Arc::clone(&holder.cluster.driver);
        let request = Request {
            holder,
            key,
            as_of,
            deadline,
            is_cancelled: AtomicBool::new(false),
        };
        if driver.host.is_some() {
            // A simulated transaction makes one call at a time, and skips no key.
            return Box::pin(async move { request.acquire().await });
        }
        let ((running, ended), (reply, result)) = (oneshot::channel(), oneshot::channel());
        let (previous, incomplete) = (
            self.latest_request.replace(ended),
            Arc::clone(&self.incomplete),
        );
        let work = async move {
            let Some(grant) = request.serve(previous, running, reply).await else {
                return;
            };
            // A later request for the key has a later timestamp, so this leaves its lock alone.
            if incomplete.lock().contains(&request.key) {
                request
                    .holder
                    .unlock_as_of(&[request.key], grant.as_of)
                    .await;
            }
        };
        driver.spawn_detached(Box::pin(work.in_current_span()));
        Box::pin(async move {
            let stopped = |_| Err(Error::bad_request("the runtime has stopped").into());
            result.await.unwrap_or_else(stopped)
        })
    }

    /// Records a lock whose value the program receives.
    pub(super) fn on_granted(&mut self, key: Bytes, as_of: Timestamp) {
        self.held.for_update = self.held.for_update.max(as_of);
        self.incomplete.lock().remove(&key);
        self.held.reserved.insert(key);
    }

    /// Returns the locks for the commit of `mutations`, which are sorted. The keys of requests that were
    /// cancelled or have failed are released with the others.
    ///
    /// # Errors
    /// Fails if the commit needs such a key. The other locks are then released.
    pub(super) fn finish(mut self, mutations: &[Mutation]) -> Result<LockSet, TransactionError> {
        let (held, mut abandoned) = (&mut self.held, self.incomplete.lock().clone());
        abandoned.retain(|key| !held.reserved.contains(key));
        // The other locks name the primary key, so it cannot be replaced.
        let is_needed = |key: &&Bytes| {
            **key == held.holder.primary
                || mutations.binary_search_by_key(key, |it| &it.key).is_ok()
        };
        if let Some(key) = abandoned.iter().find(is_needed) {
            return Err(TransactionError::NotLocked { key: key.clone() });
        }
        held.keys.retain(|key| !abandoned.contains(key));
        held.abandoned.extend(abandoned);
        Ok(self.held)
    }
}

impl Request {
    /// Locks the key after the `previous` request has ended, and replies. Returns the lock if its caller has
    /// left: a store may grant an attempt that waits there, so a cancelled call still awaits that answer.
    async fn serve(
        &self,
        previous: Option<oneshot::Receiver<()>>,
        running: oneshot::Sender<()>,
        mut reply: oneshot::Sender<Result<Grant, TransactionError>>,
    ) -> Option<Grant> {
        let mut acquired = pin!(async {
            if let Some(previous) = previous {
                let _it_only_closes = previous.await;
            }
            self.acquire().await
        });
        tokio::select! {
            biased;
            () = reply.closed() => {}
            result = &mut acquired => return reply.send(result).err()?.ok(),
        }
        self.is_cancelled.store(true, Ordering::Relaxed);
        drop(running);
        acquired.await.ok()
    }

    async fn acquire(&self) -> Result<Grant, TransactionError> {
        let (holder, key, deadline) = (&self.holder, &self.key, self.deadline);
        let cluster = &holder.cluster;
        // Never abort in favour of an older transaction: the stores detect deadlocks.
        let mut resolver = LockResolver::new(cluster, Requester::Writer(Timestamp::ZERO), deadline);
        let mut as_of = match self.as_of {
            Some(as_of) => as_of,
            None => cluster.now(deadline).await?,
        };
        loop {
            if self.is_cancelled.load(Ordering::Relaxed) {
                return Err(TransactionError::NotLocked { key: key.clone() });
            }
            let request = |_: &_| kvrpcpb::PessimisticLockRequest {
                context: holder.context(),
                mutations: vec![kvrpcpb::Mutation {
                    op: kvrpcpb::Op::PessimisticLock.into(),
                    key: key.clone(),
                    ..kvrpcpb::Mutation::default()
                }],
                primary_lock: holder.primary.clone(),
                start_version: holder.start.0,
                lock_ttl: holder.ttl_ms(),
                for_update_ts: as_of.0,
                return_values: true,
                ..kvrpcpb::PessimisticLockRequest::default()
            };
            let (mut answer, _) = cluster
                .driver
                .call(Point::At(key.clone()), deadline, request)
                .await?;
            match answer.errors.pop().map(convert::refusal_from_proto) {
                None => {
                    let value = answer.values.pop().filter(|_| answer.not_founds != [true]);
                    return Ok(Grant { as_of, value });
                }
                Some(Refusal::Conflict(_)) => as_of = cluster.now(deadline).await?,
                Some(Refusal::Locked(lock)) => resolver.resolve(cluster, vec![lock]).await?,
                Some(refusal) => return Err(refusal.into()),
            }
        }
    }
}
