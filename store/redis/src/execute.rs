//! Authorizes and executes planned calls.
//!
//! * [`access`] handles logins and checks the grants that a call needs.
//! * [`audit`] describes the calls that the audit log records.
//! * [`local`] answers short reads from this store's own replicas while they are parsed.
//! * [`jobs`] executes units, blocking commands and scripts.
//! * [`calls`] executes the rest, through [`direct`], [`scan`], [`info`] and [`clients`].
//! * [`outage`] names the waiting commands that an unavailable region fails.

pub(crate) mod access;
mod acl;
pub(crate) mod audit;
mod calls;
mod clients;
mod consumers;
mod cursors;
mod direct;
pub(crate) mod flush;
mod info;
pub(crate) mod jobs;
pub(crate) mod local;
pub(crate) mod metrics;
pub(crate) mod outage;
mod scan;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tinykv_client::RawClient;
use tinykv_client::routing::StoreId;
use tinykv_env::Env;
use tinykv_process::memory::MemoryMonitor;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::clients::{Clients, Query};
use crate::cluster::clock::Clock;
use crate::cluster::functions::FunctionStore;
use crate::cluster::scripts::ScriptStore;
use crate::cluster::units::Sender;
use crate::discovery::Discovery;
use crate::limits::{
    ANSWER_BYTES_MAX, BUDGET_BYTES_PER_ARGUMENT, CALLS_MAX, MESSAGE_SLACK_BYTES, WAITS_MAX,
};
use crate::plan::Shared;
use crate::protocol::parser::ARGUMENTS_MAX;
use crate::pubsub::Hub;
use consumers::ConsumerQueues;
use cursors::Cursors;
use flush::FlushableDatabases;
use info::{CachedKeyCount, ProcessInfo};
use local::LocalReads;
use metrics::Metrics;

/// A store's knowledge of its cluster's settings.
pub trait ClusterSettings: std::fmt::Debug + Send + Sync {
    /// Returns the number of replicas of a region, if it is known.
    fn replicas(&self) -> Option<u32>;

    /// Returns whether the cluster refuses clients, because it is a standby or has handed over to one.
    fn is_closed(&self) -> bool;
}

/// The dependencies and settings that a server receives from its process.
#[derive(Debug)]
pub struct ServerParts {
    /// The client that routes calls to any region of the cluster.
    pub client: RawClient,
    /// The shortcut for reads of this store's replicas.
    pub local: Arc<dyn LocalReads>,
    /// The access to the subscribers of all stores.
    pub hub: Hub,
    /// The source of the primary for Sentinel and cluster-mode clients.
    pub discovery: Arc<Discovery>,
    /// Whether the store presents itself as a node of a Redis cluster.
    pub is_cluster_mode: bool,
    /// Id of the store.
    pub store: u64,
    /// Id of the store's cluster.
    pub cluster: u64,
    /// Limit on the total bytes held by all connections. Above it, reading pauses for all but the
    /// connections that hold very little.
    pub bytes_max: usize,
    /// The memory budget of the whole store, which limits the number of a command's arguments.
    pub budget_bytes: usize,
    /// The source of time and randomness.
    pub env: Arc<dyn Env>,
    /// The source of placement time and wall-clock time, for converting Unix times.
    pub clock: Clock,
    /// The source of the process's memory usage.
    pub memory: MemoryMonitor,
    /// Number of expired values that the store has removed from its disk.
    pub expired_keys: Counter,
    /// The databases that clients may flush.
    pub flushable: FlushableDatabases,
    /// Whether scripts are allowed.
    pub allows_scripts: bool,
    /// Maximum size of a request to a store.
    pub message_bytes_max: usize,
    /// The source of the cluster's settings.
    pub settings: Arc<dyn ClusterSettings>,
}

/// Executes the calls of all connections. Fields without a comment are those of [`ServerParts`].
#[derive(Debug)]
pub(crate) struct Executor {
    pub(crate) client: RawClient,
    pub(crate) local: Arc<dyn LocalReads>,
    pub(crate) hub: Hub,
    pub(crate) discovery: Arc<Discovery>,
    pub(crate) settings: Arc<dyn ClusterSettings>,
    /// The state that all sessions plan with.
    pub(crate) shared: Arc<Shared>,
    /// Counts connections, commands and errors.
    pub(crate) metrics: Metrics,
    env: Arc<dyn Env>,
    flushable: FlushableDatabases,
    /// Maximum size of a reply that this store puts together from several responses.
    reply_bytes_max: usize,
    /// Sends units to their leaders.
    sender: Sender,
    /// The texts of scripts.
    scripts: ScriptStore,
    /// The libraries of functions.
    functions: FunctionStore,
    /// The cursors of unfinished scans.
    cursors: Mutex<Cursors>,
    /// The blocked consumers of stream groups.
    consumers: ConsumerQueues,
    /// The cached key count for `INFO`.
    key_count: Mutex<CachedKeyCount>,
    /// The other values for `INFO`.
    process: ProcessInfo,
    /// Limits the number of calls in flight.
    calls: Semaphore,
    /// Limits the number of wait requests in flight.
    waits: Semaphore,
}

impl Executor {
    pub(crate) fn new(parts: ServerParts, port: u16) -> Executor {
        let sender = Sender::for_store(
            parts.client.clone(),
            Arc::clone(&parts.env),
            parts.clock.clone(),
            parts.message_bytes_max,
            Some(StoreId(parts.store)),
        );
        let shared = Arc::new(Shared {
            clock: parts.clock,
            clients: Clients::new(parts.store, parts.bytes_max),
            is_cluster_mode: parts.is_cluster_mode,
            refuses_scripts: !parts.allows_scripts,
            transaction_bytes_max: sender
                .message_bytes_max()
                .saturating_sub(MESSAGE_SLACK_BYTES),
            arguments_max: (parts.budget_bytes / BUDGET_BYTES_PER_ARGUMENT).min(ARGUMENTS_MAX),
        });
        let scripts = ScriptStore::new(parts.client.clone());
        parts.hub.on_flush_scripts(scripts.flusher());
        let queried = Arc::clone(&shared);
        parts.hub.on_query(Box::new(move |words| {
            Query::decode(words).map_or_else(Vec::new, |it| it.answer(&queried.clients))
        }));
        Executor {
            cursors: Mutex::new(Cursors::new(parts.env.random_u64())),
            functions: FunctionStore::new(parts.client.clone()),
            client: parts.client,
            local: parts.local,
            hub: parts.hub,
            discovery: parts.discovery,
            settings: parts.settings,
            shared,
            metrics: Metrics::default(),
            env: parts.env,
            flushable: parts.flushable,
            reply_bytes_max: parts.memory.calls().capacity().min(ANSWER_BYTES_MAX),
            sender,
            scripts,
            consumers: ConsumerQueues::default(),
            key_count: Mutex::default(),
            process: ProcessInfo {
                store: parts.store,
                cluster: parts.cluster,
                port,
                started: Instant::now(),
                memory: parts.memory,
                expired_keys: parts.expired_keys,
                memory_peak: AtomicU64::new(0),
            },
            calls: Semaphore::new(CALLS_MAX),
            waits: Semaphore::new(WAITS_MAX),
        }
    }

    /// Returns the number of the Redis port.
    pub(crate) fn port(&self) -> u16 {
        self.process.port
    }
}
