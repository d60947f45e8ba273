//! The locks that a transaction holds: kept alive while it goes on, and removed after its end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::kvrpcpb;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::fate::{Fate, Lock};
use super::{Timestamp, TransactionError};
use crate::routing::Point;

/// How long locks live after their client was heard the last time.
const LOCK_LIFE: Duration = Duration::from_secs(5);

/// How often a client is heard while it has locks.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// A transaction as its locks name it.
#[derive(Clone, Debug)]
pub(crate) struct Holder {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) start: Timestamp,
    /// When it began, on the clock of the driver.
    pub(crate) began: Duration,
    pub(crate) primary: Bytes,
}

/// Its locks. When they are dropped, they follow the primary key in the background; an open transaction is rolled
/// back.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) holder: Holder,
    /// The keys that are, or may be, locked.
    pub(crate) keys: Vec<Bytes>,
    /// The keys whose pessimistic locks were granted.
    pub(crate) reserved: BTreeSet<Bytes>,
    /// As of when the last of those was read; zero without any.
    pub(crate) for_update: Timestamp,
    /// When the transaction was committed, once that is known.
    pub(crate) committed: Option<Timestamp>,
}

impl Held {
    pub(crate) fn new(holder: Holder) -> Held {
        Held {
            holder,
            keys: Vec::new(),
            reserved: BTreeSet::new(),
            for_update: Timestamp::ZERO,
            committed: None,
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if !self.keys.is_empty() {
            let keys = std::mem::take(&mut self.keys);
            let end = self.holder.clone().end(self.committed, keys);
            self.holder.cluster.spawn(end);
        }
    }
}

impl Holder {
    /// How long a lock that is taken now lives from the transaction's start.
    pub(crate) fn life_ms(&self) -> u64 {
        let age = self.cluster.driver.clock.now().saturating_sub(self.began);
        u64::try_from((age + LOCK_LIFE).as_millis()).unwrap_or(u64::MAX)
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

    /// Keeps the locks alive; never ends.
    pub(crate) async fn heartbeats(self) {
        let driver = &self.cluster.driver;
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            let request = |_: &_| kvrpcpb::TxnHeartBeatRequest {
                context: self.context(),
                primary_lock: self.primary.clone(),
                start_version: self.start.0,
                advise_lock_ttl: self.life_ms(),
            };
            let (point, deadline) = (
                Point::At(self.primary.clone()),
                driver.clock.now() + LOCK_LIFE,
            );
            // If the lock is lost, the commit finds out.
            let _ = Box::pin(driver.call(point, deadline, request)).await;
        }
    }

    /// Asks the primary key what became of the transaction, and ends it if it is open.
    pub(crate) async fn ask(&self, deadline: Duration) -> Result<Fate, TransactionError> {
        let own = Lock {
            key: self.primary.clone(),
            primary: self.primary.clone(),
            start: self.start,
            ttl_ms: 0,
        };
        let (no_reader, always) = (Timestamp::ZERO, Timestamp::MAX);
        self.cluster
            .fate(&own, no_reader, always, true, deadline)
            .await
    }

    /// After a failure here, the clients that meet the locks resolve them.
    async fn end(self, committed: Option<Timestamp>, mut keys: Vec<Bytes>) {
        let (driver, deadline) = (&self.cluster.driver, self.cluster.deadline());
        keys.sort();
        keys.dedup();
        let fate = match committed {
            Some(at) => Ok(Fate::Committed(at)),
            None => {
                keys.retain(|key| *key != self.primary);
                self.ask(deadline).await
            }
        };
        match fate {
            Ok(Fate::Committed(at)) => {
                let request = |keys: &[Bytes]| self.commit_request(at, keys);
                let _may_stay = driver.call_all(&keys, deadline, request).await;
            }
            Ok(Fate::RolledBack) => {
                let request = |keys: &[Bytes]| kvrpcpb::BatchRollbackRequest {
                    context: self.context(),
                    start_version: self.start.0,
                    keys: keys.to_vec(),
                };
                let _may_stay = driver.call_all(&keys, deadline, request).await;
            }
            _ => {}
        }
    }
}
