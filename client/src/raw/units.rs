//! Redis commands that run on a leader. This is public only for TinyKV's own programs, which know the
//! encoding of the requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::store::RawUnitsRequest;

use super::RawClient;
use crate::error::Error;
use crate::retry::{Access, Target};
use crate::routing::{Point, Route};
use crate::shell::LIMIT_MAX;

/// A request or a response of Redis commands.
#[derive(Clone, Debug)]
pub struct UnitsMessage {
    /// The encoded message.
    pub encoded: Bytes,
    /// The encoded stamps of its watched keys. A store of release 0.1.5 ignores them, and returns none.
    pub stamps: Bytes,
}

impl RawClient {
    /// Sends an encoded request to the leader of `home`, and returns the encoded response. A write is
    /// sent again only after it was definitely refused.
    #[doc(hidden)]
    pub async fn units(
        &self,
        home: Bytes,
        request: Bytes,
        access: Access,
        patience: Duration,
    ) -> Result<Bytes, Error> {
        let request = |_: &Target| {
            Ok(RawUnitsRequest {
                request: request.clone(),
                ..RawUnitsRequest::default()
            })
        };
        let (point, deadline) = (Point::At(home), self.driver.deadline_after(patience));
        let called = self.driver.call_as(access, point, deadline, request);
        Ok(called.await?.0.response)
    }

    /// Like [`RawClient::units`], for a request that never waits for a change. A read that starts within
    /// `patience` may take `overtime` longer. A short request travels in a batch with others.
    #[doc(hidden)]
    pub async fn call_units(
        &self,
        home: Bytes,
        request: UnitsMessage,
        access: Access,
        is_short: bool,
        patience: Duration,
        overtime: Duration,
    ) -> Result<UnitsMessage, Error> {
        let mut request = |_: &Target| {
            Ok(RawUnitsRequest {
                context: None,
                request: request.encoded.clone(),
                stamps: request.stamps.clone(),
            })
        };
        let called = Box::pin(self.driver.call_units(
            access,
            is_short,
            Point::At(home),
            self.driver.deadline_after(patience),
            overtime.min(LIMIT_MAX),
            &mut request,
        ));
        let response = called.await?;
        Ok(UnitsMessage {
            encoded: response.response,
            stamps: response.stamps,
        })
    }

    /// Returns the route of a key's region, which may be outdated.
    #[doc(hidden)]
    pub async fn route_of(&self, key: Bytes) -> Result<Arc<Route>, Error> {
        self.driver.locate(Point::At(key), self.deadline()).await
    }
}
