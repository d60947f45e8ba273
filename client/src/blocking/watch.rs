//! Watches as iterators, and caches.

use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;

use super::RawClient;
use super::worker::Worker;
use crate::Error;
use crate::watch::{self, Batch, CacheOptions, Position, Watch, WatchError};

/// An iterator over the batches of a watch, with the guarantees of [`watch::Watcher`]. It blocks
/// without a time limit, and ends after the first error.
#[derive(Debug)]
pub struct Watcher {
    /// `None` only while a batch is being read.
    watcher: Option<watch::Watcher>,
    worker: Worker,
    /// Whether an error was returned.
    has_ended: bool,
}

/// A [`watch::Cache`] that the client's network thread keeps current, even after the client is
/// dropped.
#[derive(Clone, Debug)]
pub struct Cache {
    cache: watch::Cache,
    worker: Worker,
}

impl RawClient {
    /// Starts a watch. It delivers every write that begins after this call has returned.
    #[inline]
    pub fn watch(&self, watch: Watch) -> Result<Watcher, WatchError> {
        let watcher = self.call(|client| async move { client.watch(watch).await })?;
        Ok(Watcher {
            watcher: Some(watcher),
            worker: self.worker.clone(),
            has_ended: false,
        })
    }

    /// Continues a watch exactly after a position, with the same range and options.
    pub fn resume(&self, position: &Position) -> Result<Watcher, WatchError> {
        self.watch(Watch::resume(position.clone()))
    }

    /// Loads the keys that begin with `prefix` into a cache, which then keeps itself current.
    pub fn cache(&self, prefix: impl Into<Bytes>) -> Result<Cache, WatchError> {
        self.cache_with(prefix, CacheOptions::default())
    }

    /// Like `cache`, but with options.
    pub fn cache_with(
        &self,
        prefix: impl Into<Bytes>,
        options: CacheOptions,
    ) -> Result<Cache, WatchError> {
        let prefix: Bytes = prefix.into();
        Ok(Cache {
            cache: self.call(|client| async move { client.cache_with(prefix, options).await })?,
            worker: self.worker.clone(),
        })
    }
}

impl Watcher {
    /// Waits for the next batch, and returns `None` if `timeout` passes first. A timeout loses no
    /// change.
    ///
    /// # Errors
    /// An error ends the watch, and later calls return it again.
    #[inline]
    pub fn next_timeout(&mut self, timeout: Duration) -> Result<Option<Batch>, WatchError> {
        let mut watcher = self.watcher.take().expect("no read is in progress");
        let (watcher, next) = self.worker.wait(async move {
            let next = tokio::time::timeout(timeout, watcher.next()).await;
            (watcher, next.ok().transpose())
        });
        self.watcher = Some(watcher);
        self.has_ended = next.is_err();
        next
    }

    /// Returns the position exactly after the last batch that was returned.
    pub fn position(&self) -> Position {
        self.watcher().position()
    }

    /// Like [`Position::is_listing`], without building the position.
    pub fn is_listing(&self) -> bool {
        self.watcher().is_listing()
    }

    /// Returns the error of a read that the watcher is repeating, if any.
    pub fn last_failure(&self) -> Option<Error> {
        self.watcher().last_failure()
    }

    fn watcher(&self) -> &watch::Watcher {
        self.watcher.as_ref().expect("no read is in progress")
    }
}

impl Iterator for Watcher {
    type Item = Result<Batch, WatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            None
        } else {
            self.next_timeout(Duration::MAX).transpose()
        }
    }
}

impl Cache {
    /// See [`watch::Cache::changed`].
    #[inline]
    pub fn changed(&mut self) -> Result<(), WatchError> {
        self.changed_timeout(Duration::MAX).map(drop)
    }

    /// Like `changed`, but returns false if `timeout` passes first.
    #[inline]
    pub fn changed_timeout(&mut self, timeout: Duration) -> Result<bool, WatchError> {
        let mut cache = self.cache.clone();
        let (changed, cache) = self
            .worker
            .wait(async move { (tokio::time::timeout(timeout, cache.changed()).await, cache) });
        self.cache = cache;
        Ok(changed.ok().transpose()?.is_some())
    }
}

impl Deref for Cache {
    type Target = watch::Cache;

    fn deref(&self) -> &watch::Cache {
        &self.cache
    }
}
