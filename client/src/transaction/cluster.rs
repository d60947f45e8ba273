//! The state shared by a client's transactions: the driver and the keyspace.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tinykv_keys::{KeyView, KeyspaceMode, keyspace_prefix};
use tinykv_proto::feed::Family;
use tinykv_proto::keyspacepb::LoadKeyspaceRequest;
use tinykv_proto::kvrpcpb;

use super::background::Background;
use super::{Timestamp, TransactionError, TransactionOptions};
use crate::error::{Error, Reason};
use crate::shell::Driver;
use crate::simulation::Host;
use crate::watch::Source;

/// The state shared by all transactions of a client.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) driver: Arc<Driver>,
    keyspace: Keyspace,
    /// The time limit of a call.
    pub(crate) limit: Duration,
    pub(super) background: Arc<Background>,
}

/// The keyspace that contains a client's keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Keyspace {
    /// The prefix of every key; empty without a keyspace.
    pub(crate) prefix: Bytes,
}

impl Cluster {
    /// Connects by looking up the keyspace, if one is configured, and a first region.
    pub(crate) async fn connect(
        placements: &[String],
        options: TransactionOptions,
    ) -> Result<Arc<Cluster>, TransactionError> {
        let driver = Driver::new(placements, KeyView::Encoded, None, options.credentials);
        let deadline = driver.deadline_after(options.deadline);
        let keyspace = match options.keyspace {
            Some(name) => Keyspace::load(&driver, name, deadline).await?,
            None => Keyspace::default(),
        };
        driver.connect(deadline).await?;
        Ok(Cluster::new(driver, keyspace, options.deadline))
    }

    /// Creates the state of a client that runs in the simulator.
    pub(crate) fn simulated(host: Arc<dyn Host>, seed: u64, limit: Duration) -> Arc<Cluster> {
        let driver = Driver::simulated(host, KeyView::Encoded, seed);
        Cluster::new(driver, Keyspace::default(), limit)
    }

    fn new(driver: Driver, keyspace: Keyspace, limit: Duration) -> Arc<Cluster> {
        let driver = Arc::new(driver);
        Arc::new(Cluster {
            background: Arc::new(Background::new(&driver)),
            driver,
            keyspace,
            limit,
        })
    }

    /// Returns the same client with another time limit for calls.
    pub(super) fn with_limit(&self, limit: Duration) -> Arc<Cluster> {
        Arc::new(Cluster {
            driver: Arc::clone(&self.driver),
            keyspace: self.keyspace.clone(),
            limit,
            background: Arc::clone(&self.background),
        })
    }

    /// Returns the deadline of a call that starts now.
    pub(crate) fn deadline(&self) -> Duration {
        self.driver.deadline_after(self.limit)
    }

    /// Returns a timestamp later than all those allocated before this call.
    pub(crate) async fn now(&self, deadline: Duration) -> Result<Timestamp, Error> {
        self.driver.timestamp(deadline).await
    }

    /// Ensures that all future commits have timestamps later than `at`.
    pub(crate) async fn advance_past(
        &self,
        at: Timestamp,
        deadline: Duration,
    ) -> Result<(), Error> {
        if self.driver.timestamps.latest() < at {
            self.now(deadline).await?;
        }
        Ok(())
    }

    pub(crate) fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    pub(crate) fn feed_source(&self) -> Source {
        let (driver, keyspace) = (Arc::clone(&self.driver), self.keyspace.clone());
        Source::new(driver, Family::Transactional, keyspace, self.limit)
    }
}

impl Keyspace {
    async fn load(
        driver: &Driver,
        name: String,
        deadline: Duration,
    ) -> Result<Keyspace, TransactionError> {
        let request = LoadKeyspaceRequest {
            name: name.clone(),
            ..LoadKeyspaceRequest::default()
        };
        let id = match driver.call_placement(request, deadline).await {
            Ok(answer) => answer.keyspace.map(|keyspace| keyspace.id),
            Err(Error::DefinitelyNot {
                reason: Reason::Unknown { .. },
                ..
            }) => None,
            Err(error) => return Err(error.into()),
        };
        let prefix = id.and_then(|id| keyspace_prefix(KeyspaceMode::Transactional, id));
        let prefix = prefix.ok_or(TransactionError::NoKeyspace { name })?;
        Ok(Keyspace {
            prefix: Bytes::copy_from_slice(&prefix),
        })
    }

    /// Adds the keyspace prefix to a key.
    pub(crate) fn add_prefix(&self, key: &Bytes) -> Bytes {
        if self.prefix.is_empty() {
            key.clone()
        } else {
            Bytes::from([&self.prefix[..], key].concat())
        }
    }

    /// Adds the keyspace prefix to a range's end. An empty end becomes the end of the keyspace.
    pub(crate) fn add_prefix_to_end(&self, end: &Bytes) -> Bytes {
        if end.is_empty() {
            crate::range::prefix_end(&self.prefix)
        } else {
            self.add_prefix(end)
        }
    }

    /// Strips the keyspace prefix from a stored key.
    pub(crate) fn strip_prefix(&self, key: &Bytes) -> Bytes {
        if key.starts_with(&self.prefix) {
            key.slice(self.prefix.len()..)
        } else {
            key.clone()
        }
    }

    /// Strips the prefix from a bound within the keyspace. The keyspace's end becomes empty.
    pub(crate) fn strip_bound_prefix(&self, mut bound: Bytes) -> Bytes {
        if !bound.starts_with(&self.prefix) {
            return Bytes::new();
        }
        bound.advance(self.prefix.len());
        bound
    }

    /// Strips the keyspace prefix from the key in an error.
    pub(crate) fn strip_error_prefix(&self, mut error: TransactionError) -> TransactionError {
        if let TransactionError::WriteConflict { key }
        | TransactionError::Locked { key, .. }
        | TransactionError::Deadlock { key }
        | TransactionError::NotLocked { key }
        | TransactionError::AlreadyExists { key } = &mut error
        {
            *key = self.strip_prefix(key);
        }
        error
    }

    /// Returns a request context with the API version for this keyspace.
    pub(crate) fn context(&self) -> kvrpcpb::Context {
        let api_version = if self.prefix.is_empty() {
            kvrpcpb::ApiVersion::V1
        } else {
            kvrpcpb::ApiVersion::V2
        };
        kvrpcpb::Context {
            api_version: api_version.into(),
            ..kvrpcpb::Context::default()
        }
    }
}
