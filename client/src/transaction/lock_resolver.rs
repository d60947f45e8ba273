//! Resolves or waits for the conflicting locks of other transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::kvrpcpb;

use super::cluster::Cluster;
use super::commit::Refusal;
use super::convert;
use super::lock_status::{Decision, Fate, Lock, Requester};
use super::{Timestamp, TransactionError};
use crate::ReadFrom;
use crate::retry::Backoff;
use crate::routing::Point;

/// The state of lock resolution for one call.
#[derive(Debug)]
pub(crate) struct LockResolver {
    requester: Requester,
    /// The call's deadline.
    pub(crate) deadline: Duration,
    /// Transactions whose locks can be ignored.
    ignored: Vec<u64>,
    /// Transactions whose locked values are read as committed.
    committed: Vec<u64>,
    backoff: Backoff,
    /// The time at which the call first encountered a lock.
    since: Option<Duration>,
}

impl LockResolver {
    pub(crate) fn new(cluster: &Cluster, requester: Requester, deadline: Duration) -> LockResolver {
        LockResolver {
            requester,
            deadline,
            ignored: match requester {
                Requester::Validator { start, .. } => vec![start.0],
                Requester::Reader(_) | Requester::Writer(_) | Requester::SerializableWriter(_) => {
                    Vec::new()
                }
            },
            committed: Vec::new(),
            backoff: cluster.driver.backoff(),
            since: None,
        }
    }

    /// Returns a read request's context, including the known outcomes of encountered locks.
    pub(crate) fn context(&self, cluster: &Cluster) -> kvrpcpb::Context {
        kvrpcpb::Context {
            resolved_locks: self.ignored.clone(),
            committed_locks: self.committed.clone(),
            ..cluster.keyspace().context()
        }
    }

    /// Resolves or waits for the given locks, after which the request can be retried.
    ///
    /// # Errors
    /// Returns [`TransactionError::Locked`] if a lock still blocks the request when waiting must
    /// end, or the error of a failed call.
    pub(crate) async fn resolve(
        &mut self,
        cluster: &Cluster,
        locks: Vec<Lock>,
    ) -> Result<(), TransactionError> {
        let since = *self.since.get_or_insert(cluster.driver.now());
        let now = cluster.now(self.deadline).await?;
        let mut in_the_way = None;
        let mut by_transaction: BTreeMap<Timestamp, Vec<Lock>> = BTreeMap::new();
        for lock in locks {
            by_transaction.entry(lock.start).or_default().push(lock);
        }
        for (start, locks) in by_transaction {
            let lock = &locks[0];
            let pushes_beyond = self.requester.push_timestamp();
            let fate = cluster
                .check_status(
                    lock,
                    pushes_beyond,
                    now,
                    lock.is_expired(now),
                    self.deadline,
                )
                .await?;
            let waited = cluster.driver.now().saturating_sub(since);
            match self.requester.decide(lock, fate, now, waited) {
                Decision::Ignore => self.ignored.push(start.0),
                Decision::ReadThrough => self.committed.push(start.0),
                Decision::Resolve(commit) => {
                    let keys = locks.into_iter().map(|lock| lock.key).collect();
                    let commit = commit.filter(|_| !planted(Mutant::CommittedLockRolledBack));
                    cluster
                        .resolve_keys(start, commit, keys, self.deadline)
                        .await?;
                }
                Decision::Wait => in_the_way = Some(lock.clone()),
                Decision::GiveUp => return Err(locked_error(lock, now)),
            }
        }
        let Some(lock) = in_the_way else {
            return Ok(());
        };
        let until = cluster.driver.now() + self.backoff.next_wait();
        if until >= self.deadline {
            return Err(locked_error(&lock, now));
        }
        cluster.driver.sleep_until(until).await;
        Ok(())
    }
}

fn locked_error(lock: &Lock, now: Timestamp) -> TransactionError {
    TransactionError::Locked {
        key: lock.key.clone(),
        age: lock.age(now),
    }
}

impl Cluster {
    /// Checks a transaction's status at its primary key. Rolls it back if its TTL has expired by
    /// `now`.
    pub(crate) async fn check_status(
        &self,
        lock: &Lock,
        pushes_beyond: Timestamp,
        now: Timestamp,
        ends_missing: bool,
        deadline: Duration,
    ) -> Result<Fate, TransactionError> {
        let request = |_: &_| kvrpcpb::CheckTxnStatusRequest {
            context: Some(self.keyspace().context()),
            primary_key: lock.primary.clone(),
            lock_ts: lock.start.0,
            caller_start_ts: pushes_beyond.0,
            current_ts: now.0,
            rollback_if_not_exist: ends_missing,
            ..kvrpcpb::CheckTxnStatusRequest::default()
        };
        let primary = Point::At(lock.primary.clone());
        let (status, _) = self.driver.call(primary, deadline, request).await?;
        Ok(convert::transaction_status(status)?)
    }

    /// Commits or rolls back some keys of a transaction, as its primary key has decided.
    pub(crate) async fn resolve_keys(
        &self,
        start: Timestamp,
        commit: Option<Timestamp>,
        mut keys: Vec<Bytes>,
        deadline: Duration,
    ) -> Result<(), TransactionError> {
        keys.sort();
        let request = |keys: &[Bytes]| kvrpcpb::ResolveLockRequest {
            context: Some(self.keyspace().context()),
            start_version: start.0,
            commit_version: commit.unwrap_or(Timestamp::ZERO).0,
            keys: keys.to_vec(),
            ..kvrpcpb::ResolveLockRequest::default()
        };
        let answers = self
            .driver
            .call_all(ReadFrom::Leader, &keys, deadline, request)
            .await?;
        let refused = answers.into_iter().find_map(|(_, answer)| answer.error);
        match refused.map(convert::refusal_from_proto) {
            Some(refusal) => Err(refusal.into()),
            None => Ok(()),
        }
    }
}

/// Extracts the locks from the key errors of a response.
///
/// # Errors
/// Returns the first key error that is not a lock.
pub(crate) fn extract_locks(
    errors: impl IntoIterator<Item = kvrpcpb::KeyError>,
) -> Result<Vec<Lock>, TransactionError> {
    let lock = |error| match convert::refusal_from_proto(error) {
        Refusal::Locked(lock) => Ok(lock),
        refusal => Err(refusal.into()),
    };
    errors.into_iter().map(lock).collect()
}
