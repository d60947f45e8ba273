//! Reads of change feeds.
//!
//! Such a read may wait at the store, and occupies an HTTP/2 stream meanwhile. A store allows 4,096
//! streams on a connection, so these reads have connection pools of their own.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tinykv_proto::feed::read_feed_request::Read;
use tinykv_proto::feed::{Ending, Family, ReadFeedRequest, ReadFeedResponse, ending};
use tinykv_proto::kvrpcpb;
use tonic::{Code, Status};

use super::messages::{Messages, Transport, send_unary};
use super::{Connections, Driver};
use crate::error::{Error, Reason};
use crate::retry::{Access, Failure, Target};
use crate::routing::Point;
use crate::simulation::Host;
use crate::wire::{self, Ask};

/// The number of reads that share a pool. The remaining streams cover reads that were cancelled
/// but are not yet closed.
const READS_PER_POOL: usize = 3_000;

/// The maximum number of pools. A read that finds all of them full fails as busy.
const POOLS_MAX: usize = 64;

/// Additional time for a read that waits, because many waits may end together.
const WAIT_MARGIN: Duration = Duration::from_secs(1);

/// The connection pools for reads of feeds.
#[derive(Debug, Default)]
pub(super) struct FeedPools(Mutex<Vec<Arc<FeedPool>>>);

/// One connection to each store. The reference count of this wrapper counts the reads.
#[derive(Debug)]
struct FeedPool(Arc<Connections>);

/// The messages of one read.
struct FeedMessages {
    pool: Arc<FeedPool>,
    request: ReadFeedRequest,
    /// Set once an attempt has succeeded.
    response: Option<ReadFeedResponse>,
}

impl Driver {
    /// Reads from a change feed. Only the first attempt waits for a change, and its wait does not
    /// count toward the deadline.
    pub(crate) fn read_feed(
        &self,
        point: Point,
        deadline: Duration,
        request: ReadFeedRequest,
    ) -> BoxFuture<'_, Result<ReadFeedResponse, Error>> {
        Box::pin(async move {
            let mut messages = FeedMessages {
                pool: self.feed_pool()?,
                request,
                response: None,
            };
            self.call_traced("read_feed", Access::Read, point, deadline, &mut messages)
                .await?;
            Ok(messages.response.expect("the call has succeeded"))
        })
    }

    /// Returns the first pool that has room for a read.
    fn feed_pool(&self) -> Result<Arc<FeedPool>, Error> {
        let mut pools = self.feed_pools.0.lock();
        let has_room = |pool: &&Arc<FeedPool>| Arc::strong_count(pool) <= READS_PER_POOL;
        if let Some(pool) = pools.iter().find(has_room) {
            return Ok(Arc::clone(pool));
        }
        if pools.len() == POOLS_MAX {
            let reads = POOLS_MAX * READS_PER_POOL;
            let reason = format!("this client has reached its limit of {reads} reads of feeds");
            return Err(Error::unsent(Reason::Busy { reason }));
        }
        let credentials = self.connections.credentials.clone();
        let connections = Arc::new(Connections::new(self.clock, credentials));
        let pool = Arc::new(FeedPool(connections));
        pools.push(Arc::clone(&pool));
        Ok(pool)
    }
}

impl FeedMessages {
    fn store_response(&mut self, mut response: ReadFeedResponse) -> Result<(), Failure> {
        if self.request.family() == Family::Transactional {
            response.region_error = response.region_error.map(wire::decode_error);
        }
        self.response = Some(wire::verdict::<ReadFeedRequest>(response)?);
        Ok(())
    }
}

impl Messages for FeedMessages {
    fn pool(&self) -> Option<Arc<Connections>> {
        Some(Arc::clone(&self.pool.0))
    }

    fn wait_max(&self, target: &Target) -> Duration {
        match &self.request.read {
            Some(Read::Follow(follow)) if follow.wait_ms > 0 && !target.is_retry => {
                Duration::from_millis(follow.wait_ms) + WAIT_MARGIN
            }
            _ => Duration::ZERO,
        }
    }

    fn prepare(&mut self, target: &Target, mut context: kvrpcpb::Context) -> Result<(), Error> {
        if let Some(own) = &self.request.context {
            context.api_version = own.api_version;
        }
        self.request.set_context(context);
        if let Some(Read::Follow(follow)) = &mut self.request.read
            && target.is_retry
        {
            follow.wait_ms = 0;
        }
        Ok(())
    }

    fn send<'a>(
        &'a mut self,
        via: Transport<'a>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Result<(), Failure>, Status>> {
        let sent = send_unary(self.request.clone(), via, timeout);
        Box::pin(async move {
            let response = sent.await.map(tonic::Response::into_inner);
            Ok(self.store_response(response.or_else(terminal_response)?))
        })
    }

    fn simulate<'a>(
        &'a mut self,
        host: &'a dyn Host,
        target: &'a Target,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        let sent = host.read_feed(target, self.request.clone());
        Box::pin(async move { self.store_response(sent.await?) })
    }
}

/// Converts a status that ends a watch into the equivalent response.
fn terminal_response(status: Status) -> Result<ReadFeedResponse, Status> {
    if !matches!(
        status.code(),
        Code::PermissionDenied | Code::Unauthenticated
    ) {
        return Err(status);
    }
    Ok(ReadFeedResponse {
        ending: Some(Ending {
            reason: ending::Reason::Denied.into(),
            message: status.message().to_owned(),
        }),
        ..ReadFeedResponse::default()
    })
}

#[cfg(test)]
mod tests {
    use tinykv_keys::KeyView;

    use super::*;
    use crate::Credentials;

    #[test]
    fn ten_thousand_reads_share_four_pools() {
        let driver = Driver::new(&[], KeyView::Raw, None, Credentials::default());
        let read = || driver.feed_pool().expect("a pool has room");
        let mut reads: Vec<_> = (0..10_000).map(|_| read()).collect();
        let sizes: Vec<_> = reads.chunk_by(Arc::ptr_eq).map(<[_]>::len).collect();
        assert_eq!(sizes, [3_000, 3_000, 3_000, 1_000]);
        reads.remove(0);
        assert!(Arc::ptr_eq(&read(), &reads[0]));
    }
}
