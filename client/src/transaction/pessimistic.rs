//! Pessimistic locks: a key is locked when it is read, so other transactions wait instead of failing.

use bytes::Bytes;
use tinykv_proto::kvrpcpb;
use tokio::sync::oneshot;

use super::commit::Refusal;
use super::held::{Holder, LockSet};
use super::lock_resolver::LockResolver;
use super::lock_status::Requester;
use super::{Timestamp, TransactionError, convert};
use crate::routing::Point;

/// The locks that a transaction has taken before its commit.
#[derive(Debug)]
pub(crate) struct PessimisticLocks {
    held: LockSet,
    /// Heartbeats stop at the client's deadline, so that a transaction that never ends loses its
    /// locks.
    _heartbeats: oneshot::Sender<()>,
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
            _heartbeats: heartbeats,
        }
    }

    /// Locks a key, and returns its newest value.
    pub(crate) async fn acquire(&mut self, key: Bytes) -> Result<Option<Bytes>, TransactionError> {
        let LockSet {
            holder,
            keys,
            reserved,
            for_update,
            ..
        } = &mut self.held;
        let (holder, cluster) = (&*holder, &holder.cluster);
        let deadline = cluster.deadline();
        // Never abort in favour of an older transaction: the stores detect deadlocks.
        let mut resolver = LockResolver::new(cluster, Requester::Writer(Timestamp::ZERO), deadline);
        let mut as_of = holder.start.max(*for_update);
        if !reserved.contains(&key) {
            keys.push(key.clone());
        }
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
                    *for_update = as_of;
                    reserved.insert(key);
                    return Ok(answer.values.pop().filter(|_| answer.not_founds != [true]));
                }
                Some(Refusal::Conflict(_)) => as_of = cluster.now(deadline).await?,
                Some(Refusal::Locked(lock)) => resolver.resolve(cluster, vec![lock]).await?,
                Some(refusal) => return Err(refusal.into()),
            }
        }
    }

    /// Returns the locks for the commit.
    ///
    /// # Errors
    /// Fails if a requested lock was not granted. The other locks are then released.
    pub(crate) fn finish(self) -> Result<LockSet, TransactionError> {
        match self
            .held
            .keys
            .iter()
            .find(|key| !self.held.reserved.contains(*key))
        {
            Some(key) => Err(TransactionError::WriteConflict { key: key.clone() }),
            None => Ok(self.held),
        }
    }
}
