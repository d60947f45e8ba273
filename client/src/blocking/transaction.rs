//! MVCC transactions.

use std::time::Duration;

use bytes::Bytes;

use super::Admin;
use super::worker::Worker;
use crate::transaction::Mode;
use crate::transaction::writes::Next;
use crate::{ClientBuilder, Options, Scan, Timestamp, TransactionError, TransactionScan};

/// A blocking [`crate::TransactionClient`]. Closures run on the calling thread. Call
/// [`TransactionClient::settle`] before the last handle is dropped.
#[derive(Clone, Debug)]
pub struct TransactionClient {
    inner: crate::TransactionClient,
    worker: Worker,
}

/// A blocking [`crate::Transaction`].
#[derive(Debug)]
pub struct Transaction {
    inner: crate::Transaction,
    worker: Worker,
}

/// A blocking [`crate::Snapshot`].
#[derive(Clone, Debug)]
pub struct Snapshot {
    inner: crate::Snapshot,
    worker: Worker,
}

/// An iterator over the pairs of a [`TransactionScan`]. It treats errors like [`super::Pairs`].
#[derive(Debug)]
pub struct TransactionPairs {
    /// `None` only while a page is being read.
    scan: Option<Box<TransactionScan>>,
    worker: Worker,
}

impl ClientBuilder {
    /// Connects a client for MVCC transactions that needs no async runtime.
    ///
    /// # Errors
    /// Fails like [`ClientBuilder::connect_transactional`], or if the network thread cannot be started.
    #[inline]
    pub fn connect_transactional_blocking(self) -> Result<TransactionClient, TransactionError> {
        let worker = Worker::start()?;
        let inner = worker.wait(self.connect_transactional())?;
        Ok(TransactionClient { inner, worker })
    }
}

impl TransactionClient {
    /// See [`crate::TransactionClient::admin`].
    pub fn admin(&self) -> Admin {
        Admin {
            inner: self.inner.admin(),
            worker: self.worker.clone(),
        }
    }

    /// See [`crate::TransactionClient::with_options`].
    #[must_use]
    pub fn with_options(&self, options: Options) -> TransactionClient {
        TransactionClient {
            inner: self.inner.with_options(options),
            worker: self.worker.clone(),
        }
    }

    /// See [`crate::TransactionClient::serializable`].
    #[must_use]
    pub fn serializable(&self) -> TransactionClient {
        TransactionClient {
            inner: self.inner.serializable(),
            worker: self.worker.clone(),
        }
    }

    /// See [`crate::TransactionClient::transaction`].
    pub fn transaction<T>(
        &self,
        body: impl FnMut(&Transaction) -> Result<T, TransactionError>,
    ) -> Result<T, TransactionError> {
        self.run(Mode::Optimistic, body, crate::Transaction::retry_cause)
    }

    /// See [`crate::TransactionClient::pessimistic_transaction`].
    pub fn pessimistic_transaction<T>(
        &self,
        body: impl FnMut(&Transaction) -> Result<T, TransactionError>,
    ) -> Result<T, TransactionError> {
        self.run(Mode::Pessimistic, body, crate::Transaction::retry_cause)
    }

    /// See [`crate::TransactionClient::try_transaction`].
    pub fn try_transaction<T, E: From<TransactionError>>(
        &self,
        body: impl FnMut(&Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        self.run(Mode::Optimistic, body, |it, _| it.conflict())
    }

    /// See [`crate::TransactionClient::try_pessimistic_transaction`].
    pub fn try_pessimistic_transaction<T, E: From<TransactionError>>(
        &self,
        body: impl FnMut(&Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        self.run(Mode::Pessimistic, body, |it, _| it.conflict())
    }

    /// See [`crate::TransactionClient::begin`].
    #[inline]
    pub fn begin(&self) -> Result<Transaction, TransactionError> {
        self.open(Mode::Optimistic)
    }

    /// See [`crate::TransactionClient::begin_pessimistic`].
    #[inline]
    pub fn begin_pessimistic(&self) -> Result<Transaction, TransactionError> {
        self.open(Mode::Pessimistic)
    }

    /// See [`crate::TransactionClient::get`].
    pub fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, TransactionError> {
        let (inner, key) = (self.inner.clone(), key.into());
        self.worker.wait(async move { inner.get(key).await })
    }

    /// See [`crate::TransactionClient::delete_range`].
    pub fn delete_range(
        &self,
        lower: impl Into<Bytes>,
        upper: impl Into<Bytes>,
    ) -> Result<u64, TransactionError> {
        let (inner, lower, upper) = (self.inner.clone(), lower.into(), upper.into());
        self.worker
            .wait(async move { inner.delete_range(lower, upper).await })
    }

    /// See [`crate::TransactionClient::delete_prefix`].
    pub fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, TransactionError> {
        let (inner, prefix) = (self.inner.clone(), prefix.into());
        self.worker
            .wait(async move { inner.delete_prefix(prefix).await })
    }

    /// See [`crate::TransactionClient::snapshot`].
    #[inline]
    pub fn snapshot(&self) -> Result<Snapshot, TransactionError> {
        let inner = self.inner.clone();
        let inner = self.worker.wait(async move { inner.snapshot().await })?;
        Ok(Snapshot {
            inner,
            worker: self.worker.clone(),
        })
    }

    /// See [`crate::TransactionClient::snapshot_at`].
    #[inline]
    pub fn snapshot_at(&self, at: Timestamp) -> Result<Snapshot, TransactionError> {
        let inner = self.inner.clone();
        let inner = self
            .worker
            .wait(async move { inner.snapshot_at(at).await })?;
        Ok(Snapshot {
            inner,
            worker: self.worker.clone(),
        })
    }

    /// See [`crate::TransactionClient::snapshot_ago`].
    #[inline]
    pub fn snapshot_ago(&self, ago: Duration) -> Result<Snapshot, TransactionError> {
        let inner = self.inner.clone();
        let inner = self
            .worker
            .wait(async move { inner.snapshot_ago(ago).await })?;
        Ok(Snapshot {
            inner,
            worker: self.worker.clone(),
        })
    }

    /// See [`crate::TransactionClient::now`].
    #[inline]
    pub fn now(&self) -> Result<Timestamp, TransactionError> {
        let inner = self.inner.clone();
        self.worker.wait(async move { inner.now().await })
    }

    /// See [`crate::TransactionClient::settle`].
    #[inline]
    pub fn settle(&self) {
        let inner = self.inner.clone();
        self.worker.wait(async move { inner.settle().await });
    }

    #[inline]
    fn open(&self, mode: Mode) -> Result<Transaction, TransactionError> {
        let inner = self.inner.clone();
        let inner = self.worker.wait(async move { inner.open(mode).await })?;
        Ok(Transaction {
            inner,
            worker: self.worker.clone(),
        })
    }

    fn run<T, E: From<TransactionError>>(
        &self,
        mode: Mode,
        mut body: impl FnMut(&Transaction) -> Result<T, E>,
        retry_cause: fn(&crate::Transaction, &E) -> Option<&'static str>,
    ) -> Result<T, E> {
        let mut next_retry = self.inner.retry_times();
        loop {
            let transaction = self.open(mode)?;
            let (cause, error) = match body(&transaction) {
                Ok(value) => match transaction.commit() {
                    Ok(_) => return Ok(value),
                    Err(error) => (error.retry_cause(), error.into()),
                },
                Err(error) => {
                    let cause = retry_cause(&transaction.inner, &error);
                    transaction.rollback();
                    (cause, error)
                }
            };
            let (time, inner) = (
                cause.and_then(&mut next_retry).ok_or(error)?,
                self.inner.clone(),
            );
            self.worker
                .wait(async move { inner.sleep_until(time).await });
        }
    }
}

impl Transaction {
    /// See [`crate::Transaction::timestamp`].
    pub fn timestamp(&self) -> Timestamp {
        self.inner.timestamp()
    }

    /// See [`crate::Transaction::get`].
    pub fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, TransactionError> {
        let (inner, key) = (self.inner.share(), key.into());
        self.worker.wait(async move { inner.get(key).await })
    }

    /// See [`crate::Transaction::batch_get`].
    #[inline]
    pub fn batch_get(&self, keys: Vec<Bytes>) -> Result<Vec<(Bytes, Bytes)>, TransactionError> {
        let inner = self.inner.share();
        self.worker.wait(async move { inner.batch_get(keys).await })
    }

    /// See [`crate::Transaction::scan`].
    pub fn scan(&self, scan: Scan) -> TransactionPairs {
        TransactionPairs {
            scan: Some(Box::new(self.inner.scan(scan))),
            worker: self.worker.clone(),
        }
    }

    /// See [`crate::Transaction::count`].
    pub fn count(
        &self,
        lower: impl Into<Bytes>,
        upper: impl Into<Bytes>,
    ) -> Result<u64, TransactionError> {
        let (inner, lower, upper) = (self.inner.share(), lower.into(), upper.into());
        self.worker
            .wait(async move { inner.count(lower, upper).await })
    }

    /// See [`crate::Transaction::count_prefix`].
    pub fn count_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, TransactionError> {
        let (inner, prefix) = (self.inner.share(), prefix.into());
        self.worker
            .wait(async move { inner.count_prefix(prefix).await })
    }

    /// See [`crate::Transaction::get_for_update`].
    pub fn get_for_update(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, TransactionError> {
        let (inner, key) = (self.inner.share(), key.into());
        self.worker
            .wait(async move { inner.get_for_update(key).await })
    }

    /// See [`crate::Transaction::lock`].
    #[inline]
    pub fn lock(&self, keys: Vec<Bytes>) -> Result<(), TransactionError> {
        let inner = self.inner.share();
        self.worker.wait(async move { inner.lock(keys).await })
    }

    /// See [`crate::Transaction::put`].
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.inner.put(key, value);
    }

    /// See [`crate::Transaction::insert`].
    pub fn insert(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.inner.insert(key, value);
    }

    /// See [`crate::Transaction::delete`].
    pub fn delete(&self, key: impl Into<Bytes>) {
        self.inner.delete(key);
    }

    /// See [`crate::Transaction::delete_prefix`].
    pub fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, TransactionError> {
        let (inner, prefix) = (self.inner.share(), prefix.into());
        self.worker
            .wait(async move { inner.delete_prefix(prefix).await })
    }

    /// See [`crate::Transaction::commit`].
    #[inline]
    pub fn commit(self) -> Result<Timestamp, TransactionError> {
        self.worker.wait(self.inner.commit())
    }

    /// See [`crate::Transaction::rollback`].
    pub fn rollback(self) {
        self.inner.rollback();
    }
}

impl Snapshot {
    /// See [`crate::Snapshot::timestamp`].
    pub fn timestamp(&self) -> Timestamp {
        self.inner.timestamp()
    }

    /// See [`crate::Snapshot::get`].
    pub fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, TransactionError> {
        let (inner, key) = (self.inner.clone(), key.into());
        self.worker.wait(async move { inner.get(key).await })
    }

    /// See [`crate::Snapshot::batch_get`].
    #[inline]
    pub fn batch_get(&self, keys: Vec<Bytes>) -> Result<Vec<(Bytes, Bytes)>, TransactionError> {
        let inner = self.inner.clone();
        self.worker.wait(async move { inner.batch_get(keys).await })
    }

    /// See [`crate::Snapshot::count`].
    pub fn count(
        &self,
        lower: impl Into<Bytes>,
        upper: impl Into<Bytes>,
    ) -> Result<u64, TransactionError> {
        let (inner, lower, upper) = (self.inner.clone(), lower.into(), upper.into());
        self.worker
            .wait(async move { inner.count(lower, upper).await })
    }

    /// See [`crate::Snapshot::count_prefix`].
    pub fn count_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, TransactionError> {
        let (inner, prefix) = (self.inner.clone(), prefix.into());
        self.worker
            .wait(async move { inner.count_prefix(prefix).await })
    }

    /// See [`crate::Snapshot::scan`].
    pub fn scan(&self, scan: Scan) -> TransactionPairs {
        TransactionPairs {
            scan: Some(Box::new(self.inner.scan(scan))),
            worker: self.worker.clone(),
        }
    }
}

impl Iterator for TransactionPairs {
    type Item = Result<(Bytes, Bytes), TransactionError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if let Next::Pair(key, value) = self.scan.as_mut()?.next_buffered() {
            return Some(Ok((key, value)));
        }
        let mut scan = self.scan.take()?;
        let (next, scan) = self.worker.wait(async move { (scan.next().await, scan) });
        self.scan = Some(scan);
        next.transpose()
    }
}
