//! The background task of a cache.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::CacheOptions;
use super::contents::Contents;
use crate::watch::page::ClusterClock;
use crate::watch::{Batch, Source, Watch, WatchError, Watcher};

/// The state that a cache reads. Only its updater writes it, one batch at a time.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) contents: Contents,
    pub(super) clock: ClusterClock,
    /// The contents reflect all writes acknowledged before this time on the client's clock.
    pub(super) current_at: Duration,
    /// The error that ended the updater.
    pub(super) error: Option<WatchError>,
}

/// Loads a cache and applies changes to it.
pub(super) struct Updater {
    source: Source,
    watch: Watch,
    bytes_max: usize,
    state: Arc<RwLock<State>>,
    /// Signals each change once it is visible.
    pub(super) changes: watch::Sender<()>,
}

impl Updater {
    pub(super) fn new(
        source: Source,
        prefix: Bytes,
        options: &CacheOptions,
        state: Arc<RwLock<State>>,
    ) -> Updater {
        let watch = Watch::prefix(prefix).with_values();
        Updater {
            source,
            watch: match options.confirmed_every {
                Some(interval) => watch.confirmed_every(interval),
                None => watch,
            },
            bytes_max: options.bytes_max,
            state,
            changes: watch::Sender::new(()),
        }
    }

    /// Builds a new copy and publishes it once it is complete. Returns the watcher that continues it.
    pub(super) async fn load(&self) -> Result<Watcher, WatchError> {
        let mut state = State {
            current_at: self.source.driver.now(),
            ..State::default()
        };
        let mut watcher = Watcher::start(self.source.clone(), self.watch.clone()).await?;
        while watcher.is_listing() {
            let batch = watcher.step().await?;
            if batch.is_none()
                && let Some(outage) = watcher.last_failure()
            {
                return Err(outage.into());
            }
            self.apply(&mut state, &watcher, batch.as_ref())?;
        }
        // The old copy is freed after the lock is released.
        std::mem::swap(&mut *self.state.write(), &mut state);
        Ok(watcher)
    }

    /// Keeps the cache current until an error is permanent.
    pub(super) async fn run(self, watcher: Watcher) {
        let Err(error) = self.follow(watcher).await;
        self.state.write().error = Some(error);
    }

    async fn follow(&self, mut watcher: Watcher) -> Result<!, WatchError> {
        loop {
            let step = tokio::select! {
                biased;
                step = watcher.step() => step,
                () = self.next_expiry() => Ok(None),
            };
            let has_changed = match step {
                Ok(batch) => {
                    let mut state = self.state.write();
                    let bytes = state.contents.bytes();
                    self.apply(&mut state, &watcher, batch.as_ref())?;
                    batch.is_some_and(|it| !it.changes.is_empty())
                        || state.contents.bytes() != bytes
                }
                Err(WatchError::HistoryGone { .. }) => {
                    watcher = self.reload().await?;
                    true
                }
                Err(error) => return Err(error),
            };
            if has_changed {
                self.changes.send_replace(());
            }
        }
    }

    /// Waits until a value expires, which no feed reports.
    async fn next_expiry(&self) {
        let now = self.source.driver.now();
        let wait = {
            let state = self.state.read();
            state
                .contents
                .next_expiry()
                .map(|at| at.duration_since(state.clock.at(now)).unwrap_or_default())
        };
        match wait {
            Some(wait) => self.source.driver.sleep_until(now + wait).await,
            None => std::future::pending().await,
        }
    }

    async fn reload(&self) -> Result<Watcher, WatchError> {
        loop {
            self.source.pause().await;
            match self.load().await {
                Err(WatchError::HistoryGone { .. }) => {}
                Err(WatchError::Failed(error)) if error.is_outage() => {}
                result => return result,
            }
        }
    }

    /// Applies the result of the watcher's last step.
    fn apply(
        &self,
        state: &mut State,
        watcher: &Watcher,
        batch: Option<&Batch>,
    ) -> Result<(), WatchError> {
        let now = self.source.driver.now();
        // The new reading of the clock may be lower, and must not bring back an expired value.
        state.contents.remove_expired(state.clock.at(now));
        state.clock = watcher.clock();
        for change in batch.iter().flat_map(|batch| &batch.changes) {
            state.contents.apply(&change.key, &change.kind);
        }
        state.contents.remove_expired(state.clock.at(now));
        state.current_at = state.current_at.max(watcher.confirmed_at());
        let bytes_max = self.bytes_max;
        if state.contents.bytes() <= bytes_max {
            Ok(())
        } else {
            Err(WatchError::CacheFull { bytes_max })
        }
    }
}
