//! Transactions over all keys, with snapshot isolation or serializable.
//!
//! The protocol is Percolator, as TiKV's clients implement it. The cores make the decisions and do
//! no I/O: [`writes`] merges a transaction's own writes into its reads, [`commit`] defines the
//! steps of a commit, and [`lock_status`] decides how to handle another transaction's lock. The other
//! modules send the resulting requests, with the same calls, routes and retries as raw keys.
//!
//! * [`cluster`], [`background`]: the state and the tasks shared by all transactions of a client.
//! * [`lock_resolver`]: resolves or waits for other transactions' locks.
//! * [`committer`]: executes a commit.
//! * [`reads`], [`validation`]: record and repeat the reads of a serializable transaction.
//! * [`held`], [`pessimistic`]: a transaction's locks, and those that it takes before its commit.
//! * [`TransactionClient`], [`Transaction`], [`Snapshot`]: the public API.

mod error;
mod timestamp;

pub(crate) mod commit;
pub(crate) mod lock_status;
mod reads;
pub(crate) mod writes;

mod background;
mod cluster;
mod committer;
mod convert;
mod held;
mod lock_resolver;
mod pessimistic;
mod validation;

mod destroy;
mod history;
mod inspect;
mod open;
mod range;
mod scan;
mod snapshot;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::debug;

use crate::simulation::Host;
use crate::watch::Source;
use crate::{Credentials, Options};
use cluster::Cluster;
use reads::{Digest, Reads};

pub(crate) use cluster::Keyspace;
pub use error::TransactionError;
pub use history::{History, Hold};
pub use inspect::{HeldLock, TransactionState};
pub(crate) use open::Mode;
pub use open::Transaction;
pub use scan::TransactionScan;
pub use snapshot::Snapshot;
pub use timestamp::Timestamp;

/// Options of a transaction client. The defaults suit most programs.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TransactionOptions {
    /// The time limit of a call, including all lookups, attempts and waits. For
    /// [`TransactionClient::transaction`], it limits the period in which retries may start.
    pub deadline: Duration,
    /// The keyspace that contains the keys. With `None`, keys have no keyspace prefix.
    pub keyspace: Option<String>,
    /// TLS and an identity.
    pub credentials: Credentials,
}

impl Default for TransactionOptions {
    fn default() -> TransactionOptions {
        TransactionOptions {
            deadline: Options::default().deadline,
            keyspace: None,
            credentials: Credentials::default(),
        }
    }
}

impl TransactionOptions {
    /// Sets the deadline.
    pub fn deadline(self, deadline: Duration) -> TransactionOptions {
        TransactionOptions { deadline, ..self }
    }

    /// Sets the TLS configuration and the identity.
    pub fn credentials(self, credentials: Credentials) -> TransactionOptions {
        TransactionOptions {
            credentials,
            ..self
        }
    }

    /// Sets the keyspace. `DEFAULT` always exists.
    pub fn keyspace(self, name: impl Into<String>) -> TransactionOptions {
        let keyspace = Some(name.into());
        TransactionOptions { keyspace, ..self }
    }
}

/// A client for transactions. A transaction reads any number of keys from one snapshot and writes
/// them atomically, across all regions.
///
/// One client per program is enough. Cloning is cheap, and clones share connections and routes. The
/// client belongs to the runtime in which it was created. Its keys are separate from those of
/// [`RawClient`](crate::RawClient): neither sees the other's writes.
///
/// Transactions use snapshot isolation. If two concurrent transactions write the same key, one
/// fails. If each only reads what the other writes, both commit (write skew), unless they are
/// [serializable](TransactionClient::serializable).
#[derive(Clone, Debug)]
pub struct TransactionClient {
    pub(crate) cluster: Arc<Cluster>,
    is_serializable: bool,
}

impl TransactionClient {
    /// Connects to a cluster, given the `host:port` addresses of some or all placement members.
    /// [`ClientBuilder`](crate::ClientBuilder) is the usual way to connect. Fails if no
    /// member responds before the deadline.
    pub async fn connect(
        placements: &[String],
        options: TransactionOptions,
    ) -> Result<TransactionClient, TransactionError> {
        let cluster = Cluster::connect(placements, options).await?;
        Ok(TransactionClient {
            cluster,
            is_serializable: false,
        })
    }

    pub(crate) fn simulated(host: Arc<dyn Host>, seed: u64, limit: Duration) -> TransactionClient {
        let cluster = Cluster::simulated(host, seed, limit);
        TransactionClient {
            cluster,
            is_serializable: false,
        }
    }

    pub(crate) fn feed_source(&self) -> Source {
        self.cluster.feed_source()
    }

    /// Returns a clone of the client with another deadline.
    #[must_use]
    pub fn with_options(&self, options: Options) -> TransactionClient {
        TransactionClient {
            cluster: self.cluster.with_limit(options.deadline),
            is_serializable: self.is_serializable,
        }
    }

    /// Returns a clone of the client whose transactions are serializable. Each acts as if it ran alone at
    /// its commit timestamp, so there is no write skew, and no key appears in a range that it has scanned.
    /// Transactions without this option can still have both anomalies themselves.
    ///
    /// The commit repeats the reads within its deadline, and fails with
    /// [`TransactionError::ReadConflict`] if a result differs. Readers of the written keys wait meanwhile.
    /// A scan counts as far as it was consumed. A transaction has no further cost if it only reads, or if it
    /// reads only keys that it writes or locks.
    ///
    /// All values that a transaction returns belong to one state, also if it never commits. That holds for
    /// [`begin`](TransactionClient::begin) too; there, the program itself starts again after an error that
    /// [is retryable](TransactionError::is_retryable).
    #[must_use]
    pub fn serializable(&self) -> TransactionClient {
        TransactionClient {
            is_serializable: true,
            ..self.clone()
        }
    }

    /// Runs `body` in a transaction and commits it. After a conflict, `body` is run again in a new
    /// transaction, so it should have no other side effects. A transaction that may have been
    /// committed is never retried.
    ///
    /// ```no_run
    /// # async fn example(client: tinykv_client::TransactionClient) -> Result<(), tinykv_client::TransactionError> {
    /// let visits = client.transaction(async |transaction| {
    ///     let before = transaction.get("visits").await?;
    ///     let visits = before.map_or(0, |value| value.len()) + 1;
    ///     transaction.put("visits", "x".repeat(visits));
    ///     Ok(visits)
    /// });
    /// println!("visit number {}", visits.await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns the error of `body` or of the commit. A conflict is returned only if it persists
    /// until the deadline.
    pub async fn transaction<T, F>(
        &self,
        body: impl FnMut(Transaction) -> F,
    ) -> Result<T, TransactionError>
    where
        F: Future<Output = Result<T, TransactionError>>,
    {
        self.run(Mode::Optimistic, body, Transaction::retry_cause)
            .await
    }

    /// Like `transaction`, but runs a [pessimistic](TransactionClient::begin_pessimistic)
    /// transaction.
    pub async fn pessimistic_transaction<T, F>(
        &self,
        body: impl FnMut(Transaction) -> F,
    ) -> Result<T, TransactionError>
    where
        F: Future<Output = Result<T, TransactionError>>,
    {
        self.run(Mode::Pessimistic, body, Transaction::retry_cause)
            .await
    }

    /// Like `transaction`, but `body` returns the program's own error, which rolls the transaction back.
    /// It is retried only if one of the transaction's own calls has failed with a conflict.
    pub async fn try_transaction<T, E, F>(&self, body: impl FnMut(Transaction) -> F) -> Result<T, E>
    where
        E: From<TransactionError>,
        F: Future<Output = Result<T, E>>,
    {
        self.run(Mode::Optimistic, body, |it, _| it.conflict())
            .await
    }

    /// Like `try_transaction`, but runs a [pessimistic](TransactionClient::begin_pessimistic) transaction.
    pub async fn try_pessimistic_transaction<T, E, F>(
        &self,
        body: impl FnMut(Transaction) -> F,
    ) -> Result<T, E>
    where
        E: From<TransactionError>,
        F: Future<Output = Result<T, E>>,
    {
        self.run(Mode::Pessimistic, body, |it, _| it.conflict())
            .await
    }

    async fn run<T, E, F>(
        &self,
        mode: Mode,
        mut body: impl FnMut(Transaction) -> F,
        retry_cause: fn(&Transaction, &E) -> Option<&'static str>,
    ) -> Result<T, E>
    where
        E: From<TransactionError>,
        F: Future<Output = Result<T, E>>,
    {
        let mut next_retry = self.retry_times();
        loop {
            let transaction = self.open(mode).await?;
            let (cause, error) = match body(transaction.share()).await {
                Ok(value) => match transaction.finish().await {
                    Ok(_) => return Ok(value),
                    Err(error) => (error.retry_cause(), error.into()),
                },
                Err(error) => (retry_cause(&transaction, &error), error),
            };
            drop(transaction);
            let time = cause.and_then(&mut next_retry).ok_or(error)?;
            self.sleep_until(time).await;
        }
    }

    /// Returns a function that takes the cause of each retry, traces it, and returns its time. It returns
    /// `None` if that is past the deadline.
    pub(crate) fn retry_times(&self) -> impl FnMut(&'static str) -> Option<Duration> {
        let driver = &self.cluster.driver;
        let (deadline, mut backoff) = (self.cluster.deadline(), driver.backoff());
        let mut runs = 0_u64;
        move |cause| {
            runs += 1;
            let time = Some(driver.now() + backoff.next_wait()).filter(|it| *it < deadline);
            time.inspect(|_| debug!(cause, runs, "a transaction is retried"))
        }
    }

    pub(crate) async fn sleep_until(&self, time: Duration) {
        self.cluster.driver.sleep_until(time).await;
    }

    /// Begins a transaction. It sees everything that was committed before.
    pub async fn begin(&self) -> Result<Transaction, TransactionError> {
        self.open(Mode::Optimistic).await
    }

    /// Begins a pessimistic transaction, whose [`Transaction::get_for_update`] locks a key
    /// immediately. Transactions that need the same key then wait for each other instead of
    /// retrying. The locks are kept alive for [`TransactionOptions::deadline`].
    pub async fn begin_pessimistic(&self) -> Result<Transaction, TransactionError> {
        self.open(Mode::Pessimistic).await
    }

    pub(crate) async fn open(&self, mode: Mode) -> Result<Transaction, TransactionError> {
        let began = self.cluster.driver.now();
        let seed = (self.is_serializable).then(|| Digest(self.cluster.driver.random()));
        let snapshot = self.snapshot().await?;
        let reads = seed.map(|seed| Reads::new(snapshot.timestamp(), seed));
        Ok(Transaction::new(snapshot, began, mode, reads))
    }

    /// Returns the newest value of a key, or `None` if the key does not exist. This takes one call,
    /// whereas reading from a new snapshot takes two.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, TransactionError> {
        let newest = Snapshot::new(self.cluster.clone(), Timestamp::MAX);
        newest.get(key).await
    }

    /// Returns a snapshot of all keys at the current time.
    pub async fn snapshot(&self) -> Result<Snapshot, TransactionError> {
        let now = self.now().await?;
        Ok(Snapshot::new(self.cluster.clone(), now))
    }

    /// Returns a snapshot of all keys at a timestamp, such as that of a commit.
    pub async fn snapshot_at(&self, at: Timestamp) -> Result<Snapshot, TransactionError> {
        self.cluster
            .advance_past(at, self.cluster.deadline())
            .await?;
        Ok(Snapshot::new(self.cluster.clone(), at))
    }

    /// Returns a snapshot of all keys as they were `ago` before now.
    pub async fn snapshot_ago(&self, ago: Duration) -> Result<Snapshot, TransactionError> {
        let now = self.now().await?;
        Ok(Snapshot::new(self.cluster.clone(), now.before(ago)))
    }

    /// Returns a new timestamp, later than that of every earlier commit.
    pub async fn now(&self) -> Result<Timestamp, TransactionError> {
        Ok(self.cluster.now(self.cluster.deadline()).await?)
    }
}
