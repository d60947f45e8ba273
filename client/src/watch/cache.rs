//! A local copy of a prefix that keeps itself current.

mod contents;
mod updater;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use tinykv_keys::Bounds;
use tokio::sync::watch;

use super::{Source, WatchError};
use crate::RawClient;
use crate::shell::{Driver, Task};
use updater::{State, Updater};

/// Options of a [`Cache`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CacheOptions {
    /// The interval at which the cache confirms that it is current; one second by default. With
    /// `None`, changes still arrive and idle regions hibernate, but [`Cache::staleness`] counts
    /// from the last load.
    pub confirmed_every: Option<Duration>,
    /// The size above which the cache fails with [`WatchError::CacheFull`]; 256 MiB by default. An
    /// entry counts as its key, its value and 128 bytes. A reload holds a second copy.
    pub bytes_max: usize,
}

/// A local copy of the raw keys with a prefix. Reads make no calls. Redis collections are omitted,
/// and values disappear when they expire by the cluster's clock.
///
/// A background task applies each change shortly after its write, so a program may not see its own
/// write at once. Keys of different regions are updated independently. During an outage the cache
/// serves its last contents, and [`Cache::staleness`] grows. If it falls too far behind, it loads
/// the prefix again.
///
/// Clones share the copy. The task ends when the last clone is dropped.
#[derive(Clone)]
pub struct Cache {
    driver: Arc<Driver>,
    state: Arc<RwLock<State>>,
    changes: watch::Receiver<()>,
    _updater: Arc<Task<()>>,
}

impl Default for CacheOptions {
    fn default() -> CacheOptions {
        CacheOptions {
            confirmed_every: Some(Duration::from_secs(1)),
            bytes_max: 256 << 20,
        }
    }
}

impl CacheOptions {
    /// Sets the interval between confirmations, or disables them.
    pub fn confirmed_every(mut self, interval: Option<Duration>) -> CacheOptions {
        self.confirmed_every = interval;
        self
    }

    /// Sets the size limit, in bytes.
    pub fn bytes_max(self, bytes_max: usize) -> CacheOptions {
        CacheOptions { bytes_max, ..self }
    }
}

impl RawClient {
    /// Loads the keys that begin with `prefix` into a cache, which then keeps itself current.
    ///
    /// # Errors
    /// Fails like [`RawClient::watch`], or if the keys exceed the cache's size limit.
    pub async fn cache(&self, prefix: impl Into<Bytes>) -> Result<Cache, WatchError> {
        self.cache_with(prefix, CacheOptions::default()).await
    }

    /// Like `cache`, but with options.
    pub async fn cache_with(
        &self,
        prefix: impl Into<Bytes>,
        options: CacheOptions,
    ) -> Result<Cache, WatchError> {
        Cache::load(self.feed_source(), prefix.into(), options).await
    }
}

impl Cache {
    fn load(
        source: Source,
        prefix: Bytes,
        options: CacheOptions,
    ) -> BoxFuture<'static, Result<Cache, WatchError>> {
        Box::pin(async move {
            let driver = Arc::clone(&source.driver);
            let state = Arc::default();
            let updater = Updater::new(source, prefix, &options, Arc::clone(&state));
            let watcher = updater.load().await?;
            Ok(Cache {
                changes: updater.changes.subscribe(),
                _updater: Arc::new(driver.spawn(Box::pin(updater.run(watcher)))),
                driver,
                state,
            })
        })
    }

    /// Waits until a key has been written or has expired since the last such call, or since the cache was
    /// loaded. Later reads reflect the change. Several changes may count as one, and a reload always counts.
    /// Each clone keeps its own place. The call is safe to cancel.
    ///
    /// # Errors
    /// Returns the [error](Cache::error) that has stopped the updates.
    pub async fn changed(&mut self) -> Result<(), WatchError> {
        let stopped = || crate::Error::bad_request("the cache's runtime has stopped").into();
        self.changes
            .changed()
            .await
            .map_err(|_| self.error().unwrap_or_else(stopped))
    }

    /// Returns the value of a key. The key includes the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Bytes> {
        let key = key.as_ref();
        let state = self.state.read();
        state.contents.get(key, self.cluster_time(&state))
    }

    /// Returns the pairs from `start` up to `end`, exclusive, in key order. An empty end means
    /// unbounded.
    pub fn range(&self, start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Vec<(Bytes, Bytes)> {
        let bounds = Bounds::new(start.as_ref(), end.as_ref());
        let state = self.state.read();
        state.contents.range(bounds, self.cluster_time(&state))
    }

    /// Returns all pairs, in key order.
    pub fn entries(&self) -> Vec<(Bytes, Bytes)> {
        self.range("", "")
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        let state = self.state.read();
        state.contents.len(self.cluster_time(&state))
    }

    /// Returns whether the cache has no keys.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns an upper bound on the cache's lag: later reads reflect every write that was
    /// acknowledged longer ago than this. It depends only on this process's monotonic clock.
    pub fn staleness(&self) -> Duration {
        let current_at = self.state.read().current_at;
        self.driver.now().saturating_sub(current_at)
    }

    /// Returns the error that has permanently stopped the updates, such as a revoked grant. The
    /// cache then keeps its last contents.
    pub fn error(&self) -> Option<WatchError> {
        self.state.read().error.clone()
    }

    fn cluster_time(&self, state: &State) -> SystemTime {
        state.clock.at(self.driver.now())
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache")
            .field("len", &self.len())
            .field("staleness", &self.staleness())
            .field("error", &self.error())
            .finish()
    }
}

#[cfg(test)]
mod tests;
