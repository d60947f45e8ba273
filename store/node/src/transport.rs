//! The network transport between the peers of Raft groups.
//!
//! A process has one *lane* to another for each of its shards, up to eight. A group's id
//! selects its lane, so its messages stay in order. A lane is a stream of frames, and a frame carries
//! messages of many groups under one checksum. Heartbeats between the processes (`watch`) travel on
//! one more lane, the *control lane*, and so do the messages that overtake a lane's `backlog`. The
//! questions that confirm `reads` have a lane too. Snapshots use separate gRPC streams (`snapshot`).
//!
//! A lane is normally a *direct* TCP or TLS connection to the other process's port (`frames`). The
//! sending thread writes to the socket (`outgoing`), and the receiving shard reads it (`incoming`), so
//! a message passes no other thread. Through an HTTP proxy, which passes no direct
//! connection, a lane is a gRPC stream instead.
//!
//! Each lane has a queue that is bounded in bytes. Messages beyond the limit are dropped, since Raft
//! retransmits them. When a connection breaks, its task (`connection`) notifies every shard
//! immediately.
//!
//! The receiving side (`service`) verifies the sender before it reads a frame (M12). The cluster
//! and store must match, the incarnation and start number must not be stale, and the sender must
//! neither have left the cluster nor run on a copy of the registered directory
//! (`tinykv_process::identity`).
//!
//! The parts that need no socket are public, so that the simulator can use them for traffic between
//! stores: message encoding, frame checksums and hello validation.

mod backlog;
mod codec;
mod connection;
mod frames;
mod incoming;
mod outgoing;
mod queue;
mod reachability;
mod reads;
mod refusal;
mod roster;
mod service;
pub(crate) mod snapshot;
mod socket;
mod version;
mod watch;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use std::vec::Drain;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Condvar, Mutex};
use tinykv_env::Env;
use tinykv_process::descriptors;
use tinykv_process::identity::{Identity, IdentityRecord, Registrations, StartHistory};
use tinykv_process::spawn::Tasks;
use tinykv_raft::{EntryId, GroupId, MessageBody, VoteKind};
use tinykv_replica::{
    LivenessConfig, PeerBody, PeerMessage, ReadMessage, StoreId, StoreLiveness, SupportChange,
    SupportRenewal, home_shard,
};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, Streaming};

use crate::hooks::Hooks;
use crate::metrics::NodeMetrics;
use queue::PeerQueue;
use snapshot::RateLimiter;

pub use backlog::{is_backlog, split_for_control_lane};
pub use codec::{
    SnapshotHeader, decode_messages, decode_snapshot_header, encode_messages,
    encode_snapshot_header,
};
pub use connection::frame_payload;
pub use reachability::{Reachability, Unreachable};
pub use reads::{read_message_from_proto, read_message_to_proto};
pub use refusal::Rejection;
pub use roster::{AdmittedStore, HelloOutcome, StoreRegistry, destination_of};
pub use service::{PeerService, check, check_stream_message};
pub use version::WIRE_VERSION;
pub use watch::{heartbeat_from_proto, heartbeat_to_proto};

pub(crate) use codec::accounted_bytes as message_size;
pub(crate) use incoming::{IncomingConnection, IncomingConnections};

/// Maximum size of an encoded gRPC message between peers. A frame holds at least one message, an
/// append at least one entry, and an entry up to the largest value plus overhead.
const GRPC_BYTES_MAX: usize = 64 << 20;

/// Limits on the lanes to one process, each with the number of processes whose lanes must then fit the
/// descriptors for peers. Up to the highest such limit each shard has its own lane, so that a message is
/// read by the thread that handles it.
const LANE_LIMITS: [(usize, usize); 2] = [(8, 12), (64, 100)];

/// The number of the control lane, which never carries entries.
const CONTROL_LANE: u8 = u8::MAX;

/// The number of the lane for the questions and answers of reads.
const READ_LANE: u8 = u8::MAX - 1;

/// The read lane only saves time, so it is used only if the lanes of this many processes fit the descriptors.
const READ_LANE_PROCESSES_MIN: usize = 100;

/// Maximum number of lanes that one call of [`Transport::send`] fills before it flushes them.
const OPEN_LANES_MAX: usize = 16;

/// The address and identity of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// `host:port`, as the store advertises it.
    pub address: String,
    /// The incarnation that the store registered with, if known. Any other incarnation is rejected.
    pub incarnation: Option<u64>,
    /// The start number that the store last registered with, if known. A lower one indicates an old
    /// copy of its disk.
    pub start_number: Option<u64>,
    /// The random number of the registered process; 0 if unknown. It distinguishes copies of a
    /// disk.
    pub process: u64,
}

/// A source of store addresses. A store uses placement; a placement member uses its configuration.
pub trait Resolver: Send + Sync + 'static {
    /// Returns the store's destination, or `None` if it is unknown or currently unavailable. It is
    /// called for each connection, and may make a remote call that takes a few seconds.
    fn resolve(&self, store: StoreId) -> BoxFuture<'_, Option<Destination>>;

    /// Returns the certificates with which this process connects to others.
    fn credentials(&self) -> tinykv_tls::Credentials {
        tinykv_tls::Credentials::default()
    }

    /// Returns this process's `host:port` if others may be unable to resolve it, or else an empty
    /// string.
    fn own_address(&self) -> String {
        String::new()
    }

    /// Called when a store has passed the hello checks, and has announced an address to which it is
    /// not resolved.
    fn on_address_announced(&self, _store: StoreId, _destination: Destination) {}
}

/// The receiver of incoming messages and connection events, implemented by the shards.
pub(crate) trait Sink: Send + Sync + 'static {
    /// Delivers messages for any number of groups.
    fn deliver(&self, messages: Drain<'_, PeerMessage>);

    /// Takes over the reading of a direct connection.
    fn listen(&self, lane: u8, incoming: IncomingConnection);
    /// Reports that the connection to a store broke, so messages may have been lost.
    fn on_store_unreachable(&self, store: StoreId);
    /// Reports that a store's process has exited or restarted.
    fn on_store_dead(&self, store: StoreId);
    /// Reports that a watched store is alive, according to its heartbeats.
    fn on_store_fresh(&self, store: StoreId);
    /// Reports that a store that was alive has gone silent or restarted.
    fn on_store_lost(&self, store: StoreId);

    /// Extends the leases that rely on a store's support.
    fn renew_support(&self, _renewal: SupportRenewal) {}

    /// Reports a change of the support between this store and another.
    fn on_support_change(&self, _store: StoreId, _change: SupportChange) {}

    /// Reports entries that another store's leaders have committed.
    fn on_committed(&self, _commits: Vec<(GroupId, EntryId)>) {}

    /// Handles a store's question or answer, and returns the messages to send.
    fn on_read_message(
        &self,
        _from: StoreId,
        _message: ReadMessage,
        _boot: u64,
        _env: &dyn Env,
    ) -> Vec<(StoreId, ReadMessage)> {
        Vec::new()
    }

    /// Returns whether a shard has stopped processing its input.
    fn is_stuck(&self, _now: Duration) -> bool {
        false
    }
}

/// The sending side of the transport. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Transport {
    shared: Arc<Shared>,
}

/// The inputs for constructing a transport.
pub(crate) struct TransportParts {
    pub(crate) identity: Identity,
    /// The data directory's starts and cluster version.
    pub(crate) record: Arc<IdentityRecord>,
    pub(crate) resolver: Arc<dyn Resolver>,
    pub(crate) hooks: Arc<dyn Hooks>,
    pub(crate) sink: Arc<dyn Sink>,
    /// The number of shards behind `sink`.
    pub(crate) shards: usize,
    /// The limit of each lane's queue.
    pub(crate) queue_bytes_max: usize,
    pub(crate) tasks: Tasks,
    pub(crate) metrics: NodeMetrics,
    pub(crate) env: Arc<dyn Env>,
}

struct Shared {
    identity: Identity,
    /// The data directory's start history, sent in each hello.
    starts: StartHistory,
    /// Provides the cluster version in force, which decides the programs that may be peers.
    record: Arc<IdentityRecord>,
    resolver: Arc<dyn Resolver>,
    sink: Arc<dyn Sink>,
    hooks: Arc<dyn Hooks>,
    roster: StoreRegistry,
    tasks: Tasks,
    stop: CancellationToken,
    /// The number of lanes to each store.
    lanes: usize,
    /// Whether the descriptors suffice for a read lane to each store.
    has_read_lane: bool,
    /// The limit of each lane's queue.
    queue_bytes_max: usize,
    queues: Mutex<BTreeMap<(StoreId, u8), Arc<PeerQueue>>>,
    metrics: NodeMetrics,
    env: Arc<dyn Env>,
    liveness: Mutex<StoreLiveness>,
    /// Wakes [`Transport::keep_alive`] when support is wanted, or the transport stops.
    keep_alive_wakeup: Condvar,
    reachability: Mutex<Reachability>,
    snapshots_out: RateLimiter,
    snapshots_in: RateLimiter,
}

impl Shared {
    /// Counts and logs a rejection, and returns the status for the sender.
    fn refuse(&self, refused: Rejection) -> Status {
        self.metrics.rejection_counter(refused.reason()).inc();
        tracing::warn!("rejected a peer's message: {refused}");
        refused.status()
    }

    /// Receives the next element of an incoming stream.
    async fn next<T>(&self, stream: &mut Streaming<T>) -> Result<Option<T>, Status> {
        stream
            .message()
            .await
            .map_err(|status| match status.code() {
                // The decoder returns this code after reading only the length.
                Code::OutOfRange => self.refuse(Rejection::TooLarge),
                _ => status,
            })
    }
}

/// Returns the number of lanes to each store, for a process that accepts `peers` connections from others.
fn lane_count(shards: usize, peers: usize) -> usize {
    let limits = LANE_LIMITS.map(|(lanes, processes)| lanes.min(peers / processes));
    shards.min(limits.into_iter().fold(1, usize::max))
}

/// Returns whether `peers` connections leave room for a read lane, beside `lanes` and the control lane.
fn fits_read_lane(lanes: usize, peers: usize) -> bool {
    peers / (lanes + 2) >= READ_LANE_PROCESSES_MIN
}

impl Transport {
    pub(crate) fn new(parts: TransportParts) -> Transport {
        let TransportParts {
            identity,
            record,
            resolver,
            hooks,
            sink,
            shards,
            queue_bytes_max,
            tasks,
            metrics,
            env,
        } = parts;
        // A boot id must increase with each start, and the start number does.
        let boot = identity.start_number;
        let peers = descriptors::shares().peers;
        let lanes = lane_count(shards, peers);
        Transport {
            shared: Arc::new(Shared {
                identity,
                starts: record.starts(),
                record,
                resolver,
                sink,
                hooks,
                roster: StoreRegistry::default(),
                tasks,
                stop: CancellationToken::new(),
                lanes,
                has_read_lane: fits_read_lane(lanes, peers),
                queue_bytes_max,
                queues: Mutex::default(),
                metrics,
                env,
                liveness: Mutex::new(StoreLiveness::new(boot, LivenessConfig::default())),
                keep_alive_wakeup: Condvar::new(),
                reachability: Mutex::default(),
                snapshots_out: RateLimiter::default(),
                snapshots_in: RateLimiter::default(),
            }),
        }
    }

    /// Sends messages to their destination stores, with one write for each lane. It never blocks and
    /// may be called from any thread.
    pub(crate) fn send(&self, messages: impl IntoIterator<Item = PeerMessage>) {
        let mut open: [Option<Arc<PeerQueue>>; OPEN_LANES_MAX] = Default::default();
        let mut push = |lane: u8, message: PeerMessage| {
            let store = message.to.store;
            let fits = |slot: &Option<Arc<PeerQueue>>| {
                slot.as_ref()
                    .is_none_or(|it| (it.store(), it.lane()) == (store, lane))
            };
            let position = open.iter().position(fits).unwrap_or_else(|| {
                open.iter_mut()
                    .filter_map(Option::take)
                    .for_each(|it| it.flush());
                0
            });
            open[position]
                .get_or_insert_with(|| self.queue(store, lane))
                .push(message)
        };
        let mut last_campaign = None;
        for message in messages {
            // The requests of one campaign are adjacent.
            if is_unplanned_campaign(&message)
                && last_campaign.replace(message.group) != Some(message.group)
            {
                self.shared.metrics.elections.inc();
            }
            let lane = home_shard(message.group, self.shared.lanes) as u8;
            if let Some(overtaking) = push(lane, message) {
                push(CONTROL_LANE, overtaking);
            }
        }
        open.iter().flatten().for_each(|queue| queue.flush());
    }

    /// Closes all connections in both directions. Queued messages are lost, as in a crash.
    pub(crate) fn stop(&self) {
        self.shared.stop.cancel();
        // With the lock, the notification cannot fall between the waiter's check and its wait.
        let _liveness = self.shared.liveness.lock();
        self.shared.keep_alive_wakeup.notify_one();
    }

    /// Runs a task until the transport stops.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = self.shared.stop.clone().run_until_cancelled_owned(task);
        self.shared.tasks.spawn(name, task.map(drop));
    }

    /// Returns the tasks of all connections.
    pub(crate) fn tasks(&self) -> Tasks {
        self.shared.tasks.clone()
    }

    /// Returns whether the stream to a store is up, as far as this side knows. Always `true` for
    /// this store.
    pub(crate) fn is_connected(&self, store: StoreId) -> bool {
        let here = StoreId(self.shared.identity.member_id);
        let queues = self.shared.queues.lock();
        store == here
            || queues
                .range(lanes_of(store))
                .any(|(_, queue)| queue.is_connected())
    }

    /// Reconnects if a store's address has changed. After a restart its old address may
    /// still work from here, although clients could not reach the regions that it leads.
    fn update_address(&self, store: StoreId, address: &str) {
        for (_, queue) in self.shared.queues.lock().range(lanes_of(store)) {
            queue.update_address(address);
        }
    }

    /// Returns the stores that this process has messages for but cannot reach.
    pub(crate) fn unreachable_stores(&self) -> Vec<Unreachable> {
        self.shared
            .reachability
            .lock()
            .unreachable_stores(self.shared.env.now())
    }

    /// Returns the round-trip time to each store that answers pings.
    pub(crate) fn round_trips(&self) -> Vec<(StoreId, Duration)> {
        let queues = self.shared.queues.lock();
        let control = queues.values().filter(|it| it.lane() == CONTROL_LANE);
        control
            .filter_map(|it| Some((it.store(), it.outgoing().as_ref()?.round_trip()?)))
            .collect()
    }

    /// Refuses the stores that have left, and the older copies of the others.
    pub(crate) fn set_registrations(&self, registrations: Arc<Registrations>) {
        self.shared.roster.set_registrations(registrations);
    }

    /// Limits the bandwidth of snapshots in each direction.
    pub(crate) fn limit_snapshots(&self, bytes_per_second: u64) {
        self.shared.snapshots_out.set_rate(bytes_per_second);
        self.shared.snapshots_in.set_rate(bytes_per_second);
    }

    /// Returns the bytes of snapshots sent and received.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.shared.snapshots_out.bytes() + self.shared.snapshots_in.bytes()
    }

    /// Returns the number of messages dropped because a queue was full.
    pub(crate) fn dropped_count(&self) -> u64 {
        let queues = self.shared.queues.lock();
        queues.values().map(|queue| queue.dropped_count()).sum()
    }

    /// Returns the number of messages sent, including those that were dropped or lost.
    pub(crate) fn sent_count(&self) -> u64 {
        let queues = self.shared.queues.lock();
        queues.values().map(|queue| queue.pushed_count()).sum()
    }

    fn queue(&self, store: StoreId, lane: u8) -> Arc<PeerQueue> {
        let mut queues = self.shared.queues.lock();
        let queue = queues.entry((store, lane)).or_insert_with(|| {
            let queue = Arc::new(PeerQueue::new(
                store,
                lane,
                self.shared.queue_bytes_max,
                Arc::clone(&self.shared.env),
            ));
            let task = connection::run(self.clone(), Arc::clone(&queue));
            self.shared.tasks.spawn("connection to a peer", task);
            queue
        });
        Arc::clone(queue)
    }
}

/// Returns whether a message asks for a vote because a leader is missing, and not for a transfer or split.
fn is_unplanned_campaign(message: &PeerMessage) -> bool {
    let PeerBody::Raft(raft) = &message.body else {
        return false;
    };
    let MessageBody::VoteRequest(request) = &raft.body else {
        return false;
    };
    request.kind == VoteKind::Vote && request.token.is_none() && !request.first
}

fn lanes_of(store: StoreId) -> RangeInclusive<(StoreId, u8)> {
    (store, 0)..=(store, u8::MAX)
}

#[cfg(test)]
mod tests;
