//! The Redis protocol server, for Redis client libraries, `redis-cli` and telnet.
//!
//! Any store serves any key. A command becomes a call to `tinykv-client`, which finds the leaders,
//! follows splits and moves, and reports the outcome accurately. Commands operate on raw keys
//! without a keyspace, so `tinykv-ctl get` and TiKV's raw clients can read the values that
//! `redis-cli` sets. A point read that this store can answer without waiting bypasses the client,
//! through [`LocalReads`].
//!
//! # Modules, from the wire inward
//!
//! * `splitter`, `inline`, `number`: parse bytes into commands, with size limits and no I/O.
//! * `command`, `glob`: turn a command's words into a reply or a call. No I/O.
//! * `access`: handles logins and checks the grants that a call needs.
//! * `pipeline`: decides which commands of a connection run concurrently, and orders the replies.
//!   No I/O.
//! * `scripts`: recognizes the scripts that clients send.
//! * `local`: answers point reads from this store's own regions while they are parsed.
//! * `perform`, `look`, `scan`, `cursors`, `lcs`: execute calls through the client.
//! * `transact`, `parts`: submit transactions to the leaders, atomically or region by region.
//! * `reply`, `refusal`: replies and errors, in RESP2 or, after `HELLO 3`, RESP3.
//! * `limits`, `turn`, `connection`, `figures` and [`RespServer`]: manage the sockets.
//!
//! # Guarantees
//!
//! * Replies mean the same as in the other interfaces. Success means that the write is durable on a
//!   majority, `-UNDETERMINED` that its outcome is unknown, and `-PARTIAL` that only some keys were
//!   written. Any other error means that nothing was changed. The connection stays usable after
//!   each of them. The server never resends a command on a client's behalf.
//! * Single commands are linearizable. Unlike in Redis, `MSET`, `MGET`, `DEL` and `EXISTS` are
//!   atomic only within each region, and their error reports how much was applied. `EXEC`,
//!   `MSETNX`, `RENAME` and `COPY` are atomic: they use one log entry, or locks if the keys span
//!   several regions. Each `SCAN` reply is a snapshot, and every key that exists throughout the
//!   scan is returned exactly once.
//! * Replies are sent in command order, and each is the same as if the connection's commands had
//!   run sequentially. Pipelined commands on different keys run concurrently, so another connection
//!   may observe the later one first.
//! * Memory is allocated only for bytes received, never for an announced length. See `limits` for
//!   the behavior at each limit.
//!
//! # Not supported
//!
//! Data types other than strings, scripts other than lock scripts, publish and subscribe, multiple
//! databases, and the Redis Cluster protocol, which is not needed.

mod splitter;

mod inline;
mod number;

mod access;
mod clock;
mod command;
mod glob;

mod pipeline;

mod scripts;

mod cursors;
mod lcs;
mod local;
mod look;
mod parts;
mod perform;
mod scan;
mod transact;

mod refusal;
mod reply;

mod limits;
mod turn;

mod connection;
mod figures;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tinykv_client::RawClient;
use tinykv_env::Env;
use tinykv_process::accept::{Acceptor, listen};
use tinykv_process::descriptors;
use tinykv_process::failure::Failure;
use tinykv_process::memory::Memory;
use tinykv_process::process::Stop;
use tinykv_process::security::Guard;
use tinykv_process::spawn::Tasks;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use command::{Call, Facts};
use cursors::Cursors;
use figures::Figures;
use limits::{CALLS_MAX, CONNECTIONS_MAX};
use perform::Stores;
use reply::Reply;
use scripts::Scripts;
use turn::Turn;

pub use clock::{Clock, Times};
pub use local::{LocalReads, WouldWait};
pub use transact::Multi;

/// The TCP keepalive time for idle client connections.
const KEEPALIVE: Duration = Duration::from_secs(300);

/// The dependencies and settings that a server receives from its process.
#[derive(Debug)]
pub struct ServerParts {
    /// The client that routes calls to any region of the cluster.
    pub client: RawClient,
    /// The shortcut for reads of the regions that this store leads.
    pub local: Arc<dyn LocalReads>,
    /// Id of the store.
    pub store: u64,
    /// Id of the store's cluster.
    pub cluster: u64,
    /// Limit on the total bytes held by all connections. Above it, reading pauses for all but the
    /// connections that hold very little.
    pub bytes_max: usize,
    /// The source of time and randomness.
    pub env: Arc<dyn Env>,
    /// The source of placement time and wall-clock time, for converting Unix times.
    pub clock: Clock,
    /// The source of the process's memory usage.
    pub memory: Memory,
    /// Whether `FLUSHALL` and `FLUSHDB` are allowed.
    pub allows_flush: bool,
    /// The execution mode of `EXEC`.
    pub multi: Multi,
}

/// A bound port that is not serving yet.
#[derive(Debug)]
pub struct Listener {
    acceptor: Acceptor,
    guard: Arc<Guard>,
    address: SocketAddr,
}

impl Listener {
    /// Binds the port, so that any problem with the address is reported at startup.
    ///
    /// # Errors
    /// [`Failure::Configuration`] when the address is in use or cannot be listened on.
    pub async fn bind(address: SocketAddr) -> Result<Listener, Failure> {
        let refuse = |error: std::io::Error| match error.kind() {
            std::io::ErrorKind::AddrInUse => {
                Failure::configuration(format!("the --resp-addr {address} is already in use"))
            }
            _ => Failure::configuration(format!("cannot listen on --resp-addr {address}: {error}")),
        };
        let listener = listen(address).map_err(refuse)?;
        let address = listener.local_addr().map_err(refuse)?;
        Ok(Listener {
            acceptor: Acceptor::new(listener, "RESP", Some(KEEPALIVE)),
            guard: Arc::default(),
            address,
        })
    }

    /// Returns the listener with `guard` protecting its connections.
    #[must_use]
    pub fn guarded(self, guard: Arc<Guard>) -> Listener {
        Listener { guard, ..self }
    }

    /// Returns the bound address, which differs from the requested one if its port was 0.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// The Redis protocol server, which holds the state shared by all connections.
#[derive(Debug)]
pub struct RespServer {
    stores: Stores,
    /// See [`ServerParts::local`].
    local: Arc<dyn LocalReads>,
    /// The cache of scripts that clients have sent.
    scripts: Arc<Scripts>,
    clock: Clock,
    env: Arc<dyn Env>,
    memory: Memory,
    store: u64,
    cluster: u64,
    port: u16,
    started: Instant,
    /// Limits the number of calls in flight.
    calls: Semaphore,
    /// Limits the number of open connections.
    connections: Arc<Semaphore>,
    /// Number of connections so far, used to allocate their ids.
    connected: AtomicU64,
    /// Total bytes held by all connections.
    bytes: AtomicUsize,
    /// See [`ServerParts::bytes_max`].
    bytes_max: usize,
    /// The connection that may currently exceed `bytes_max`.
    turn: Mutex<Turn>,
    figures: Figures,
    accept_failures: Counter,
}

impl RespServer {
    /// Creates a server for the connections that `listener` will accept.
    pub fn new(listener: &Listener, parts: ServerParts) -> RespServer {
        let connections_max = CONNECTIONS_MAX.min(descriptors::shares().resp);
        let stores = Stores {
            client: parts.client,
            env: Arc::clone(&parts.env),
            cursors: Mutex::new(Cursors::new(parts.env.random_u64())),
            counted: Mutex::default(),
            allows_flush: parts.allows_flush,
            multi: parts.multi,
        };
        RespServer {
            stores,
            local: parts.local,
            scripts: Arc::default(),
            clock: parts.clock,
            env: parts.env,
            memory: parts.memory,
            store: parts.store,
            cluster: parts.cluster,
            port: listener.address.port(),
            started: Instant::now(),
            calls: Semaphore::new(CALLS_MAX),
            connections: Arc::new(Semaphore::new(connections_max)),
            connected: AtomicU64::new(0),
            bytes: AtomicUsize::new(0),
            bytes_max: parts.bytes_max,
            turn: Mutex::default(),
            figures: Figures::default(),
            accept_failures: listener.acceptor.failures(),
        }
    }

    /// Registers the server's metrics.
    pub fn register(&self, registry: &mut Registry) {
        self.figures.register(registry);
        registry.register(
            "tinykv_resp_accept_failures",
            "Failed attempts to accept a RESP connection, usually for lack of file descriptors",
            self.accept_failures.clone(),
        );
    }

    /// Accepts connections until `stop` is requested. Each connection runs in its own task and, on
    /// `stop`, replies to its pending commands before it closes.
    pub async fn serve(self: Arc<RespServer>, listener: Listener, tasks: Tasks, stop: Stop) {
        let Listener {
            mut acceptor,
            guard,
            ..
        } = listener;
        let mut handshakes = FuturesUnordered::new();
        loop {
            tokio::select! {
                stream = acceptor.next(|| {}), if handshakes.len() < guard.handshakes_max() => {
                    if let Some(permit) = self.admit(&stream) {
                        let accepted = Arc::clone(&guard).accept(stream);
                        handshakes.push(async move { (accepted.await, permit) });
                    }
                }
                Some((accepted, permit)) = handshakes.next() => {
                    let Some(accepted) = accepted else { continue };
                    let (server, stop) = (Arc::clone(&self), stop.clone());
                    tasks.spawn("resp connection", async move {
                        connection::serve(server, accepted, stop).await;
                        drop(permit);
                    });
                }
                () = stop.requested() => return,
            }
        }
    }

    fn admit(&self, stream: &TcpStream) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.connections).try_acquire_owned().ok();
        if permit.is_none() {
            self.figures.on_refused();
            // Best effort: the connection is closed whether or not the error is delivered.
            let _ = stream.try_write(b"-ERR max number of clients reached\r\n");
        }
        permit
    }

    /// Executes a call, waiting first if too many calls are in flight.
    async fn perform(&self, call: Call) -> Reply {
        let permit = self.calls.acquire().await;
        let reply = perform::perform(&self.stores, call).await;
        drop(permit);
        reply
    }

    fn next_id(&self) -> u64 {
        1 + self.connected.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns whether the total memory of all connections is below the limit.
    fn has_room(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) < self.bytes_max
    }

    /// Adjusts the total for a connection whose memory usage changed from `before` to `now` bytes.
    fn recount(&self, before: usize, now: usize) {
        if now >= before {
            self.bytes.fetch_add(now - before, Ordering::Relaxed);
        } else {
            self.bytes.fetch_sub(before - now, Ordering::Relaxed);
        }
    }

    /// Returns the reply to `TIME`: seconds since the Unix epoch, and microseconds.
    fn time(&self) -> Reply {
        let now = self.env.wall_clock();
        Reply::Array(vec![
            Reply::text(now.as_secs().to_string()),
            Reply::text(now.subsec_micros().to_string()),
        ])
    }

    fn facts(&self) -> Facts {
        let mut facts = Facts {
            store: self.store,
            cluster: self.cluster,
            port: self.port,
            uptime_seconds: self.started.elapsed().as_secs(),
            memory_bytes: self.memory.resident(),
            multi: self.stores.multi,
            ..Facts::default()
        };
        self.figures.tell(&mut facts);
        facts
    }
}
