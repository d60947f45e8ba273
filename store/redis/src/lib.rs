//! The Redis protocol server, for Redis client libraries, `redis-cli` and telnet.
//!
//! Any store serves any key. A command becomes a call to `tinykv-client`, which finds the leaders,
//! follows splits and moves, and reports the outcome accurately. Commands operate on raw keys
//! without a keyspace, so `tinykv-ctl get` and TiKV's raw clients can read the values that
//! `redis-cli` sets. A point read that this store can answer without waiting bypasses the client,
//! through [`LocalReads`].
//!
//! From cluster version 6 on, all commands on keys but plain reads and puts are [`units`], which the
//! leaders execute.
//!
//! # Modules, from the wire inward
//!
//! * `splitter`, `inline`: parse bytes into commands, with size limits and no I/O.
//! * `command`: turns a command's words into a reply or a call. No I/O.
//! * `access`: handles logins and checks the grants that a call needs.
//! * `pipeline`: decides which commands of a connection run concurrently, and orders the replies.
//!   No I/O.
//! * `local`: answers point reads from this store's own regions while they are parsed.
//! * `perform`, `look`, `keyspace`, `scan`, `cursors`, `internal`: execute calls through the client.
//! * `jobs`, [`units`], `library`: execute units, blocking commands and scripts.
//! * [`pubsub`]: delivers messages to the subscribers of all stores.
//! * `notifications`: reports the changes and expiries of keys to this store's subscribers.
//! * `legacy`: executes commands on strings without units.
//! * `reply`, `refusal`: replies and errors, in RESP2 or, after `HELLO 3`, RESP3.
//! * `limits`, `turn`, `connection`, `clients`, `figures` and [`RespServer`]: manage the sockets.
//!
//! # Guarantees
//!
//! * Replies mean the same as in the other interfaces. Success means that the write is durable on a
//!   majority, `-UNDETERMINED` that its outcome is unknown, and `-PARTIAL` that only some keys were
//!   written. Any other error means that nothing was changed. The connection stays usable after
//!   each of them. The server resends only units, which still run once.
//! * Single commands are linearizable. Unlike in Redis, `MSET`, `MGET`, `DEL` and `EXISTS` are
//!   atomic only within each region, and their error reports how much was applied. `EXEC`,
//!   scripts and other units are atomic: they use one log entry, or locks if the keys span
//!   several regions. Each `SCAN` reply is a snapshot, and every key that exists throughout the
//!   scan is returned exactly once.
//! * Replies are sent in command order, and each is the same as if the connection's commands had
//!   run sequentially. Pipelined plain reads and puts of different keys run concurrently, so another
//!   connection may observe the later one first. Nothing overtakes a unit or is overtaken by one.
//! * Memory is allocated only for bytes received, never for an announced length. See `limits` for
//!   the behavior at each limit.

mod splitter;

mod inline;

mod access;
mod clock;
mod command;

mod pipeline;

mod notifications;
pub mod pubsub;

mod jobs;
mod library;
pub mod units;

mod cursors;
mod internal;
mod keyspace;
mod local;
mod look;
mod perform;
mod scan;

mod legacy;

mod refusal;
mod reply;

mod limits;
mod turn;

mod clients;
mod connection;
mod figures;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tinykv_client::RawClient;
use tinykv_command::Operation;
use tinykv_env::Env;
use tinykv_process::accept::{Acceptor, listen};
use tinykv_process::descriptors;
use tinykv_process::failure::Failure;
use tinykv_process::memory::Memory;
use tinykv_process::process::Stop;
use tinykv_process::security::{Guard, Session};
use tinykv_process::spawn::Tasks;
use tinykv_types::unit::Unit;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use command::{Action, Call, Facts, Mode, Shared};
use cursors::Cursors;
use figures::Figures;
use library::Library;
use limits::{
    CALLS_MAX, CONNECTIONS_MAX, MESSAGE_SLACK_BYTES, ROOM_LOOK_INTERVAL, VERSION_WAIT_MAX,
    WAITS_MAX,
};
use notifications::Notifier;
use perform::Stores;
use pubsub::Kind;
use reply::{Protocol, Reply};
use turn::Turn;
use units::{Attachments, Sender};

pub use clock::Clock;
pub use legacy::Multi;
pub use local::{LocalReads, WouldWait};

/// The TCP keepalive time for idle client connections.
const KEEPALIVE: Duration = Duration::from_secs(300);

/// A store's knowledge of its cluster's settings.
pub trait ClusterSettings: std::fmt::Debug + Send + Sync {
    /// Returns the cluster version in force, or `None` if the store has never learned it.
    fn version(&self) -> Option<u32>;

    /// Returns the number of replicas of a region, if it is known.
    fn replicas(&self) -> Option<u32>;
}

/// The dependencies and settings that a server receives from its process.
#[derive(Debug)]
pub struct ServerParts {
    /// The client that routes calls to any region of the cluster.
    pub client: RawClient,
    /// The shortcut for reads of the regions that this store leads.
    pub local: Arc<dyn LocalReads>,
    /// The access to the subscribers of all stores.
    pub hub: pubsub::Hub,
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
    /// Whether scripts are allowed.
    pub allows_scripts: bool,
    /// Maximum size of a request to a store.
    pub message_bytes_max: usize,
    /// The source of the cluster version.
    pub settings: Arc<dyn ClusterSettings>,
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
    shared: Arc<Shared>,
    settings: Arc<dyn ClusterSettings>,
    env: Arc<dyn Env>,
    memory: Memory,
    /// See [`Facts::memory_peak_bytes`].
    memory_peak: AtomicU64,
    store: u64,
    cluster: u64,
    port: u16,
    started: Instant,
    /// Limits the number of calls in flight.
    calls: Semaphore,
    /// Limits the number of wait requests in flight.
    waits: Semaphore,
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
        let sender = Sender::of_store(
            parts.client.clone(),
            Arc::clone(&parts.env),
            parts.clock.clone(),
            parts.message_bytes_max,
        );
        let shared = Arc::new(Shared {
            clock: parts.clock,
            refuses_scripts: !parts.allows_scripts,
            transaction_bytes_max: sender
                .message_bytes_max()
                .saturating_sub(MESSAGE_SLACK_BYTES),
            ..Shared::default()
        });
        let library = Library::new(parts.client.clone());
        let (flush, legacy) = (library.flusher(), Arc::clone(&shared));
        parts.hub.on_flush_scripts(move || {
            flush();
            legacy.scripts.clear();
        });
        let stores = Stores {
            sender,
            library,
            hub: parts.hub,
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
            shared,
            settings: parts.settings,
            env: parts.env,
            memory: parts.memory,
            memory_peak: AtomicU64::new(0),
            store: parts.store,
            cluster: parts.cluster,
            port: listener.address.port(),
            started: Instant::now(),
            calls: Semaphore::new(CALLS_MAX),
            waits: Semaphore::new(WAITS_MAX),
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
        // A new store would otherwise refuse its first clients because of its cluster version.
        while self.settings.version().is_none()
            && self.started.elapsed() < VERSION_WAIT_MAX
            && !stop.is_requested()
        {
            sleep(ROOM_LOOK_INTERVAL).await;
        }
        let notifier = Notifier {
            client: self.stores.client.clone(),
            hub: self.stores.hub.clone(),
            clock: self.shared.clock.clone(),
            bytes_max: self.bytes_max,
            timer_count: self.figures.expiry_timers.clone(),
        };
        tasks.spawn("keyspace notifications", notifier.run(stop.clone()).boxed());
        let mut handshakes = FuturesUnordered::new();
        loop {
            tokio::select! {
                stream = acceptor.next(|| {}), if handshakes.len() < guard.handshakes_max() => {
                    if let (Some(permit), Ok(address)) = (self.admit(&stream), stream.peer_addr()) {
                        let accepted = Arc::clone(&guard).accept(stream);
                        handshakes.push(async move { (accepted.await, address, permit) });
                    }
                }
                Some((accepted, address, permit)) = handshakes.next() => {
                    let Some(accepted) = accepted else { continue };
                    let (server, stop) = (Arc::clone(&self), stop.clone());
                    tasks.spawn("resp connection", async move {
                        connection::serve(server, accepted, address, stop).await;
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
    async fn perform(&self, call: Call, protocol: Protocol) -> Reply {
        let _permit = self.calls.acquire().await;
        if call.point_reads().is_none() {
            return perform::perform(&self.stores, call).await;
        }
        // A unit finds the type without transferring the value.
        if matches!(call, Call::Kind(_))
            && self.mode() == Mode::Units
            && let Some(reply) = self.read_as_unit(&call, protocol).boxed().await
        {
            return reply;
        }
        match perform::read(&self.stores.client, &call).await {
            Err(refusal @ Reply::Refused(_)) if self.mode() != Mode::Legacy => self
                .read_as_unit(&call, protocol)
                .boxed()
                .await
                .unwrap_or(refusal),
            Ok(reply) | Err(reply) => reply,
        }
    }

    /// Executes an authorized point read whose keys may hold collections.
    async fn read_as_unit(&self, call: &Call, protocol: Protocol) -> Option<Reply> {
        let command = command::command_of(call)?;
        let unit = Unit {
            commands: vec![command.words],
            database: command.database,
            protocol,
            ..Unit::default()
        };
        let sent = self
            .stores
            .sender
            .run_one(unit, &Attachments::default())
            .await;
        Some(jobs::only_reply(sent).map_or_else(|error| error, Reply::Encoded))
    }

    fn mode(&self) -> Mode {
        match self.settings.version() >= Some(Operation::EFFECTS_FROM) {
            false => Mode::Legacy,
            true => Mode::Units,
        }
    }

    /// Turns an action that reports on this store into a reply or a call.
    fn resolve(&self, action: Action, caller: &Session) -> Action {
        match action {
            Action::Info(sections) => {
                let text = self.facts().text(&sections);
                let may_count = access::check(&Call::CountBehind(String::new()), caller).is_ok();
                match sections.have("keyspace") && may_count {
                    true => Action::Call(Call::CountBehind(text)),
                    false => Action::Answer(Reply::Text(text)),
                }
            }
            Action::Time => Action::Answer(self.time()),
            Action::Replicas => Action::Answer(Reply::count(
                self.settings.replicas().map_or(0, |all| all / 2).into(),
            )),
            other => other,
        }
    }

    fn next_id(&self) -> u64 {
        1 + self.connected.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns whether the total memory of all connections is below the limit.
    fn has_room(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) < self.bytes_max
    }

    /// Returns whether the limit is exceeded by more than a large transaction needs. Open transactions keep
    /// their memory after their turn, so pausing them would not bound it.
    fn is_overdrawn(&self) -> bool {
        self.bytes
            .load(Ordering::Relaxed)
            .saturating_sub(self.bytes_max)
            > 3 * self.shared.transaction_bytes_max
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
        let memory_bytes = self.memory.resident();
        let peak = self.memory_peak.fetch_max(memory_bytes, Ordering::Relaxed);
        let mut facts = Facts {
            store: self.store,
            cluster: self.cluster,
            port: self.port,
            uptime_seconds: self.started.elapsed().as_secs(),
            memory_bytes,
            memory_peak_bytes: peak.max(memory_bytes),
            channels: self.stores.hub.local_count(Kind::Channel),
            patterns: self.stores.hub.local_count(Kind::Pattern),
            multi: self.stores.multi,
            ..Facts::default()
        };
        self.figures.tell(&mut facts);
        facts
    }
}
