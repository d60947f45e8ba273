//! Fallback routes, used when placement does not respond.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};

use crate::routing::{Point, Route, StoreId};

/// A local source of routes and store addresses. A store, for example, knows the regions of its own
/// replicas. The client uses this source when placement does not respond, so calls to these regions
/// still succeed.
///
/// Like all routes, its results are only hints ([`crate::routing`]).
pub trait RouteFallback: fmt::Debug + Send + Sync + 'static {
    /// Returns the region that contains a point, if known.
    fn route(&self, point: &Point) -> Option<Route>;

    /// Returns a store's `host:port`, if known.
    fn address(&self, store: StoreId) -> Option<String>;

    /// Returns the store in this process, if any. Calls to it need no connection.
    fn own_store(&self) -> Option<OwnStore> {
        None
    }
}

/// A store in the same process. It implements the same service interface as a connection.
#[derive(Clone)]
pub struct OwnStore {
    id: StoreId,
    serve: Arc<Serve>,
}

type Serve = dyn Fn(http::Request<Body>) -> Served + Send + Sync;

/// The future of a response.
type Served = BoxFuture<http::Response<Body>, Infallible>;

impl OwnStore {
    /// Creates a handle to the store `id`, whose gRPC requests are handled by `serve`.
    pub fn new(
        id: StoreId,
        serve: impl Fn(http::Request<Body>) -> Served + Send + Sync + 'static,
    ) -> OwnStore {
        let serve = Arc::new(serve);
        OwnStore { id, serve }
    }

    /// Returns the store's ID.
    pub fn id(&self) -> StoreId {
        self.id
    }
}

impl fmt::Debug for OwnStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OwnStore").field(&self.id).finish()
    }
}

impl Service<http::Request<Body>> for OwnStore {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Served;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Served {
        (self.serve)(request)
    }
}
