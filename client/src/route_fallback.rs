//! Fallback routes, used when placement does not respond, and the store in the same process.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use tinykv_proto::store::store_server::Store;
use tinykv_proto::tikvpb::tikv_server::Tikv;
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

    /// Returns the cluster's ID, if known. Requests then name it before placement has answered.
    fn cluster_id(&self) -> Option<u64> {
        None
    }

    /// Returns the store in this process, if any. Calls to it need no connection.
    fn own_store(&self) -> Option<OwnStore> {
        None
    }

    /// Returns the handlers of the store in this process, if any. They take precedence over
    /// [`RouteFallback::own_store`], whose requests are encoded and decoded.
    fn direct_store(&self) -> Option<DirectStore> {
        None
    }
}

/// A store in the same process, whose handlers are called with the request messages themselves.
///
/// No HTTP request is built and nothing is encoded. Requests carry no identity, so they run with
/// the store's own rights.
#[derive(Clone)]
pub struct DirectStore {
    id: StoreId,
    /// The handlers of TiKV's calls.
    pub(crate) tikv: Arc<dyn Tikv>,
    /// The handlers of TinyKV's own calls.
    pub(crate) store: Arc<dyn Store>,
}

impl DirectStore {
    /// Creates a handle to the store `id`, whose calls are executed by `handlers`.
    pub fn new<H: Tikv + Store>(id: StoreId, handlers: Arc<H>) -> DirectStore {
        DirectStore {
            id,
            tikv: Arc::<H>::clone(&handlers),
            store: handlers,
        }
    }

    /// Returns the store's ID.
    pub fn id(&self) -> StoreId {
        self.id
    }
}

impl fmt::Debug for DirectStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DirectStore").field(&self.id).finish()
    }
}

/// The way in which a client reaches the store in its own process.
#[derive(Debug)]
pub(crate) enum InProcess {
    /// Through its handlers.
    Direct(DirectStore),
    /// Through its gRPC service.
    Service(OwnStore),
}

impl InProcess {
    /// Returns the cheapest way that `known` offers.
    pub(crate) fn of(known: &dyn RouteFallback) -> Option<InProcess> {
        let direct = known.direct_store().map(InProcess::Direct);
        direct.or_else(|| known.own_store().map(InProcess::Service))
    }

    pub(crate) fn id(&self) -> StoreId {
        match self {
            InProcess::Direct(store) => store.id(),
            InProcess::Service(store) => store.id(),
        }
    }
}

/// A store in the same process. It implements the same service interface as a connection.
#[derive(Clone)]
pub struct OwnStore {
    id: StoreId,
    serve: Arc<Handler>,
}

type Handler = dyn Fn(http::Request<Body>) -> ResponseFuture + Send + Sync;

/// The future of a response.
type ResponseFuture = BoxFuture<http::Response<Body>, Infallible>;

impl OwnStore {
    /// Creates a handle to the store `id`, whose gRPC requests are handled by `serve`.
    pub fn new(
        id: StoreId,
        serve: impl Fn(http::Request<Body>) -> ResponseFuture + Send + Sync + 'static,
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
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> ResponseFuture {
        (self.serve)(request)
    }
}
