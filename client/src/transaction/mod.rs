//! Transactions over all keys, with snapshot isolation.
//!
//! The protocol is Percolator's, as TiKV's clients speak it. The cores decide and do no I/O: [`writes`] merges
//! what a transaction has written into what it reads, [`commit`] has the steps of a commit, and [`fate`] what
//! to do about the lock of another transaction. The rest sends what they say, by the calls, routes and retries
//! that raw keys have, too.
//!
//! * [`timestamps`]: drawn from placement, many callers at a time.
//! * [`cluster`]: what all transactions of a client share.
//! * [`lock_resolver`]: has other transactions finished, or waits for them.
//! * [`committer`]: carries out a commit.
//! * [`held`], [`pessimistic`]: the locks of a transaction, and those that it takes before its commit.
//! * [`TransactionClient`], [`Transaction`], [`Snapshot`]: what programs use.

mod error;
mod timestamp;

pub(crate) mod commit;
pub(crate) mod fate;
mod writes;

mod cluster;
mod committer;
mod convert;
mod held;
mod lock_resolver;
mod pessimistic;
mod timestamp_stream;
mod timestamps;

mod destroy;
mod history;
mod inspect;
mod open;
mod scan;
mod snapshot;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep_until;

use crate::{Credentials, Options};
use cluster::Cluster;
use open::Mode;

pub use error::TransactionError;
pub use history::{History, Hold};
pub use inspect::{HeldLock, TransactionState};
pub use open::Transaction;
pub use scan::TransactionScan;
pub use snapshot::Snapshot;
pub use timestamp::Timestamp;

/// What can be set for a client of transactions. The defaults are good for most.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TransactionOptions {
    /// How long a call may take with all its look-ups, attempts and waits; for
    /// [`TransactionClient::transaction`], how long after its beginning it is still run again.
    pub deadline: Duration,
    /// The keyspace in which the keys lie. Without one they lie beside all keyspaces.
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
    /// The same with another deadline.
    pub fn deadline(self, deadline: Duration) -> TransactionOptions {
        TransactionOptions { deadline, ..self }
    }

    /// The same with TLS and an identity.
    pub fn credentials(self, credentials: Credentials) -> TransactionOptions {
        TransactionOptions {
            credentials,
            ..self
        }
    }

    /// The same for the keys of a keyspace; `DEFAULT` always exists.
    pub fn keyspace(self, name: impl Into<String>) -> TransactionOptions {
        let keyspace = Some(name.into());
        TransactionOptions { keyspace, ..self }
    }
}

/// A client for transactions: any number of keys, wherever they lie, are read as of one moment and written
/// together.
///
/// A program needs one. Cloning it is cheap, and clones share connections and routes. It belongs to the
/// runtime in which it was made. Its keys are not those of [`RawClient`](crate::RawClient): neither sees what
/// the other writes.
///
/// Transactions are isolated as snapshots. Of two that write the same key at the same time one fails. Two that
/// only read what the other one writes are both committed.
#[derive(Clone, Debug)]
pub struct TransactionClient {
    cluster: Arc<Cluster>,
}

impl TransactionClient {
    /// A client of the cluster whose placement driver has these members, `host:port` each
    /// ([`PlacementAddresses`](crate::PlacementAddresses) checks them before); some of them are
    /// enough. Fails if none answers before the deadline.
    pub async fn connect(
        placements: &[String],
        options: TransactionOptions,
    ) -> Result<TransactionClient, TransactionError> {
        let cluster = Cluster::connect(placements, options).await?;
        Ok(TransactionClient { cluster })
    }

    /// Runs a transaction and commits it. After a conflict with another one it is run again from its
    /// beginning, so `body` should do nothing but read and write by its transaction. It is never run again if
    /// it may have been committed.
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
    /// What `body` returns, or how the commit failed; a conflict only if it lasts until the deadline.
    pub async fn transaction<T, F>(
        &self,
        body: impl FnMut(Transaction) -> F,
    ) -> Result<T, TransactionError>
    where
        F: Future<Output = Result<T, TransactionError>>,
    {
        self.run(Mode::Optimistic, body).await
    }

    /// The same with a [pessimistic](TransactionClient::begin_pessimistic) transaction.
    pub async fn pessimistic_transaction<T, F>(
        &self,
        body: impl FnMut(Transaction) -> F,
    ) -> Result<T, TransactionError>
    where
        F: Future<Output = Result<T, TransactionError>>,
    {
        self.run(Mode::Pessimistic, body).await
    }

    async fn run<T, F>(
        &self,
        mode: Mode,
        mut body: impl FnMut(Transaction) -> F,
    ) -> Result<T, TransactionError>
    where
        F: Future<Output = Result<T, TransactionError>>,
    {
        let deadline = self.cluster.deadline();
        let mut backoff = self.cluster.driver.backoff();
        loop {
            let transaction = self.open(mode).await?;
            let ended = match body(transaction.share()).await {
                Ok(value) => transaction.finish().await.map(|_| value),
                Err(error) => Err(error),
            };
            drop(transaction);
            let clock = self.cluster.driver.clock;
            let until = clock.now() + backoff.next_wait();
            match ended {
                Err(error) if error.is_retryable() && until < deadline => {}
                ended => return ended,
            }
            sleep_until(clock.instant(until)).await;
        }
    }

    /// Begins a transaction. It sees everything that was committed before.
    pub async fn begin(&self) -> Result<Transaction, TransactionError> {
        self.open(Mode::Optimistic).await
    }

    /// Begins a transaction whose [`Transaction::get_for_update`] locks a key at once: transactions that want the
    /// same key take turns instead of running again. The locks are kept alive for [`TransactionOptions::deadline`].
    pub async fn begin_pessimistic(&self) -> Result<Transaction, TransactionError> {
        self.open(Mode::Pessimistic).await
    }

    async fn open(&self, mode: Mode) -> Result<Transaction, TransactionError> {
        let began = self.cluster.driver.clock.now();
        Ok(Transaction::new(self.snapshot().await?, began, mode))
    }

    /// The newest value of a key, if it has one. It takes one call, where a snapshot takes two.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, TransactionError> {
        let newest = Snapshot::new(self.cluster.clone(), Timestamp::MAX);
        newest.get(key).await
    }

    /// All keys as they are now.
    pub async fn snapshot(&self) -> Result<Snapshot, TransactionError> {
        let now = self.now().await?;
        Ok(Snapshot::new(self.cluster.clone(), now))
    }

    /// All keys as they were at a moment, such as that of a commit.
    pub async fn snapshot_at(&self, at: Timestamp) -> Result<Snapshot, TransactionError> {
        self.cluster.pass(at, self.cluster.deadline()).await?;
        Ok(Snapshot::new(self.cluster.clone(), at))
    }

    /// All keys as they were so long ago.
    pub async fn snapshot_ago(&self, ago: Duration) -> Result<Snapshot, TransactionError> {
        let now = self.now().await?;
        Ok(Snapshot::new(self.cluster.clone(), now.before(ago)))
    }

    /// The present in the order of all transactions: later than everything that was committed before.
    pub async fn now(&self) -> Result<Timestamp, TransactionError> {
        Ok(self.cluster.now(self.cluster.deadline()).await?)
    }
}
