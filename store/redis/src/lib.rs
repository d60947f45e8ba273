//! The server for Redis's clients, `redis-cli` and people at a telnet.
//!
//! Any store serves any key: a command becomes a call of `tinykv-client`, which finds the leaders,
//! follows splits and moves, and tells the truth about what became of it. Keys and values are the
//! raw ones without keyspace, so what `redis-cli` sets, `tinykv-ctl get` and TiKV's raw clients
//! read.
//!
//! # From the bytes inwards
//!
//! * `splitter`, `inline`, `number`: bytes in, commands out; bounded, without I/O.
//! * `command`, `glob`: the words of a command become an answer or a call. Without I/O.
//! * `access`: logins, and the grants that a call needs.
//! * `pipeline`: which commands of a connection run at the same time, and the order of the
//!   answers. Without I/O.
//! * `scripts`: what the scripts do that clients send.
//! * `perform`, `look`, `scan`, `cursors`, `lcs`: calls carried out through the client.
//! * `transact`, `parts`: what is done as one, or region by region, handed to the leaders.
//! * `reply`, `refusal`: answers and errors, in RESP2 and, after `HELLO 3`, RESP3.
//! * `limits`, `turn`, `connection`, `figures` and [`RespServer`]: sockets.
//!
//! # What holds
//!
//! * An answer means what it means everywhere: a positive one that the write is durable on a
//!   majority; `-UNDETERMINED` that nobody knows; `-PARTIAL` that some keys were written; any other
//!   error that nothing was changed. The connection stays usable after each of them. Nothing is sent
//!   again for a client.
//! * Single commands are linearizable. `MSET`, `MGET`, `DEL` and `EXISTS` over several regions are
//!   not one step, as they are in Redis, but one for each region; the error says how far it got.
//!   What `EXEC` carries out is one step, as are `MSETNX`, `RENAME` and `COPY`: one log entry, or under
//!   locks if the keys lie in several regions.
//!   Each answer of `SCAN` is a snapshot, and every key that stays is seen exactly once.
//! * Answers leave in the order of the commands, and each is as if the commands of the connection
//!   were carried out one by one. Those of a pipeline on different keys are carried out at the same
//!   time, so another connection may see the later one first.
//! * Nothing that was only announced takes memory; see `limits` for what happens when there is
//!   too much of anything.
//!
//! # Not here
//!
//! Data types other than strings, scripts but those of locks,
//! publish and subscribe, several databases, and Redis's cluster protocol, which is not
//! needed.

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
use tinykv_node::accept::{Acceptor, listen};
use tinykv_node::descriptors;
use tinykv_node::failure::Failure;
use tinykv_node::memory::Memory;
use tinykv_node::process::Stop;
use tinykv_node::security::Guard;
use tinykv_node::spawn::Tasks;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

pub use clock::{Clock, Times};
pub use transact::Multi;

use command::{Call, Facts};
use cursors::Cursors;
use figures::Figures;
use limits::{CALLS_MAX, CONNECTIONS_MAX};
use perform::Stores;
use reply::Reply;
use scripts::Scripts;
use turn::Turn;

/// How often a silent client is asked whether it still lives, by its operating system.
const KEEPALIVE: Duration = Duration::from_secs(300);

/// What a server needs of the process that it runs in.
#[derive(Debug)]
pub struct ServerParts {
    /// Finds the regions of the whole cluster.
    pub client: RawClient,
    /// Id of the store.
    pub store: u64,
    /// Id of its cluster.
    pub cluster: u64,
    /// Bytes that all connections hold before those with more than a little are no longer read from.
    pub bytes_max: usize,
    /// Clock and randomness.
    pub env: Arc<dyn Env>,
    /// Placement's time beside the wall clock.
    pub clock: Clock,
    /// The memory of the process.
    pub memory: Memory,
    /// Whether `FLUSHALL` and `FLUSHDB` are allowed.
    pub allows_flush: bool,
    /// How `EXEC` carries out a transaction.
    pub multi: Multi,
}

/// A bound port that does not serve yet.
#[derive(Debug)]
pub struct Listener {
    acceptor: Acceptor,
    guard: Arc<Guard>,
    address: SocketAddr,
}

impl Listener {
    /// Binds the port, so that everything that is wrong with the address shows at the start.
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

    /// The same behind a guard.
    #[must_use]
    pub fn guarded(self, guard: Arc<Guard>) -> Listener {
        Listener { guard, ..self }
    }

    /// The address that is really bound; differs from the asked one when its port was 0.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// The server: what all connections share.
#[derive(Debug)]
pub struct RespServer {
    stores: Stores,
    /// What clients have sent of scripts.
    scripts: Arc<Scripts>,
    clock: Clock,
    env: Arc<dyn Env>,
    memory: Memory,
    store: u64,
    cluster: u64,
    port: u16,
    started: Instant,
    /// Calls under way.
    calls: Semaphore,
    /// Connections that are open.
    connections: Arc<Semaphore>,
    /// Connections so far.
    connected: AtomicU64,
    /// What all connections hold.
    bytes: AtomicUsize,
    /// See [`ServerParts::bytes_max`].
    bytes_max: usize,
    /// Which connection goes on beyond that.
    turn: Mutex<Turn>,
    figures: Figures,
    accept_failures: Counter,
}

impl RespServer {
    /// A server of the connections that the listener will take.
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

    /// Registers what it counts.
    pub fn register(&self, registry: &mut Registry) {
        self.figures.register(registry);
        registry.register(
            "tinykv_resp_accept_failures",
            "Attempts to take a connection by RESP that failed, for want of descriptors mostly",
            self.accept_failures.clone(),
        );
    }

    /// Takes connections until `stop` is requested; each lives in a task of its own, answers what
    /// it has begun, and ends.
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
            // It is closed whether it hears this or not.
            let _ = stream.try_write(b"-ERR max number of clients reached\r\n");
        }
        permit
    }

    /// Carries out a call, once there is room for it.
    async fn perform(&self, call: Call) -> Reply {
        let permit = self.calls.acquire().await;
        let reply = perform::perform(&self.stores, call).await;
        drop(permit);
        reply
    }

    fn next_id(&self) -> u64 {
        1 + self.connected.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether all connections together hold little enough.
    fn has_room(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) < self.bytes_max
    }

    /// A connection that held `before` bytes holds `now`.
    fn recount(&self, before: usize, now: usize) {
        if now >= before {
            self.bytes.fetch_add(now - before, Ordering::Relaxed);
        } else {
            self.bytes.fetch_sub(before - now, Ordering::Relaxed);
        }
    }

    /// The answer to `TIME`: seconds since 1970, and microseconds.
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
