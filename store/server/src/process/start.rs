//! Starts a store on its opened data directory: first the node, then the services, then the ports.

use std::net::SocketAddr;
use std::sync::Arc;

use prometheus_client::registry::Registry;
use tinykv_client::LeaderCalls;
use tinykv_env::Env;
use tinykv_keys::KeyView;
use tinykv_machine::apply::StoreMachine;
use tinykv_node::handle::NodeHandle;
use tinykv_node::node::{Node, NodeParts};
use tinykv_node::scrape;
use tinykv_node::storage::Storage;
use tinykv_node::transport::Resolver;
use tinykv_process::connections::IsRecipient;
use tinykv_process::failure::Failure;
use tinykv_process::identity::{DataDir, Identity};
use tinykv_process::memory::{MemoryMonitor, Shares};
use tinykv_process::pages;
use tinykv_process::process::Stop;
use tinykv_process::security::Guard;
use tinykv_process::server::Server;
use tinykv_process::spawn::{FatalHandler, Tasks};
use tinykv_proto::explain::process_server::ProcessServer;
use tinykv_redis::RespServer;
use tinykv_replica::StoreId;
use tinykv_tls::Recipient;
use tokio::runtime::Handle;

use super::config::Settings;
use super::hooks::StoreHooks;
use super::local_routes::OwnRegions;
use super::options::{node_options, shard_config};
use super::readiness::probes;
use super::resp::{self, RespHost};
use super::services::Services;
use super::{Store, placement_addresses, request_limit, routes};
use crate::context::StoreContext;
use crate::context::cluster::ClusterState;
use crate::context::intervals::Intervals;
use crate::context::placement::{Placement, Stores};
use crate::context::platform::NodePlatform;
use crate::raw::expiry::Expiry;
use crate::regions::consistency::{self, Checker};
use crate::regions::{RegionsContext, load_split};
use crate::serve::Calls;
use crate::serve::admission::BacklogRule;

/// Length from which a value is stored beside the engine's tree, in bytes.
const LARGE_VALUE_BYTES: usize = 4 << 10;

/// The inputs that all phases of the start share.
pub(super) struct Startup {
    pub(super) settings: Settings,
    /// The guard of both ports.
    pub(super) guard: Arc<Guard>,
    /// The division of the memory budget.
    pub(super) shares: Shares,
    /// Delays incoming requests while memory is low.
    pub(super) memory: MemoryMonitor,
    pub(super) cluster: Arc<ClusterState>,
    pub(super) placement: Arc<Placement>,
    /// The compaction filter for expired values.
    pub(super) expiry: Arc<Expiry>,
    pub(super) stop: Stop,
}

/// A store's listening sockets, which are bound first during startup.
pub(super) struct Listeners {
    pub(super) grpc: Server,
    /// The listener for Redis clients, if enabled.
    pub(super) resp: Option<tinykv_redis::Listener>,
}

/// A node that runs its replicas, but serves no call yet.
struct StartedNode {
    node: Node<StoreMachine>,
    env: Arc<dyn Env>,
    stores: Arc<Stores>,
    hooks: Arc<StoreHooks>,
    fatal: FatalHandler,
    /// Whether peers may have been lost because of log damage.
    was_damaged: bool,
}

impl Startup {
    /// Starts the store. It has yet to join its cluster.
    pub(super) fn run(
        self,
        dir: DataDir,
        storage: Storage,
        listeners: Listeners,
    ) -> Result<Store, Failure> {
        let started = self.start_node(dir, storage, listeners.grpc.address())?;
        let hooks = Arc::clone(&started.hooks);
        let stores = Arc::clone(&started.stores);
        let mut store = self.start_services(started);
        store.resp = self.open_ports(&store, listeners, &hooks, stores)?;
        Ok(store)
    }

    /// Starts the threads that run the replicas.
    fn start_node(
        &self,
        dir: DataDir,
        storage: Storage,
        listening_on: SocketAddr,
    ) -> Result<StartedNode, Failure> {
        let env = Arc::clone(dir.env());
        let fatal = FatalHandler::exit_process();
        let was_damaged = storage.was_damaged();
        let identity = dir.identity().expect("established before");
        let address = self.settings.advertised(listening_on);
        let stores = Arc::new(Stores::new(
            Arc::clone(&self.placement),
            address,
            dir.files(),
        ));
        let hooks = Arc::new(StoreHooks::new(&self.cluster, &self.shares));
        let node = Node::start(NodeParts {
            dir,
            storage,
            options: node_options(&self.settings, &self.shares),
            shard: shard_config(&self.settings, StoreId(identity.member_id)),
            factory: Arc::new(|_| StoreMachine),
            resolver: stores.clone(),
            hooks: Arc::<StoreHooks>::clone(&hooks),
            runtime: Handle::current(),
            fatal: fatal.clone(),
        })?;
        Ok(StartedNode {
            node,
            env,
            stores,
            hooks,
            fatal,
            was_damaged,
        })
    }

    /// Builds the services on the node. Reports and calls have separate tasks, because they stop at
    /// different times.
    fn start_services(&self, started: StartedNode) -> Store {
        let StartedNode {
            node,
            env,
            stores,
            hooks,
            fatal,
            was_damaged,
        } = started;
        let reporters = Tasks::new(Handle::current(), fatal.clone());
        let servers = Tasks::new(Handle::current(), fatal.clone());
        let leaders = leader_calls(&self.settings, &node.handle(), &stores);
        let platform = |tasks: &Tasks| NodePlatform {
            node: node.handle(),
            env: Arc::clone(&env),
            placement: Arc::clone(&self.placement),
            leaders: Arc::clone(&leaders),
            tasks: tasks.clone(),
        };
        let context = self.store_context(platform(&reporters), &hooks, fatal);
        let context = RegionsContext::new(context, Arc::clone(&hooks.changed_regions));
        context.platform.lsm().separate_values(LARGE_VALUE_BYTES);

        // The block cache yields its memory to the regions.
        let lsm = context.platform.lsm().clone();
        let handle = node.handle();
        let region_bytes = move || handle.directory().memory_bytes();
        let resize_cache = move |bytes| lsm.resize_cache(bytes);
        self.memory
            .watch(&reporters, self.stop.clone(), region_bytes, resize_cache);

        let serving = Stop::new();
        let calls = Calls::new(
            Arc::new(platform(&servers)),
            &context,
            serving.clone(),
            &self.shares,
            self.memory.clone(),
            BacklogRule::STANDARD,
        );
        let guard = Arc::clone(&self.guard);
        let options = resp::unit_options(&self.settings, &self.shares, &hooks, guard);
        Store {
            services: Services::new(calls, &context, options, Arc::clone(&hooks.tails)),
            checker: Checker::new(node.handle(), context.clone(), stores),
            settings: self.settings.clone(),
            env,
            node,
            was_damaged,
            placement: Arc::clone(&self.placement),
            context,
            resp: None,
            expiry: Arc::clone(&self.expiry),
            load_splits: load_split::Metrics::default(),
            reporters,
            servers,
            serving,
        }
    }

    /// Serves the gRPC port, and the Redis port if there is one. Returns the server of the latter.
    fn open_ports(
        &self,
        store: &Store,
        listeners: Listeners,
        hooks: &StoreHooks,
        stores: Arc<Stores>,
    ) -> Result<Option<Arc<RespServer>>, Failure> {
        let Store {
            node,
            services,
            context,
            ..
        } = store;
        let listening_on = listeners.grpc.address();
        let cluster = Arc::clone(&self.cluster);
        let probes = probes(
            cluster,
            node.handle(),
            context.fatal.clone(),
            self.stop.clone(),
        );
        let credentials = self.placement.credentials();
        let mut routes = routes::routes(
            services,
            context,
            hooks,
            &self.settings,
            listening_on,
            credentials,
            self.shares.budget,
        )?
        .add_service(ProcessServer::new(node.handle()))
        .add_service(consistency::grpc::server(store.checker.clone()))
        .add_service(node.peer_service().into_server())
        .add_service(probes.service());
        let mut registry = process_metrics(&node.handle(), &listeners.grpc, &self.memory, services);
        store.checker.register(&mut registry);
        store.load_splits.register(&mut registry);

        // The Redis port comes first, because it adds metrics and a gRPC service.
        let resp = listeners.resp.map(|listener| {
            let host = RespHost {
                settings: &self.settings,
                listening_on,
                node: node.handle(),
                services,
                context,
                stores,
                probes: &probes,
                expiry: &self.expiry,
                env: &store.env,
                shares: &self.shares,
                memory: &self.memory,
            };
            let (server, bus) = host.serve(listener, &mut registry, &store.servers, &store.serving);
            routes = std::mem::take(&mut routes).add_service(bus);
            server
        });

        let identity = node.handle().identity();
        let pages = pages::router(Arc::new(registry)).merge(probes.router());
        let grpc = listeners
            .grpc
            .with_direct(node.peer_service().direct_handler())
            .with_request_limit(request_limit::request_limit(&self.shares))
            .with_recipient_check(is_recipient(identity));
        let until = store.serving.clone();
        store.servers.spawn_long_running("server", async move {
            grpc.serve(routes, pages, until.requested()).await;
        });
        tracing::info!(store = identity.member_id, cluster = identity.cluster_id, address = %listening_on, "serving");
        Ok(resp)
    }

    fn store_context(
        &self,
        platform: NodePlatform,
        hooks: &StoreHooks,
        fatal: FatalHandler,
    ) -> StoreContext {
        StoreContext {
            store: StoreId(platform.node.identity().member_id),
            platform: Arc::new(platform),
            data_dir: self.settings.data_dir.clone(),
            intervals: Intervals::default(),
            clock: Arc::clone(&hooks.clock),
            cluster: Arc::clone(&hooks.cluster),
            long_reads: Arc::default(),
            feeds: Arc::default(),
            pauses: Arc::default(),
            task_failures: Arc::default(),
            stop: self.stop.clone(),
            fatal,
        }
    }
}

/// Creates the store's client for the leaders of other regions.
fn leader_calls(
    settings: &Settings,
    node: &NodeHandle<StoreMachine>,
    stores: &Arc<Stores>,
) -> Arc<LeaderCalls> {
    let known = |view| Arc::new(OwnRegions::new(node.clone(), stores, view));
    Arc::new(LeaderCalls::beside(
        known(KeyView::Raw),
        known(KeyView::Encoded),
        &placement_addresses(settings),
        &stores.credentials(),
    ))
}

/// Adds the process's resources to the node's report, and returns all metrics.
fn process_metrics(
    node: &NodeHandle<StoreMachine>,
    grpc: &Server,
    memory: &MemoryMonitor,
    services: &Services,
) -> Registry {
    node.resources()
        .watch_process(grpc, memory.pressure_threshold());
    let mut registry = Registry::default();
    scrape::register(&mut registry, node);
    grpc.register(&mut registry);
    memory.register(&mut registry);
    services.register(&mut registry);
    registry
}

fn is_recipient(identity: Identity) -> IsRecipient {
    Arc::new(move |recipient| match recipient {
        Recipient::Store { cluster, store } => {
            cluster == identity.cluster_id && store.is_none_or(|id| id == identity.member_id)
        }
        _ => false,
    })
}
