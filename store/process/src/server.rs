//! Serves gRPC and HTTP/1.1 on one port.
//!
//! gRPC services and plain pages are the routes of two axum routers under hyper's server. An unknown
//! path gets `UNIMPLEMENTED` for gRPC clients and 404 for all others. The HTTP/2 settings tolerate
//! the behaviour of released TiKV clients: frequent pings, large windows and many reset streams.
//! tonic's own server is not used, because it does not accept another executor for its streams.

mod executor;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, Request};
use futures::future::OptionFuture;
use futures::{StreamExt, TryFutureExt};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tinykv_proto::security::protection_server::ProtectionServer;
use tokio::sync::SetOnce;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tonic::service::Routes;

use crate::accept::{Acceptor, listen};
use crate::connections::{
    AllowedHosts, Connection, Connections, DirectHandler, Gate, Handlers, IsRecipient,
    RequestLimit, StartupHandlers, unknown_path,
};
use crate::descriptors::{self, Shares};
use crate::failure::Failure;
use crate::memory::{self, MemoryMonitor};
use crate::security::Guard;

use executor::StreamExecutor;
pub use executor::yield_stream;

/// Maximum number of open streams per connection. Further streams wait at the client.
const STREAMS_PER_CONNECTION_MAX: u32 = 4096;
/// Flow-control window of one stream in bytes, unless the memory budget is small.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// The window of a connection, in windows of a stream.
///
/// h2 charges each unread frame what it lacks of 256 bytes, and closes the connection when the charges exceed
/// half of the connection's window. hyper has no setting for that. With this ratio, a stream's window can be
/// full of frames of 29 bytes, and a call that names its region is longer.
const CONNECTION_WINDOW_STREAMS: u32 = 16;
/// Maximum number of streams that a client may reset before they are accepted. Beyond it the
/// connection closes. Clients reset a stream for each call that times out, and many do at once
/// during an election.
const PENDING_RESETS_MAX: usize = 8192;
/// Interval between keepalive pings on an idle connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for the response to a keepalive ping. It equals the highest `--ping-timeout-ms`.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a connection stays open after it has lost its identity.
const IDENTITY_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// A bound port that does not serve yet.
#[derive(Debug)]
pub struct Listener {
    acceptor: Acceptor,
    connections: Connections,
    address: SocketAddr,
    /// The flow-control window of a stream.
    window_bytes: u32,
    memory: Option<MemoryMonitor>,
    guard: Arc<Guard>,
    startup: Option<Arc<StartupHandlers>>,
    hosts: AllowedHosts,
}

/// A port that answers health checks. Other requests wait for [`Server::serve`]. Dropping it closes the
/// port and drains its connections.
pub struct Server {
    address: SocketAddr,
    connections: Connections,
    guard: Arc<Guard>,
    accept_failures: Counter,
    direct: Option<DirectHandler>,
    request_limit: Option<RequestLimit>,
    is_recipient: IsRecipient,
    handlers: Arc<SetOnce<Handlers>>,
    closing: CancellationToken,
    task: JoinSet<()>,
}

impl Listener {
    /// Binds the port, so that any problem with the address is reported at startup.
    ///
    /// # Errors
    /// [`Failure::Configuration`] when the address is in use or cannot be listened on.
    pub async fn bind(address: SocketAddr) -> Result<Listener, Failure> {
        let refuse = |error: io::Error| match error.kind() {
            io::ErrorKind::AddrInUse => {
                Failure::configuration(format!("the address {address} is already in use"))
            }
            _ => Failure::configuration(format!("cannot listen on {address}: {error}")),
        };
        let listener = listen(address).map_err(refuse)?;
        let address = listener.local_addr().map_err(refuse)?;
        Ok(Listener {
            acceptor: Acceptor::new(listener, "gRPC", None),
            connections: Connections::new(descriptors::shares().without_resp()),
            address,
            window_bytes: STREAM_WINDOW_BYTES,
            memory: None,
            guard: Arc::default(),
            startup: None,
            hosts: AllowedHosts::default(),
        })
    }

    /// Sets the connection limits from `shares`.
    #[must_use]
    pub fn with_connection_limits(mut self, shares: Shares) -> Listener {
        self.connections = Connections::new(shares);
        self
    }

    /// Enables memory limits: streams get the budget's flow-control window, and requests wait
    /// while memory is low.
    #[must_use]
    pub fn with_memory_limits(self, shares: &memory::Shares, memory: &MemoryMonitor) -> Listener {
        Listener {
            window_bytes: shares.stream_window,
            memory: Some(memory.clone()),
            ..self
        }
    }

    /// Sets the guard that authenticates connections.
    #[must_use]
    pub fn with_guard(self, guard: Arc<Guard>) -> Listener {
        Listener { guard, ..self }
    }

    /// Serves pages without TLS also under the host of the `advertised` address, and under `names`.
    #[must_use]
    pub fn with_host_names(mut self, advertised: &str, names: &[String]) -> Listener {
        self.hosts = AllowedHosts::new(advertised, names);
        self
    }

    /// Sets the calls that are answered before [`Server::serve`].
    #[must_use]
    pub fn with_startup_handlers(mut self, handlers: StartupHandlers) -> Listener {
        self.startup = Some(Arc::new(handlers));
        self
    }

    /// Starts accepting connections.
    pub fn start(self) -> Server {
        let mut server = Server {
            address: self.address,
            connections: self.connections.clone(),
            guard: Arc::clone(&self.guard),
            accept_failures: self.acceptor.failures(),
            direct: None,
            request_limit: None,
            is_recipient: Arc::new(|_| true),
            handlers: Arc::default(),
            closing: CancellationToken::new(),
            task: JoinSet::new(),
        };
        server.task.spawn(run(
            self,
            Arc::clone(&server.handlers),
            server.closing.clone(),
        ));
        server
    }

    /// Returns the bound address. It differs from the requested one if that had port 0.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Server {
    /// Sets the receiver of the connections on which other processes send frames instead of HTTP.
    #[must_use]
    pub fn with_direct(self, handler: DirectHandler) -> Server {
        Server {
            direct: Some(handler),
            ..self
        }
    }

    /// Sets the limit on the memory of large requests.
    #[must_use]
    pub fn with_request_limit(self, limit: RequestLimit) -> Server {
        Server {
            request_limit: Some(limit),
            ..self
        }
    }

    /// Sets the check of the recipient that a request names.
    #[must_use]
    pub fn with_recipient_check(self, is_recipient: IsRecipient) -> Server {
        Server {
            is_recipient,
            ..self
        }
    }

    /// Returns the port's connections.
    pub fn connections(&self) -> Connections {
        self.connections.clone()
    }

    /// Registers the connection and security metrics.
    pub fn register(&self, registry: &mut Registry) {
        self.connections.register(registry);
        self.guard.register(registry);
        registry.register(
            "tinykv_grpc_accept_failures",
            "Failed attempts to accept a gRPC or HTTP connection, usually for lack of file descriptors",
            self.accept_failures.clone(),
        );
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `stop` resolves, then lets open requests finish. Endless streams must be closed by
    /// their services.
    pub async fn serve(
        mut self,
        services: Routes,
        pages: axum::Router,
        stop: impl Future<Output = ()> + Send,
    ) {
        self.install(services, pages);
        let warn = async {
            self.guard.await_policy().await;
            for warning in self.guard.warnings() {
                tracing::warn!("this process {warning}");
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = warn => {}
            () = stop => {}
        }
        self.closing.cancel();
        self.task.join_all().await;
    }

    fn install(&mut self, services: Routes, pages: axum::Router) {
        let not_found = async |headers: HeaderMap| unknown_path(&headers);
        let services = services
            .add_service(ProtectionServer::from_arc(Arc::clone(&self.guard)))
            .into_axum_router()
            .reset_fallback()
            .fallback(not_found);
        let installed = self.handlers.set(Handlers {
            services: services.with_state::<()>(()),
            pages: pages.fallback(not_found).with_state::<()>(()),
            is_recipient: Arc::clone(&self.is_recipient),
            direct: self.direct.take(),
            request_limit: self.request_limit.take(),
        });
        assert!(installed.is_ok(), "a server is served once");
    }
}

async fn run(listener: Listener, handlers: Arc<SetOnce<Handlers>>, closing: CancellationToken) {
    let Listener {
        acceptor,
        connections,
        window_bytes,
        memory,
        guard,
        startup,
        hosts,
        ..
    } = listener;
    let gate = Gate {
        handlers: Arc::clone(&handlers),
        startup,
        memory,
        hosts: Arc::new(hosts),
    };
    let tasks = TaskTracker::new();
    {
        // Leaving this block, or dropping the future, closes the port and drains the connections.
        let _closing = closing.clone().drop_guard();
        let accepted = connections.incoming(acceptor, guard, handlers);
        let mut accepted = pin!(accepted.take_until(closing.cancelled()));
        while let Some(connection) = accepted.next().await {
            // A token of its own, because polling a shared one would take a shared lock.
            let closing = closing.child_token();
            tasks.spawn(serve_connection(
                connection,
                gate.clone(),
                window_bytes,
                closing,
            ));
        }
    }
    tasks.close();
    tasks.wait().await;
}

/// Serves one connection. After `closing`, it finishes the open requests and accepts no new ones.
async fn serve_connection(
    connection: Connection,
    gate: Gate,
    window_bytes: u32,
    closing: CancellationToken,
) {
    let mut http = Builder::new(StreamExecutor);
    // The timer enables hyper's limit of 30 s for a request's header.
    http.http1().timer(TokioTimer::new());
    http.http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(window_bytes)
        .initial_connection_window_size(CONNECTION_WINDOW_STREAMS * window_bytes)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .max_local_error_reset_streams(PENDING_RESETS_MAX)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    let origin = connection.origin();
    let (misdirected, caller) = (origin.misdirected.clone(), Arc::clone(&origin));
    let identity_lost = caller.has_policy().then(|| caller.identity_lost());
    let (unsent, pool) = (
        Arc::clone(&origin.unsent),
        gate.memory.as_ref().map(|it| it.calls().clone()),
    );
    let service = service_fn(move |request: Request<Incoming>| {
        let (unsent, pool) = (
            Arc::clone(&origin.unsent),
            gate.memory.as_ref().map(|it| it.calls().clone()),
        );
        gate.clone()
            .answer(Arc::clone(&origin), request.map(Body::new))
            .map_ok(|response| response.map(|body| unsent.track(body, pool)))
    });
    let mut serving = pin!(http.serve_connection(TokioIo::new(connection), service));
    let outcome = tokio::select! {
        biased;
        outcome = &mut serving => outcome,
        Some(()) = OptionFuture::from(pool.as_ref().map(|pool| unsent.stalls_others(pool))) => {
            return tracing::warn!("closing a gRPC connection whose client reads nothing, to free memory");
        }
        Some(()) = OptionFuture::from(identity_lost) => {
            // Calls in flight get their answers, but a stream would keep the connection forever.
            serving.as_mut().graceful_shutdown();
            timeout(IDENTITY_GRACE_PERIOD, serving).await.unwrap_or(Ok(()))
        }
        _ = closing.run_until_cancelled(misdirected.cancelled()) => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = outcome {
        tracing::debug!("a connection failed: {error}");
    }
}

#[cfg(test)]
mod tests;
