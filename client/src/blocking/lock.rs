//! Locks and elections.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::RawClient;
use super::worker::Worker;
use crate::lock::{self, Holder, LockError, LockOptions, Token};
use crate::{Error, Expect, WriteBatch};

/// A [`lock::Lock`] that the client's network thread renews. Dropping it waits for its release.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    lock: Arc<lock::Lock>,
    worker: Worker,
}

/// An endless iterator over the results of [`lock::Holders::next`].
#[derive(Debug)]
pub struct Holders {
    holders: lock::Holders,
    worker: Worker,
}

impl RawClient {
    /// See [`crate::RawClient::lock`].
    pub fn lock(&self, key: impl Into<Bytes>, options: LockOptions) -> Result<Lock, LockError> {
        let key = key.into();
        let lock = self.call(|client| async move { client.lock(key, options).await })?;
        Ok(self.wrap(lock))
    }

    /// See [`crate::RawClient::try_lock`].
    pub fn try_lock(
        &self,
        key: impl Into<Bytes>,
        options: LockOptions,
    ) -> Result<Option<Lock>, LockError> {
        let key = key.into();
        let lock = self.call(|client| async move { client.try_lock(key, options).await })?;
        Ok(lock.map(|it| self.wrap(it)))
    }

    /// See [`crate::RawClient::holder`].
    pub fn holder(&self, key: impl Into<Bytes>) -> Result<Option<Holder>, LockError> {
        let key = key.into();
        self.call(|client| async move { client.holder(key).await })
    }

    /// See [`crate::RawClient::holders`].
    pub fn holders(&self, key: impl Into<Bytes>) -> Holders {
        Holders {
            holders: self.client.holders(key),
            worker: self.worker.clone(),
        }
    }

    /// See [`crate::RawClient::locks`].
    pub fn locks(&self, prefix: impl Into<Bytes>) -> Result<Vec<(Bytes, Holder)>, Error> {
        let prefix = prefix.into();
        self.call(|client| async move { client.locks(prefix).await })
    }

    fn wrap(&self, lock: lock::Lock) -> Lock {
        Lock {
            lock: Arc::new(lock),
            worker: self.worker.clone(),
        }
    }
}

impl Lock {
    /// See [`lock::Lock::token`].
    pub fn token(&self) -> Token {
        self.lock.token()
    }

    /// See [`lock::Lock::write`].
    #[inline]
    pub fn write(&self, batch: WriteBatch) -> Result<(), LockError> {
        let lock = Arc::clone(&self.lock);
        self.worker.wait(async move { lock.write(batch).await })
    }

    /// See [`lock::Lock::write_if`].
    #[inline]
    pub fn write_if(&self, expected: Expect, batch: WriteBatch) -> Result<bool, LockError> {
        let lock = Arc::clone(&self.lock);
        self.worker
            .wait(async move { lock.write_if(expected, batch).await })
    }

    /// See [`lock::Lock::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.lock.is_lost()
    }

    /// See [`lock::Lock::time_left`].
    pub fn time_left(&self) -> Duration {
        self.lock.time_left()
    }

    /// See [`lock::Lock::loss`].
    pub fn loss(&self) -> Option<lock::Loss> {
        self.lock.loss()
    }

    /// See [`lock::Lock::lost`].
    #[inline]
    pub fn lost(&self) {
        self.lost_timeout(Duration::MAX);
    }

    /// Like `lost`, but returns false if `timeout` passes first.
    #[inline]
    pub fn lost_timeout(&self, timeout: Duration) -> bool {
        let lock = Arc::clone(&self.lock);
        self.worker
            .wait(async move { tokio::time::timeout(timeout, lock.lost()).await.is_ok() })
    }

    /// See [`lock::Lock::release`].
    #[inline]
    pub fn release(self) -> Result<(), LockError> {
        self.release_once()
    }

    #[inline]
    fn release_once(&self) -> Result<(), LockError> {
        let lock = Arc::clone(&self.lock);
        self.worker.wait(async move { lock.release_once().await })
    }
}

impl Drop for Lock {
    #[inline]
    fn drop(&mut self) {
        // The network thread may end with this handle, before a release in the background. After a fork, the
        // lock still belongs to the parent.
        if !self.worker.is_forked() {
            let _otherwise_it_expires = self.release_once();
        }
    }
}

impl Iterator for Holders {
    type Item = Result<Option<Holder>, LockError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let mut holders = self.holders.clone();
        let (next, holders) = self
            .worker
            .wait(async move { (holders.next().await, holders) });
        self.holders = holders;
        Some(next)
    }
}
