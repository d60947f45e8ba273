//! One port for gRPC and HTTP/1.1.
//!
//! gRPC services and plain pages are routes of one axum router under tonic's server. What no
//! route knows is answered in the asker's language: gRPC clients hear `UNIMPLEMENTED`, everybody
//! else 404. The HTTP/2 settings tolerate what released TiKV clients do: frequent pings, large
//! windows, many reset streams.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use tinykv_proto::security::protection_server::ProtectionServer;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::accept::{Acceptor, listen};
use crate::connections::{Connections, Gate, unknown_path};
use crate::descriptors::{self, Shares};
use crate::failure::Failure;
use crate::memory::{self, Memory};
use crate::security::Guard;

/// Largest message a service should be told to decode: the largest value and its surroundings.
pub const DECODE_BYTES_MAX: usize = 16 << 20;

/// Streams one connection may have open; further ones wait at the client.
const STREAMS_PER_CONNECTION_MAX: u32 = 4096;
/// Flow-control window of one connection in bytes, unless the memory is small; a stream has a quarter.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Resets a client may send before its streams were accepted; beyond it the connection closes.
/// Clients reset a stream for each call that timed out, many at once during an election.
const PENDING_RESETS_MAX: usize = 8192;
/// How often a silent connection is asked whether it still lives.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long it has to answer.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A bound port that does not serve yet.
#[derive(Debug)]
pub struct Listener {
    acceptor: Acceptor,
    connections: Connections,
    address: SocketAddr,
    window_bytes: u32,
    memory: Option<Memory>,
    guard: Arc<Guard>,
}

impl Listener {
    /// Binds the port, so that everything that is wrong with the address shows at the start.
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
            window_bytes: CONNECTION_WINDOW_BYTES,
            memory: None,
            guard: Arc::default(),
        })
    }

    /// The same with places for so many connections.
    #[must_use]
    pub fn within(mut self, shares: Shares) -> Listener {
        self.connections = Connections::new(shares);
        self
    }

    /// The same for a process that has to watch its memory: connections send less before they are
    /// read, and requests wait while memory is short.
    #[must_use]
    pub fn watching(self, shares: &memory::Shares, memory: &Memory) -> Listener {
        Listener {
            window_bytes: shares.connection_window,
            memory: Some(memory.clone()),
            ..self
        }
    }

    /// The same behind a guard.
    #[must_use]
    pub fn guarded(self, guard: Arc<Guard>) -> Listener {
        Listener { guard, ..self }
    }

    /// Registers what is counted about connections.
    pub fn register(&self, registry: &mut Registry) {
        self.connections.register(registry);
        self.guard.register(registry);
        registry.register(
            "tinykv_grpc_accept_failures",
            "Attempts to take a connection by gRPC or HTTP that failed, for want of descriptors mostly",
            self.acceptor.failures(),
        );
    }

    /// The address that is really bound; differs from the asked one when its port was 0.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Serves until `stop` resolves, then lets open requests finish. Streams that never end must be
/// ended by their services, or by dropping this future.
///
/// # Errors
/// [`Failure::Other`] when the server cannot go on.
pub async fn serve(
    listener: Listener,
    services: Routes,
    pages: axum::Router,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), Failure> {
    serve_boxed(listener, services, pages, Box::pin(stop)).await
}

/// Not generic and boxed, so that the HTTP server is compiled once, in this crate.
fn serve_boxed(
    listener: Listener,
    services: Routes,
    pages: axum::Router,
    stop: BoxFuture<'_, ()>,
) -> BoxFuture<'_, Result<(), Failure>> {
    Box::pin(run(listener, services, pages, stop))
}

async fn run(
    listener: Listener,
    services: Routes,
    pages: axum::Router,
    stop: BoxFuture<'_, ()>,
) -> Result<(), Failure> {
    let Listener {
        acceptor,
        connections,
        address,
        window_bytes,
        memory,
        guard,
    } = listener;
    for warning in guard.warnings() {
        tracing::warn!("this process {warning}");
    }
    let router = services
        .add_service(ProtectionServer::from_arc(Arc::clone(&guard)))
        .into_axum_router()
        .reset_fallback()
        .merge(pages)
        .fallback(async |headers: HeaderMap| unknown_path(&headers));
    Server::builder()
        .accept_http1(true)
        .initial_stream_window_size(window_bytes / 4)
        .initial_connection_window_size(window_bytes)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        .http2_max_local_error_reset_streams(Some(PENDING_RESETS_MAX))
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .serve_with_incoming_shutdown(
            Gate {
                router: router.with_state::<()>(()),
                memory,
            },
            connections.take(acceptor, guard),
            stop,
        )
        .await
        .map_err(|error| Failure::other(format!("the server on {address} failed: {error}")))
}

#[cfg(test)]
mod tests;
