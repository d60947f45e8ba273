//! Connects a coordinator to the simulated network and storage.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tinykv_archive::ranges::Positions;
use tinykv_archive::{Host, Lock};
use tinykv_backup::{Error, HostFuture, Location, Runtime};
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::archive::{ArchiveRequest, ArchiveResponse, Cut};
use tinykv_proto::placement::{ArchiveRecordRequest, ArchiveRecordResponse};
use tinykv_replica::StoreId;

use super::{Archives, Script};

/// The network loses single messages, where a real connection would repeat them or break.
const CALL_TIME_MAX: Duration = Duration::from_millis(500);

impl Archives {
    /// Returns whether a random fault happens. A site has only those of its script.
    pub(super) fn strikes(&self, one_in: u64) -> bool {
        !self.is_site() && !self.net.is_closing() && self.net.chance(one_in)
    }

    /// Returns whether the cluster is one of two sites.
    pub(crate) fn is_site(&self) -> bool {
        matches!(self.script, Script::Site(_))
    }

    fn is_reachable(&self, store: u64) -> bool {
        let mut unreachable = self
            .unreachable
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if self.strikes(80) {
            *unreachable = (
                store,
                self.now() + Duration::from_millis(self.net.random_below(800)),
            );
        }
        (unreachable.0 != store || unreachable.1 <= self.now()) && !self.site().has_no_cuts
    }
}

impl Runtime for Archives {
    fn now(&self) -> Duration {
        self.net.now()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.net.sleep(time))
    }

    fn random(&self) -> u64 {
        1 + self.net.random_below(u64::MAX - 1)
    }
}

impl Host for Archives {
    fn placement(&self, request: ArchiveRecordRequest) -> HostFuture<'_, ArchiveRecordResponse> {
        Box::pin(self.net.call_placement(request).map(Ok))
    }

    fn store(&self, id: u64, request: ArchiveRequest) -> HostFuture<'_, ArchiveResponse> {
        Box::pin(async move {
            if !self.is_reachable(id) {
                self.pause(5).await;
                return Err(Error::Unavailable("the connection is refused".to_owned()));
            }
            if matches!(request.step, Some(Step::PauseUs(_))) && self.strikes(12) {
                self.wants_race.store(true, Ordering::Relaxed);
                self.pause(30).await;
            }
            // The stores of a round then pause and resume far apart.
            if self.strikes(8) {
                self.pause(120).await;
            }
            let limit = if self.net.is_closing() {
                8 * CALL_TIME_MAX
            } else {
                CALL_TIME_MAX
            };
            let response = self.net.call_store(StoreId(id), request, limit).await;
            response.map_err(|failure| Error::Unavailable(failure.to_string()))
        })
    }

    fn split(&self, borders: Vec<Bytes>) -> HostFuture<'_, ()> {
        panic!("simulated regions are too small for the borders {borders:?}")
    }

    fn open(&self, _: &str) -> Result<Location, Error> {
        if self.strikes(15) {
            Err(Error::Outage("the storage is down".to_owned()))
        } else {
            self.storage.open()
        }
    }

    fn open_without_keys(&self, _: &str) -> Result<Location, Error> {
        Ok(self.storage.open_without_keys())
    }

    /// A removal takes no simulated time, so only writers hold their lock.
    fn with_lock<'a>(
        &'a self,
        _: &'a Location,
        lock: Lock,
        work: HostFuture<'a, ()>,
    ) -> HostFuture<'a, ()> {
        Box::pin(async move {
            let held = Arc::clone(&self.writers);
            match lock {
                Lock::Removing if Arc::strong_count(&held) > 2 => Err(Error::InUse(String::new())),
                _ => work.await,
            }
        })
    }

    fn on_cut(&self, began: Duration, cut: &Cut, positions: &Positions) {
        self.ledger().on_cut([began, self.now()], cut, positions);
    }
}
