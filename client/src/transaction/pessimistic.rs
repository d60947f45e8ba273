//! Pessimistic locks: a key is locked when it is read, so other transactions wait instead of failing.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tinykv_proto::kvrpcpb;
use tokio::sync::oneshot;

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
    incomplete: BTreeSet<Bytes>,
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
            incomplete: BTreeSet::new(),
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
        let is_first = self.incomplete.insert(key.clone());
        // An earlier request may have locked the key at a timestamp that is unknown here. A store returns the
        // value of the transaction's own lock without comparing timestamps.
        let as_of = is_first.then(|| holder.start.max(self.held.for_update));
        self.held.keys.extend(is_first.then(|| key.clone()));
        let (running, ended) = oneshot::channel();
        let previous = self.latest_request.replace(ended);
        let driver = holder.cluster.driver.clone();
        let work = Box::pin(async move {
            let _running = running;
            if let Some(previous) = previous {
                let _it_only_closes = previous.await;
            }
            acquire(&holder, key, as_of, deadline).await
        });
        Box::pin(async move {
            let stopped = || Err(Error::bad_request("the runtime has stopped").into());
            driver.run_in_task(work).await.unwrap_or_else(stopped)
        })
    }

    /// Records a lock whose value the program receives.
    pub(super) fn on_granted(&mut self, key: Bytes, as_of: Timestamp) {
        self.held.for_update = self.held.for_update.max(as_of);
        self.incomplete.remove(&key);
        self.held.reserved.insert(key);
    }

    /// Returns the locks for the commit of `mutations`, which are sorted. The keys of requests that were
    /// cancelled or have failed are released with the others.
    ///
    /// # Errors
    /// Fails if the commit needs such a key. The other locks are then released.
    pub(super) fn finish(mut self, mutations: &[Mutation]) -> Result<LockSet, TransactionError> {
        let (held, mut abandoned) = (&mut self.held, self.incomplete);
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

/// Locks a key, starting at `as_of` or else at a new timestamp.
async fn acquire(
    holder: &Holder,
    key: Bytes,
    as_of: Option<Timestamp>,
    deadline: Duration,
) -> Result<Grant, TransactionError> {
    let cluster = &holder.cluster;
    // Never abort in favour of an older transaction: the stores detect deadlocks.
    let mut resolver = LockResolver::new(cluster, Requester::Writer(Timestamp::ZERO), deadline);
    let mut as_of = match as_of {
        Some(as_of) => as_of,
        None => cluster.now(deadline).await?,
    };
    loop {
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
