//! Calls from a store to the leaders of other regions. A store uses them to check and resolve the
//! transactions of dead clients, and to coordinate transactions on raw keys.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::KeyView;
use tinykv_proto::store::{
    RawLockingRequest, RawLockingResponse, RawReadStoredRequest, RawReadStoredResponse,
    RawUnitsRequest, RawUnitsResponse, RawValidateRequest, RawValidateResponse,
};
use tinykv_proto::tikvpb::batch_commands_request::request::Cmd as Asked;
use tinykv_proto::tikvpb::batch_commands_response::response::Cmd as Answer;

use crate::batch::Item;
use crate::retry::{Access, Target};
use crate::routing::{Point, StoreId};
use crate::shell::{Driver, Rpc};
use crate::{Credentials, RouteFallback};

/// A store's client for the leaders of other regions.
#[derive(Debug)]
pub struct LeaderCalls {
    driver: Driver,
    /// The driver for raw keys, which have their own routes.
    raw: Driver,
}

/// A key that is grouped by its region alone, whatever the size of the group.
struct RoutedKey(Bytes);

impl Item for RoutedKey {
    fn key(&self) -> &Bytes {
        &self.0
    }

    fn size(&self) -> usize {
        0
    }

    fn part_limits(&self) -> (usize, usize) {
        (usize::MAX, usize::MAX)
    }
}

impl LeaderCalls {
    /// Creates a client for the cluster with these placement members.
    pub fn new(placements: &[String], credentials: &Credentials) -> LeaderCalls {
        LeaderCalls {
            driver: Driver::new(placements, KeyView::Encoded, None, credentials.clone()),
            raw: Driver::new(placements, KeyView::Raw, None, credentials.clone()),
        }
    }

    /// Like `new`, but with local routes of raw and of transactional keys for when placement does not
    /// respond.
    #[doc(hidden)]
    pub fn beside(
        raw: Arc<dyn RouteFallback>,
        transactional: Arc<dyn RouteFallback>,
        placements: &[String],
        credentials: &Credentials,
    ) -> LeaderCalls {
        let driver = |view, known| Driver::new(placements, view, Some(known), credentials.clone());
        LeaderCalls {
            driver: driver(KeyView::Encoded, transactional),
            raw: driver(KeyView::Raw, raw),
        }
    }

    /// Sends a request to the leader of a transactional key's region. Returns `None` if there is no
    /// response within `patience`.
    pub async fn call(&self, key: Bytes, asked: Asked, patience: Duration) -> Option<Answer> {
        match asked {
            Asked::CheckTxnStatus(request) => {
                let answer = self.call_leader(key, request, patience).await;
                answer.map(Answer::CheckTxnStatus)
            }
            Asked::CheckSecondaryLocks(request) => {
                let answer = self.call_leader(key, request, patience).await;
                answer.map(Answer::CheckSecondaryLocks)
            }
            Asked::ResolveLock(request) => {
                let answer = self.call_leader(key, request, patience).await;
                answer.map(Answer::ResolveLock)
            }
            Asked::BatchRollback(request) => {
                let answer = self.call_leader(key, request, patience).await;
                answer.map(Answer::BatchRollback)
            }
            Asked::Scan(request) => {
                let answer = self.call_leader(key, request, patience).await;
                answer.map(Answer::Scan)
            }
            Asked::ScanLock(request) => {
                let answer = self.call_leader(key, request, patience).await;
                answer.map(Answer::ScanLock)
            }
            Asked::DeleteRange(request) => {
                let answer = self.call_leader(key, request, patience).await;
                answer.map(Answer::DeleteRange)
            }
            Asked::PessimisticRollback(request) => {
                let answer = self.call_leader(key, request, patience).await;
                answer.map(Answer::PessimisticRollback)
            }
            // Stores make no other calls.
            _ => None,
        }
    }

    /// Like `call`, but for a raw key.
    pub async fn call_raw(
        &self,
        key: Bytes,
        request: RawLockingRequest,
        patience: Duration,
    ) -> Option<RawLockingResponse> {
        let deadline = self.raw.deadline_after(patience);
        let called = self.raw.call(Point::At(key), deadline, |_| request.clone());
        called.await.ok().map(|(response, _)| response)
    }

    /// Like `call_raw`, but reads pages of a collection.
    #[doc(hidden)]
    pub async fn fetch_pages(
        &self,
        key: Bytes,
        request: RawUnitsRequest,
        patience: Duration,
    ) -> Option<RawUnitsResponse> {
        let (point, deadline) = (Point::At(key), self.raw.deadline_after(patience));
        let request = |_: &Target| Ok(request.clone());
        let called = self.raw.call_as(Access::Read, point, deadline, request);
        called.await.ok().map(|(response, _)| response)
    }

    /// Like `call_raw`, but reads values with their stamps.
    #[doc(hidden)]
    pub async fn read_stored(
        &self,
        key: Bytes,
        request: RawReadStoredRequest,
        patience: Duration,
    ) -> Option<RawReadStoredResponse> {
        let deadline = self.raw.deadline_after(patience);
        let called = self.raw.call(Point::At(key), deadline, |_| request.clone());
        called.await.ok().map(|(response, _)| response)
    }

    /// Like `call_raw`, but validates stamps at the store that has made them.
    #[doc(hidden)]
    pub async fn validate_at(
        &self,
        store: StoreId,
        key: Bytes,
        request: RawValidateRequest,
        patience: Duration,
    ) -> Option<RawValidateResponse> {
        let (point, deadline) = (Point::At(key), self.raw.deadline_after(patience));
        let called = self.raw.validate_at(store, point, deadline, &request);
        called.await.ok()
    }

    /// Returns how many of these sorted raw keys lie in each of their regions, by cached routes.
    #[doc(hidden)]
    pub async fn count_by_region(
        &self,
        keys: Vec<Bytes>,
        patience: Duration,
    ) -> Option<Vec<usize>> {
        let keys = Vec::from_iter(keys.into_iter().map(RoutedKey));
        let groups = self.raw.group(&keys, self.raw.deadline_after(patience));
        Some(groups.await.ok()?.into_iter().map(<[_]>::len).collect())
    }

    async fn call_leader<R: Rpc + Clone>(
        &self,
        key: Bytes,
        request: R,
        patience: Duration,
    ) -> Option<R::Response> {
        let deadline = self.driver.deadline_after(patience);
        let called = self
            .driver
            .call(Point::At(key), deadline, |_| request.clone());
        called.await.ok().map(|(response, _)| response)
    }
}
