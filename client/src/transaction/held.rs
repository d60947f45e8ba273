//! A transaction's locks: kept alive while it runs, and resolved after it ends.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::kvrpcpb;

use super::background::Unsettled;
use super::cluster::Cluster;
use super::lock_status::{Fate, Lock};
use super::{Timestamp, TransactionError};
use crate::ReadFrom;
use crate::routing::Point;

/// Time for which locks stay valid after the client's last heartbeat.
const LOCK_TTL: Duration = Duration::from_secs(5);

/// Interval between the heartbeats of a transaction that holds locks.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// The identity of a transaction, as recorded in its locks.
#[derive(Clone, Debug)]
pub(crate) struct Holder {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) start: Timestamp,
    /// The start time, on the driver's clock.
    pub(crate) began: Duration,
    pub(crate) primary: Bytes,
}

/// A transaction's locks. Dropping this resolves them in the background to match the primary key,
/// and rolls back an open transaction.
#[derive(Debug)]
pub(crate) struct LockSet {
    pub(crate) holder: Holder,
    /// The keys that are, or may be, locked.
    pub(crate) keys: Vec<Bytes>,
    /// The keys whose pessimistic locks were granted.
    pub(crate) reserved: BTreeSet<Bytes>,
    /// The keys that may have a pessimistic lock, but are no part of the commit.
    pub(super) abandoned: Vec<Bytes>,
    /// The read timestamp of the last pessimistic lock; zero if there is none.
    pub(crate) for_update: Timestamp,
    /// The commit timestamp, once known.
    pub(crate) committed: Option<Timestamp>,
    /// Set when the commit starts. A cancelled commit drops the locks a little later than its caller returns.
    pub(super) unsettled: Option<Unsettled>,
}

impl LockSet {
    pub(crate) fn new(holder: Holder) -> LockSet {
        LockSet {
            holder,
            keys: Vec::new(),
            reserved: BTreeSet::new(),
            abandoned: Vec::new(),
            for_update: Timestamp::ZERO,
            committed: None,
            unsettled: None,
        }
    }
}

impl Drop for LockSet {
    fn drop(&mut self) {
        if self.keys.is_empty() && self.abandoned.is_empty() {
            return;
        }
        let (holder, committed) = (self.holder.clone(), self.committed);
        let (keys, abandoned) = (take(&mut self.keys), take(&mut self.abandoned));
        let background = &self.holder.cluster.background;
        let unsettled = self.unsettled.take();
        let unsettled = unsettled.unwrap_or_else(|| background.mark_unsettled());
        background.spawn(Box::pin(async move {
            holder.resolve_locks(committed, keys).await;
            holder.unlock(&abandoned).await;
            drop(unsettled);
        }));
    }
}

impl Holder {
    /// Returns the TTL for a lock taken now, in milliseconds from the transaction's start.
    pub(crate) fn ttl_ms(&self) -> u64 {
        let age = self.cluster.driver.now().saturating_sub(self.began);
        u64::try_from((age + LOCK_TTL).as_millis()).unwrap_or(u64::MAX)
    }

    pub(crate) fn context(&self) -> Option<kvrpcpb::Context> {
        Some(self.cluster.keyspace().context())
    }

    pub(crate) fn commit_request(&self, at: Timestamp, keys: &[Bytes]) -> kvrpcpb::CommitRequest {
        kvrpcpb::CommitRequest {
            context: self.context(),
            start_version: self.start.0,
            keys: keys.to_vec(),
            commit_version: at.0,
        }
    }

    /// Sends heartbeats to keep the locks alive. Never returns.
    pub(crate) async fn send_heartbeats(self) {
        let driver = &self.cluster.driver;
        loop {
            driver.sleep_until(driver.now() + HEARTBEAT_INTERVAL).await;
            let request = |_: &_| kvrpcpb::TxnHeartBeatRequest {
                context: self.context(),
                primary_lock: self.primary.clone(),
                start_version: self.start.0,
                advise_lock_ttl: self.ttl_ms(),
            };
            let (point, deadline) = (Point::At(self.primary.clone()), driver.now() + LOCK_TTL);
            // The commit detects a lost lock.
            let _ = Box::pin(driver.call(point, deadline, request)).await;
        }
    }

    /// Checks the transaction's status at its primary key, and rolls it back if it is open.
    pub(crate) async fn check_status(&self, deadline: Duration) -> Result<Fate, TransactionError> {
        let own = Lock {
            key: self.primary.clone(),
            primary: self.primary.clone(),
            start: self.start,
            ttl_ms: 0,
            is_pessimistic: false,
        };
        let (no_reader, always) = (Timestamp::ZERO, Timestamp::MAX);
        self.cluster
            .check_status(&own, no_reader, always, true, deadline)
            .await
    }

    /// Removes the pessimistic locks of sorted keys. If this fails, clients that encounter them do so.
    async fn unlock(&self, keys: &[Bytes]) {
        if !keys.is_empty()
            && let Ok(now) = self.cluster.now(self.cluster.deadline()).await
        {
            self.unlock_as_of(keys, now).await;
        }
    }

    /// Like `unlock`, but keeps the locks that were requested at a later timestamp.
    pub(super) async fn unlock_as_of(&self, keys: &[Bytes], as_of: Timestamp) {
        let (driver, deadline) = (&self.cluster.driver, self.cluster.deadline());
        let request = |keys: &[Bytes]| kvrpcpb::PessimisticRollbackRequest {
            context: self.context(),
            start_version: self.start.0,
            for_update_ts: as_of.0,
            keys: keys.to_vec(),
        };
        let _may_stay = driver
            .call_all(ReadFrom::Leader, keys, deadline, request)
            .await;
    }

    /// Commits or rolls back the locks. If this fails, clients that encounter the locks resolve
    /// them.
    async fn resolve_locks(&self, committed: Option<Timestamp>, mut keys: Vec<Bytes>) {
        let (driver, deadline) = (&self.cluster.driver, self.cluster.deadline());
        keys.sort();
        keys.dedup();
        let fate = match committed {
            Some(at) => Ok(Fate::Committed(at)),
            None => {
                keys.retain(|key| *key != self.primary);
                self.check_status(deadline).await
            }
        };
        match fate {
            Ok(Fate::Committed(at)) => {
                let request = |keys: &[Bytes]| self.commit_request(at, keys);
                let _may_stay = driver
                    .call_all(ReadFrom::Leader, &keys, deadline, request)
                    .await;
            }
            Ok(Fate::RolledBack) => {
                let request = |keys: &[Bytes]| kvrpcpb::BatchRollbackRequest {
                    context: self.context(),
                    start_version: self.start.0,
                    keys: keys.to_vec(),
                };
                let _may_stay = driver
                    .call_all(ReadFrom::Leader, &keys, deadline, request)
                    .await;
            }
            _ => {}
        }
    }
}
