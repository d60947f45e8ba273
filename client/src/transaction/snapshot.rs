//! Reads at a fixed timestamp.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::check_key;
use tinykv_proto::kvrpcpb;

use super::cluster::Cluster;
use super::lock_resolver::{LockResolver, extract_locks};
use super::lock_status::Requester;
use super::scan::TransactionScan;
use super::{Timestamp, TransactionError};
use crate::ReadFrom;
use crate::batch::{READ_BYTES_MAX, sort_and_deduplicate};
use crate::range::Scan;
use crate::routing::Point;

/// A consistent view of all keys at one timestamp. It sees exactly the transactions that were
/// committed up to that timestamp.
///
/// A snapshot costs nothing to keep, and may be cloned.
#[derive(Clone, Debug)]
pub struct Snapshot {
    cluster: Arc<Cluster>,
    version: Timestamp,
    /// The start and the deadline of the transaction whose commit reads this snapshot.
    validator: Option<(Timestamp, Duration)>,
}

impl Snapshot {
    pub(crate) fn new(cluster: Arc<Cluster>, version: Timestamp) -> Snapshot {
        Snapshot {
            cluster,
            version,
            validator: None,
        }
    }

    /// Returns a snapshot of the same keys at another timestamp.
    pub(super) fn at(&self, version: Timestamp) -> Snapshot {
        Snapshot {
            version,
            ..self.clone()
        }
    }

    /// Lets the transaction that began at `start` read past its own locks, until one common deadline.
    pub(super) fn for_validation(self, start: Timestamp, deadline: Duration) -> Snapshot {
        Snapshot {
            validator: Some((start, deadline)),
            ..self
        }
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// Returns the snapshot's timestamp.
    pub fn timestamp(&self) -> Timestamp {
        self.version
    }

    /// Returns the value of a key, or `None` if the key does not exist.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, TransactionError> {
        let key = key.into();
        check_key(&key).map_err(crate::Error::from)?;
        let key = self.cluster.keyspace().add_prefix(&key);
        let mut resolver = self.resolver();
        loop {
            let context = resolver.context(&self.cluster);
            let request = |_: &_| kvrpcpb::GetRequest {
                context: Some(context.clone()),
                key: key.clone(),
                version: self.version.0,
                ..kvrpcpb::GetRequest::default()
            };
            let (point, deadline) = (Point::At(key.clone()), resolver.deadline);
            let (answer, _) = self.cluster.driver.call(point, deadline, request).await?;
            let Some(error) = answer.error else {
                return Ok((!answer.not_found).then_some(answer.value));
            };
            Box::pin(self.resolve_locks(&mut resolver, [error])).await?;
        }
    }

    /// Returns the keys that exist and their values, in key order.
    pub async fn batch_get(
        &self,
        keys: Vec<Bytes>,
    ) -> Result<Vec<(Bytes, Bytes)>, TransactionError> {
        keys.iter()
            .try_for_each(|key| check_key(key))
            .map_err(crate::Error::from)?;
        let keyspace = self.cluster.keyspace();
        let keys = keys.iter().map(|key| keyspace.add_prefix(key)).collect();
        let mut left = sort_and_deduplicate(keys);
        let mut found = Vec::new();
        let mut resolver = self.resolver();
        while !left.is_empty() {
            let context = resolver.context(&self.cluster);
            let request = |keys: &[Bytes]| kvrpcpb::BatchGetRequest {
                context: Some(context.clone()),
                keys: keys.to_vec(),
                version: self.version.0,
                bytes_max: READ_BYTES_MAX,
            };
            let (driver, deadline) = (&self.cluster.driver, resolver.deadline);
            let answers = driver
                .call_all(ReadFrom::Leader, &left, deadline, request)
                .await?;
            let mut errors = Vec::new();
            let mut locked = Vec::new();
            for (_, answer) in answers {
                errors.extend(answer.error);
                for pair in answer.pairs {
                    match pair.error {
                        None => found.push((pair.key, pair.value)),
                        Some(error) => {
                            errors.push(*error);
                            locked.push(pair.key);
                        }
                    }
                }
            }
            if !errors.is_empty() {
                self.resolve_locks(&mut resolver, errors).await?;
            }
            left = locked;
        }
        found.sort();
        Ok(found
            .into_iter()
            .map(|(key, value)| (keyspace.strip_prefix(&key), value))
            .collect())
    }

    /// Starts a scan. Nothing is read before [`TransactionScan::next`].
    pub fn scan(&self, scan: Scan) -> TransactionScan {
        TransactionScan::new(self.clone(), scan, None, None)
    }

    /// Creates the lock resolver for a read that starts now.
    pub(crate) fn resolver(&self) -> LockResolver {
        let (requester, deadline) = match self.validator {
            None => (Requester::Reader(self.version), self.cluster.deadline()),
            Some((start, deadline)) => (
                Requester::Validator {
                    start,
                    commit: self.version,
                },
                deadline,
            ),
        };
        LockResolver::new(&self.cluster, requester, deadline)
    }

    /// Resolves or waits for the locks that a read encountered.
    pub(crate) async fn resolve_locks(
        &self,
        resolver: &mut LockResolver,
        errors: impl IntoIterator<Item = kvrpcpb::KeyError>,
    ) -> Result<(), TransactionError> {
        let settled = match extract_locks(errors) {
            Ok(locks) => resolver.resolve(&self.cluster, locks).await,
            Err(error) => Err(error),
        };
        settled.map_err(|error| self.cluster.keyspace().strip_error_prefix(error))
    }
}
