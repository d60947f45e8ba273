//! Lets administrators list and resolve the locks of running transactions and dead clients.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::kvrpcpb;

use super::cluster::Cluster;
use super::lock_status::{Decision, Fate, Lock, Requester};
use super::{Timestamp, TransactionClient, TransactionError, convert};
use crate::ReadFrom;
use crate::range::{PAGE_BYTES, Visit};
use crate::routing::{Point, Route};
use crate::walk::{Direction, Walk, successor};

/// Maximum number of locks per page.
const PAGE_LOCKS: u32 = 1_024;

/// A lock that a transaction holds on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldLock {
    /// The key.
    pub key: Bytes,
    /// The primary key, which determines the transaction's outcome.
    pub primary: Bytes,
    /// The transaction's start timestamp.
    pub start: Timestamp,
    /// Time since the transaction started.
    pub age: Duration,
    /// The TTL recorded in this lock, measured from the transaction's start.
    pub life: Duration,
    /// The state of the transaction.
    pub state: TransactionState,
}

/// The state of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransactionState {
    /// The transaction is in progress, or its client has died.
    Open,
    /// The transaction is committed; the lock is about to be resolved.
    Committed(Timestamp),
    /// The transaction was rolled back and changed nothing.
    RolledBack,
    /// The primary key has no record of the transaction.
    Unknown,
}

impl TransactionClient {
    /// Returns up to `max` locks of transactions that started at least `older_than` ago, in key
    /// order. This call changes nothing.
    pub async fn locks(
        &self,
        older_than: Duration,
        max: usize,
    ) -> Result<Vec<HeldLock>, TransactionError> {
        let cluster = &*self.cluster;
        let now = cluster.now(cluster.deadline()).await?;
        let mut pages = Pages::new(cluster, now.before(older_than));
        let mut states = BTreeMap::new();
        let mut held = Vec::new();
        while held.len() < max && pages.point().is_some() {
            for lock in pages.next(cluster).await? {
                let state = match states.get(&lock.start) {
                    Some(state) => *state,
                    None => {
                        // No TTL has expired at timestamp zero, so the check rolls nothing back.
                        let (nobody, never) = (Timestamp::ZERO, Timestamp::ZERO);
                        let fate =
                            cluster.check_status(&lock, nobody, never, false, cluster.deadline());
                        let state = TransactionState::from(fate.await?);
                        states.insert(lock.start, state);
                        state
                    }
                };
                held.push(HeldLock {
                    age: lock.age(now),
                    life: Duration::from_millis(lock.ttl_ms),
                    key: cluster.keyspace().strip_prefix(&lock.key),
                    primary: cluster.keyspace().strip_prefix(&lock.primary),
                    start: lock.start,
                    state,
                });
            }
        }
        held.truncate(max);
        Ok(held)
    }

    /// Resolves the locks of transactions that started at least `older_than` ago, and returns the
    /// number of resolved locks. Transactions of dead clients are rolled back, decided ones are
    /// completed, and live ones are left running.
    pub async fn resolve_locks(&self, older_than: Duration) -> Result<u64, TransactionError> {
        let cluster = &*self.cluster;
        let now = cluster.now(cluster.deadline()).await?;
        let mut pages = Pages::new(cluster, now.before(older_than));
        let mut resolved = 0;
        while pages.point().is_some() {
            let mut by_transaction: BTreeMap<Timestamp, Vec<Lock>> = BTreeMap::new();
            for lock in pages.next(cluster).await? {
                by_transaction.entry(lock.start).or_default().push(lock);
            }
            for (start, locks) in by_transaction {
                let (lock, deadline) = (&locks[0], cluster.deadline());
                let ends_missing = lock.is_expired(now);
                let fate = cluster.check_status(lock, Timestamp::ZERO, now, ends_missing, deadline);
                let decision =
                    Requester::Writer(now).decide(lock, fate.await?, now, Duration::ZERO);
                if let Decision::Resolve(commit) = decision {
                    resolved += locks.len() as u64;
                    let keys = locks.into_iter().map(|lock| lock.key).collect();
                    cluster.resolve_keys(start, commit, keys, deadline).await?;
                }
            }
        }
        Ok(resolved)
    }

    /// Waits until the transactions that are committing or have ended hold no more locks, but not beyond the
    /// client's deadline. It does not wait for open transactions, and is safe to cancel.
    ///
    /// A program may exit without calling this; other clients then resolve the locks when they encounter them.
    pub async fn settle(&self) {
        tokio::select! {
            biased;
            () = self.cluster.background.settle() => {}
            () = self.sleep_until(self.cluster.deadline()) => {}
        }
    }
}

impl From<Fate> for TransactionState {
    fn from(fate: Fate) -> TransactionState {
        match fate {
            Fate::Committed(commit) => TransactionState::Committed(commit),
            Fate::RolledBack => TransactionState::RolledBack,
            Fate::Open { .. } => TransactionState::Open,
            Fate::Missing | Fate::Forgotten => TransactionState::Unknown,
        }
    }
}

/// A paged scan of the locks in a client's keyspace.
#[derive(Debug)]
struct Pages {
    walk: Walk,
    /// Transactions that started after this timestamp are omitted.
    version: Timestamp,
    context: kvrpcpb::Context,
    answer: kvrpcpb::ScanLockResponse,
}

impl Pages {
    fn new(cluster: &Cluster, version: Timestamp) -> Pages {
        let keyspace = cluster.keyspace();
        let (lower, upper) = (
            keyspace.add_prefix(&Bytes::new()),
            keyspace.add_prefix_to_end(&Bytes::new()),
        );
        Pages {
            walk: Walk::new(Direction::Forward, lower, upper),
            version,
            context: keyspace.context(),
            answer: kvrpcpb::ScanLockResponse::default(),
        }
    }

    async fn next(&mut self, cluster: &Cluster) -> Result<Vec<Lock>, TransactionError> {
        cluster
            .driver
            .visit_next(ReadFrom::Leader, self, cluster.deadline())
            .await?;
        let answer = std::mem::take(&mut self.answer);
        match answer.error {
            Some(error) => Err(convert::refusal_from_proto(error).into()),
            None => Ok(answer
                .locks
                .into_iter()
                .map(convert::lock_from_proto)
                .collect()),
        }
    }
}

impl Visit for Pages {
    type Request = kvrpcpb::ScanLockRequest;

    fn point(&self) -> Option<Point> {
        self.walk.next_point()
    }

    fn request(&self, route: &Route) -> kvrpcpb::ScanLockRequest {
        let (start_key, end_key) = self.walk.rest_in(route);
        kvrpcpb::ScanLockRequest {
            context: Some(self.context.clone()),
            max_version: self.version.0,
            start_key,
            end_key,
            limit: PAGE_LOCKS,
            bytes_max: PAGE_BYTES,
        }
    }

    fn on_answer(&mut self, route: &Route, answer: kvrpcpb::ScanLockResponse) {
        let rest = &answer.resume_key;
        match answer.locks.last() {
            Some(last) if !rest.is_empty() && route.bounds().contains(rest) => {
                self.walk.resume_from(successor(&last.key));
            }
            _ if answer.error.is_some() => {}
            _ => self.walk.finish_region(route),
        }
        self.answer = answer;
    }
}
