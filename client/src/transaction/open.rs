//! An open transaction.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::committer::Committer;
use super::held::{Holder, LockSet};
use super::pessimistic::PessimisticLocks;
use super::reads::Reads;
use super::scan::TransactionScan;
use super::snapshot::Snapshot;
use super::validation::{self, Validation};
use super::writes::{Mutation, Writes, choose_primary};
use super::{Timestamp, TransactionError};
use crate::error::Error;
use crate::range::Scan;

/// A transaction. It reads from a snapshot at its start timestamp, and its writes take effect
/// atomically when it commits.
///
/// Writes are buffered in the client until the commit, and the transaction's own reads see them. It
/// may be dropped at any time: its locks are released in the background, and a cancelled commit is
/// rolled back unless it was already decided.
#[derive(Debug)]
pub struct Transaction {
    open: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    snapshot: Snapshot,
    /// The start time, on the driver's clock.
    began: Duration,
    /// `None` once the transaction has ended.
    writes: Mutex<Option<Writes>>,
    /// `None` under snapshot isolation.
    reads: Option<Arc<Mutex<Reads>>>,
    mode: Mode,
    /// The first error of a pessimistic lock that a retry can cure.
    conflict: OnceLock<TransactionError>,
    /// `None` before the first pessimistic lock, and once the commit has started.
    reservations: Mutex<Option<Box<PessimisticLocks>>>,
}

/// The point at which a key that is read for update is locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// During the commit.
    Optimistic,
    /// During the read.
    Pessimistic,
}

impl Transaction {
    pub(super) fn new(
        snapshot: Snapshot,
        began: Duration,
        mode: Mode,
        reads: Option<Reads>,
    ) -> Transaction {
        Transaction {
            open: Arc::new(Inner {
                snapshot,
                began,
                writes: Mutex::new(Some(Writes::default())),
                reads: reads.map(|it| Arc::new(Mutex::new(it))),
                mode,
                conflict: OnceLock::new(),
                reservations: Mutex::default(),
            }),
        }
    }

    /// Returns another handle to the same transaction, for a closure that has to own it.
    pub(crate) fn share(&self) -> Transaction {
        let open = self.open.clone();
        Transaction { open }
    }

    /// Returns the cause if a call has failed with a conflict. A plain read does so only at the deadline.
    pub(crate) fn conflict(&self) -> Option<&'static str> {
        self.open.conflict.get()?.retry_cause()
    }

    /// Returns the cause for running a closure again after its error. In a serializable transaction, any
    /// error may be what the closure has made of a conflict.
    pub(crate) fn retry_cause(&self, error: &TransactionError) -> Option<&'static str> {
        let wrapped = self.conflict().filter(|_| self.open.reads.is_some());
        error.retry_cause().or(wrapped)
    }

    /// Returns the start timestamp, at which the transaction begins to read.
    pub fn timestamp(&self) -> Timestamp {
        self.open.snapshot.timestamp()
    }

    /// Returns the value of a key, or `None` if the key does not exist.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, TransactionError> {
        let key = key.into();
        if let Some(own) = self.buffered_value(&key) {
            return Ok(own);
        }
        loop {
            let snapshot = self.snapshot();
            let value = snapshot.get(key.clone()).await?;
            if self.record(&snapshot, |reads| reads.on_get(&key, value.as_ref())) {
                return Ok(value);
            }
        }
    }

    /// Returns the value of a key, and ensures that this transaction commits only if no other
    /// changes the key first. This prevents write skew.
    ///
    /// A pessimistic transaction waits until it can lock the key, and then sees its newest value.
    /// If it is serializable, its other reads move to that state too, and the call fails with
    /// [`TransactionError::ReadConflict`] if one of them has changed. An optimistic one reads as [`get`](Transaction::get) does, and its commit fails if the key
    /// has changed.
    ///
    /// A `timeout` around the call skips a busy key. The transaction can still commit, unless it writes that
    /// key or has locked none before ([`TransactionError::NotLocked`]).
    pub async fn get_for_update(
        &self,
        key: impl Into<Bytes>,
    ) -> Result<Option<Bytes>, TransactionError> {
        let key = key.into();
        tinykv_keys::check_key(&key).map_err(Error::from)?;
        if let Some(own) = self.buffered_value(&key) {
            return Ok(own);
        }
        let value = match self.open.mode {
            Mode::Optimistic => self.open.snapshot.get(key.clone()).await?,
            Mode::Pessimistic => {
                let locked = Box::pin(self.lock_pessimistically(&key)).await;
                if let Some(error) = locked.as_ref().err().filter(|it| it.is_retryable()) {
                    self.open.conflict.get_or_init(|| error.clone());
                }
                locked?
            }
        };
        self.write(|writes| writes.lock(key, value.clone()));
        Ok(value)
    }

    /// Calls [`get_for_update`](Transaction::get_for_update) on several keys in key order, and
    /// discards their values.
    pub async fn lock(&self, mut keys: Vec<Bytes>) -> Result<(), TransactionError> {
        keys.sort();
        for key in keys {
            self.get_for_update(key).await?;
        }
        Ok(())
    }

    /// Returns the keys that exist and their values, in key order.
    pub async fn batch_get(
        &self,
        keys: Vec<Bytes>,
    ) -> Result<Vec<(Bytes, Bytes)>, TransactionError> {
        let (mut own, mut others) = (Vec::new(), Vec::new());
        for key in keys {
            match self.buffered_value(&key) {
                Some(value) => own.extend(value.map(|value| (key, value))),
                None => others.push(key),
            }
        }
        let mut found = loop {
            let snapshot = self.snapshot();
            let found = snapshot.batch_get(others.clone()).await?;
            let on_found = |reads: &mut Reads| {
                for key in &others {
                    let index = found.binary_search_by_key(&key, |it| &it.0);
                    reads.on_get(key, index.ok().map(|it| &found[it].1));
                }
            };
            if self.record(&snapshot, on_found) {
                break found;
            }
        };
        found.append(&mut own);
        found.sort();
        found.dedup();
        Ok(found)
    }

    /// Starts a scan that includes the transaction's writes so far. Nothing is read before
    /// [`TransactionScan::next`].
    pub fn scan(&self, scan: Scan) -> TransactionScan {
        let (snapshot, writes) = (self.snapshot(), self.open.writes.lock());
        TransactionScan::new(snapshot, scan, writes.as_ref(), self.open.reads.as_ref())
    }

    /// Stores a value. If the key or the value is too long, the commit fails.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.write(|writes| writes.put(key.into(), value.into()));
    }

    /// Stores the value of a new key. If the key already exists, the commit fails with
    /// [`TransactionError::AlreadyExists`].
    pub fn insert(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.write(|writes| writes.insert(key.into(), value.into()));
    }

    /// Removes a key. A missing key is not an error.
    pub fn delete(&self, key: impl Into<Bytes>) {
        self.write(|writes| writes.delete(key.into()));
    }

    /// Commits all writes and returns the commit timestamp. A transaction without writes returns
    /// its start timestamp.
    ///
    /// # Errors
    /// Among other errors, returns [`TransactionError::WriteConflict`] if another transaction has
    /// written one of the keys since this one started.
    pub async fn commit(self) -> Result<Timestamp, TransactionError> {
        let committed = self.finish().await?;
        committed.ok_or_else(|| Error::bad_request("the transaction has ended already").into())
    }

    /// Rolls the transaction back. Dropping it has the same effect.
    pub fn rollback(self) {
        *self.open.writes.lock() = None;
    }

    /// Commits the transaction unless it has ended.
    pub(crate) async fn finish(&self) -> Result<Option<Timestamp>, TransactionError> {
        let Some(writes) = self.open.writes.lock().take() else {
            return Ok(None);
        };
        let reservations = self.open.reservations.lock().take();
        let keyspace = self.open.snapshot.cluster().keyspace();
        let own = |error| keyspace.strip_error_prefix(error);
        let stored = |mutation: Mutation| Mutation {
            key: keyspace.add_prefix(&mutation.key),
            ..mutation
        };
        let mutations: Vec<Mutation> = writes.finish()?.into_iter().map(stored).collect();
        let held = match (reservations, choose_primary(&mutations)) {
            (_, None) => return Ok(Some(self.timestamp())),
            (Some(reservations), _) => {
                // The failure of a lock says more than its absence.
                let explain = |error| {
                    self.open
                        .conflict
                        .get()
                        .cloned()
                        .unwrap_or_else(|| own(error))
                };
                reservations.finish(&mutations).map_err(explain)?
            }
            (None, Some(primary)) => LockSet::new(self.holder(primary)),
        };
        let validation = self.validation(&mutations)?;
        // Boxed, so that the callers' futures do not each copy its state.
        Box::pin(Committer::run(held, mutations, validation))
            .await
            .map(Some)
            .map_err(own)
    }

    /// Locks a key, and returns its newest value.
    async fn lock_pessimistically(&self, key: &Bytes) -> Result<Option<Bytes>, TransactionError> {
        let cluster = self.open.snapshot.cluster();
        let (stored, deadline) = (cluster.keyspace().add_prefix(key), cluster.deadline());
        let before = self.snapshot();
        let request = (self.open.reservations.lock())
            .get_or_insert_with(|| Box::new(PessimisticLocks::new(self.holder(&stored))))
            .request(stored.clone(), deadline);
        let grant = request
            .await
            .map_err(|it| cluster.keyspace().strip_error_prefix(it))?;
        if let Some(reads) = &self.open.reads {
            validation::advance(reads, &before, key, &grant, self.timestamp(), deadline).await?;
        }
        if let Some(locks) = &mut *self.open.reservations.lock() {
            locks.on_granted(stored, grant.as_of);
        }
        Ok(grant.value)
    }

    fn validation(&self, mutations: &[Mutation]) -> Result<Validation, TransactionError> {
        let Some(reads) = &self.open.reads else {
            return Ok(Validation::default());
        };
        let is_checked = |key: &Bytes| {
            let key = self.open.snapshot.cluster().keyspace().add_prefix(key);
            mutations.binary_search_by_key(&&key, |it| &it.key).is_ok()
        };
        Validation::of(&reads.lock(), is_checked)
    }

    /// Returns the snapshot for the next read.
    fn snapshot(&self) -> Snapshot {
        match &self.open.reads {
            Some(reads) => self.open.snapshot.at(reads.lock().version),
            None => self.open.snapshot.clone(),
        }
    }

    /// Records a read of `snapshot`. Returns false if the transaction has moved to a later one meanwhile, so
    /// that the read must be repeated.
    fn record(&self, snapshot: &Snapshot, record: impl FnOnce(&mut Reads)) -> bool {
        let Some(mut reads) = self.open.reads.as_ref().map(|it| it.lock()) else {
            return true;
        };
        let is_current = reads.version == snapshot.timestamp();
        if is_current {
            record(&mut reads);
        }
        is_current
    }

    fn holder(&self, primary: &Bytes) -> Holder {
        Holder {
            cluster: self.open.snapshot.cluster().clone(),
            start: self.timestamp(),
            began: self.open.began,
            primary: primary.clone(),
        }
    }

    /// Returns the transaction's buffered value for a key, or `None` if it has not written the key.
    fn buffered_value(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.open.writes.lock().as_ref()?.get(key)
    }

    /// Buffers a write. Writes after the end of the transaction are discarded.
    fn write(&self, write: impl FnOnce(&mut Writes)) {
        if let Some(writes) = &mut *self.open.writes.lock() {
            write(writes);
        }
    }
}
