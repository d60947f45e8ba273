//! Binds the ports and accepts connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tinykv_process::accept::{Acceptor, listen};
use tinykv_process::descriptors;
use tinykv_process::failure::Failure;
use tinykv_process::process::Stop;
use tinykv_process::resources::Usage;
use tinykv_process::security::Guard;
use tinykv_process::spawn::Tasks;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use crate::clients::Endpoints;
use crate::connection::{self, MemoryBudget};
use crate::execute::{Executor, ServerParts};
use crate::limits::{CONNECTIONS_MAX, GRACE_PERIOD, REDIRECT_PERIOD};
use crate::notifications::Notifier;

/// The TCP keepalive time for idle client connections.
const KEEPALIVE: Duration = Duration::from_mins(5);

/// The bound ports, which are not serving yet.
#[derive(Debug)]
pub struct Listener {
    acceptor: Acceptor,
    guard: Arc<Guard>,
    address: SocketAddr,
    /// The [discovery port](crate::discovery), if there is one.
    discovery: Option<(Acceptor, SocketAddr)>,
}

impl Listener {
    /// Binds the ports, so that any problem with the address is reported at startup.
    ///
    /// # Errors
    /// [`Failure::Configuration`] when the address is in use or cannot be listened on.
    pub async fn bind(
        address: SocketAddr,
        discovery_port: Option<u16>,
    ) -> Result<Listener, Failure> {
        let (acceptor, address) = bind_port("--resp-addr", address)?;
        let discovery = discovery_port
            .map(|port| bind_port("--resp-discovery-port", SocketAddr::new(address.ip(), port)));
        Ok(Listener {
            acceptor,
            guard: Arc::default(),
            address,
            discovery: discovery.transpose()?,
        })
    }

    /// Returns the listener with `guard` protecting its connections.
    #[must_use]
    pub fn with_guard(self, guard: Arc<Guard>) -> Listener {
        Listener { guard, ..self }
    }

    /// Returns the bound address, which differs from the requested one if its port was 0.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the bound discovery port.
    pub fn discovery_port(&self) -> Option<u16> {
        self.discovery.as_ref().map(|(_, address)| address.port())
    }

    async fn accept(&mut self) -> TcpStream {
        let discovery = self.discovery.as_mut().map(|(it, _)| it.next(|| {}));
        tokio::select! {
            stream = self.acceptor.next(|| {}) => stream,
            Some(stream) = OptionFuture::from(discovery) => stream,
        }
    }
}

/// The Redis protocol server, which holds the state shared by all connections.
#[derive(Debug)]
pub struct RespServer {
    executor: Executor,
    memory: MemoryBudget,
    /// Limits the number of open connections.
    connections: Arc<Semaphore>,
    connections_max: usize,
    accept_failures: Counter,
}

impl RespServer {
    /// Creates a server for the connections that `listener` will accept.
    pub fn new(listener: &Listener, parts: ServerParts) -> RespServer {
        let connections_max = CONNECTIONS_MAX.min(descriptors::shares().resp);
        RespServer {
            memory: MemoryBudget::new(parts.bytes_max),
            executor: Executor::new(parts, listener.address.port()),
            connections: Arc::new(Semaphore::new(connections_max)),
            connections_max,
            accept_failures: listener.acceptor.failures(),
        }
    }

    /// Returns a function that measures the use of the connections. It does not keep the server alive.
    pub fn connection_gauge(&self) -> impl Fn() -> Option<Usage> + Send + Sync + use<> {
        let (free, limit) = (Arc::clone(&self.connections), self.connections_max);
        move || Some(Usage::of_slots(limit - free.available_permits(), limit))
    }

    /// Registers the server's metrics.
    pub fn register(&self, registry: &mut Registry) {
        self.executor.metrics.register(registry);
        registry.register(
            "tinykv_resp_accept_failures",
            "Failed attempts to accept a RESP connection, usually for lack of file descriptors",
            self.accept_failures.clone(),
        );
    }

    /// Accepts connections until `stop` is requested. Each connection runs in its own task and, on
    /// `stop`, replies to its pending commands before it closes.
    pub async fn serve(self: Arc<RespServer>, mut listener: Listener, tasks: Tasks, stop: Stop) {
        let guard = Arc::clone(&listener.guard);
        let notifier = Notifier {
            client: self.executor.client.clone(),
            hub: self.executor.hub.clone(),
            clock: self.executor.shared.clock.clone(),
            bytes_max: self.memory.bytes_max,
            timer_count: self.executor.metrics.expiry_timers.clone(),
        };
        let (shared, stopped) = (Arc::clone(&self.executor.shared), stop.clone());
        let notify = async move { notifier.run(&shared.clients.tracking, stopped).await };
        tasks.spawn("keyspace notifications", notify.boxed());
        let (mut handshakes, mut policy_changes) =
            (FuturesUnordered::new(), guard.policy_changes());
        loop {
            tokio::select! {
                stream = listener.accept(), if handshakes.len() < guard.handshakes_max() => {
                    if let (Some(permit), Ok(peer), Ok(local)) = (self.admit(&stream), stream.peer_addr(), stream.local_addr()) {
                        let address = Endpoints { peer, local };
                        let accepted = Arc::clone(&guard).accept_redis(stream);
                        handshakes.push(async move { (accepted.await, address, permit) });
                    }
                }
                Some((accepted, address, permit)) = handshakes.next() => {
                    let Some(accepted) = accepted else { continue };
                    let (server, stop) = (Arc::clone(&self), stop.clone());
                    tasks.spawn("resp connection", async move {
                        connection::serve(&server.executor, &server.memory, accepted, address, stop).await;
                        drop(permit);
                    });
                }
                Ok(()) = policy_changes.changed() => self.executor.shared.clients.signal_all(),
                () = stop.requested() => return self.executor.discovery.drain_signal().request(),
            }
        }
    }

    /// Moves clients to other stores. Call it once the store is unready, and before the server stops.
    pub async fn drain(&self) {
        self.executor.discovery.withdraw().await;
        self.executor.discovery.drain_signal().request();
        if self.executor.metrics.has_connections() {
            sleep(GRACE_PERIOD).await;
            if self.executor.shared.is_cluster_mode {
                sleep(REDIRECT_PERIOD).await;
            }
        }
    }

    /// Ends the open connections, with their blocking commands and subscriptions.
    pub fn disconnect_all(&self) {
        self.executor.discovery.drain_open_connections();
    }

    fn admit(&self, stream: &TcpStream) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.connections).try_acquire_owned().ok();
        if permit.is_none() {
            self.executor.metrics.on_refused();
            // Best effort: the connection is closed whether or not the error is delivered.
            let _ = stream.try_write(b"-ERR max number of clients reached\r\n");
        }
        permit
    }
}

fn bind_port(flag: &str, address: SocketAddr) -> Result<(Acceptor, SocketAddr), Failure> {
    let refuse = |error: std::io::Error| {
        Failure::configuration(match error.kind() {
            std::io::ErrorKind::AddrInUse => format!("the {flag} {address} is already in use"),
            _ => format!("cannot listen on {flag} {address}: {error}"),
        })
    };
    let listener = listen(address).map_err(refuse)?;
    let address = listener.local_addr().map_err(refuse)?;
    Ok((Acceptor::new(listener, "RESP", Some(KEEPALIVE)), address))
}
