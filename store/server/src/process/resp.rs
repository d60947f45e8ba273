//! Connects the Redis server to its store.

use std::net::SocketAddr;
use std::sync::Arc;

use prometheus_client::registry::Registry;
use tinykv_client::{Options, RawClient};
use tinykv_env::Env;
use tinykv_keys::KeyView;
use tinykv_lua::Scripts;
use tinykv_machine::apply::StoreMachine;
use tinykv_node::handle::NodeHandle;
use tinykv_node::transport::Resolver;
use tinykv_process::memory::{MemoryMonitor, Shares};
use tinykv_process::probes::Probes;
use tinykv_process::process::Stop;
use tinykv_process::resources::Resource;
use tinykv_process::security::Guard;
use tinykv_process::settings::Switch;
use tinykv_process::spawn::Tasks;
use tinykv_proto::store::bus_server::BusServer;
use tinykv_redis::discovery::{Discovery, DiscoveryOptions, Endpoint};
use tinykv_redis::{Clock, ClusterSettings, Listener, RespServer, ServerParts, pubsub};
use tinykv_types::time::Times;

use super::bus::{self, BusService};
use super::config::Settings;
use super::hooks::StoreHooks;
use super::local_reads::OwnReplicas;
use super::local_routes::OwnRegions;
use super::placement_addresses;
use super::services::Services;
use crate::context::StoreContext;
use crate::context::cluster::ClusterState;
use crate::context::placement::Stores;
use crate::raw::expiry::Expiry;
use crate::units::{UnitLimits, UnitOptions};

/// The parts of a store that its Redis server uses.
pub(super) struct RespHost<'a> {
    pub(super) settings: &'a Settings,
    /// The address of the store's gRPC listener.
    pub(super) listening_on: SocketAddr,
    pub(super) node: NodeHandle<StoreMachine>,
    pub(super) services: &'a Services,
    pub(super) context: &'a StoreContext,
    pub(super) stores: Arc<Stores>,
    pub(super) probes: &'a Probes,
    pub(super) expiry: &'a Expiry,
    pub(super) env: &'a Arc<dyn Env>,
    pub(super) shares: &'a Shares,
    pub(super) memory: &'a MemoryMonitor,
}

impl RespHost<'_> {
    /// Starts serving Redis clients. Also returns the service that receives the other stores' messages.
    pub(super) fn serve(
        self,
        listener: Listener,
        registry: &mut Registry,
        tasks: &Tasks,
        stop: &Stop,
    ) -> (Arc<RespServer>, BusServer<BusService>) {
        let parts = self.parts(&listener);
        let discovery = Arc::clone(&parts.discovery);
        let bus = bus::start(&parts.hub, discovery, self.stores, registry, tasks, stop);
        let server = Arc::new(RespServer::new(&listener, parts));
        server.register(registry);
        let resources = self.node.resources();
        resources.watch(Resource::RedisConnections, server.connection_gauge());
        tracing::info!(address = %listener.address(), "listening for RESP");
        let serve = Arc::clone(&server).serve(listener, tasks.clone(), stop.clone());
        tasks.spawn_long_running("resp", serve);
        let cluster = Arc::clone(&self.context.cluster);
        let closing = disconnect_on_closing(cluster, Arc::clone(&server), stop.clone());
        tasks.spawn("resp role", closing);
        (server, bus)
    }

    fn discovery(&self, listener: &Listener) -> Arc<Discovery> {
        let options = DiscoveryOptions {
            store: pubsub::StoreId(self.node.identity().member_id),
            endpoint: Endpoint {
                discovery_port: listener.discovery_port(),
                ..self.settings.resp_endpoint(listener.address())
            },
            names: self.settings.resp_sentinel_names.clone(),
        };
        let probes = self.probes.clone();
        Discovery::new(options, Box::new(move || probes.primacy().healthy))
    }

    fn parts(&self, listener: &Listener) -> ServerParts {
        let RespHost {
            settings,
            shares,
            memory,
            ..
        } = *self;
        let identity = self.node.identity();
        let (env, clock) = (Arc::clone(self.env), Arc::clone(&self.context.clock));
        let times = move || Times {
            placement: clock.at(env.now()),
            wall_ms: u64::try_from(env.wall_clock().as_millis()).unwrap_or(u64::MAX),
        };
        let origin = pubsub::Origin {
            cluster: identity.cluster_id,
            store: pubsub::StoreId(identity.member_id),
            process: self.env.random_u64(),
            address: settings.advertised(self.listening_on),
        };
        let bytes_max = usize::try_from(shares.resp).unwrap_or(usize::MAX);
        ServerParts {
            client: self.client(),
            hub: pubsub::Hub::new(origin, bytes_max),
            discovery: self.discovery(listener),
            is_cluster_mode: settings.resp_cluster == Switch::On,
            local: Arc::new(OwnReplicas::new(self.services)),
            clock: Clock::new(times),
            store: identity.member_id,
            cluster: identity.cluster_id,
            bytes_max,
            budget_bytes: usize::try_from(shares.budget).unwrap_or(usize::MAX),
            env: Arc::clone(self.env),
            memory: memory.clone(),
            expired_keys: self.expiry.dropped.clone(),
            flushable: settings.resp_flush.iter().copied().collect(),
            allows_scripts: settings.resp_scripts == Switch::On,
            message_bytes_max: shares.message_bytes_max(),
            settings: Arc::<ClusterState>::clone(&self.context.cluster),
        }
    }

    /// Creates the store's embedded client. It routes through placement or, where possible, from local
    /// information. Calls wait until a route is found.
    fn client(&self) -> RawClient {
        let known = OwnRegions {
            services: Some(Arc::new(self.services.clone())),
            ..OwnRegions::new(self.node.clone(), &self.stores, KeyView::Raw)
        };
        RawClient::beside_with(
            Arc::new(known),
            &placement_addresses(self.settings),
            Options::default(),
            self.stores.credentials(),
        )
    }
}

/// Ends all connections whenever the cluster stops being the primary, until the store stops. Blocked
/// clients and subscribers would otherwise never look for the new one.
async fn disconnect_on_closing(cluster: Arc<ClusterState>, server: Arc<RespServer>, stop: Stop) {
    let changes = async {
        loop {
            cluster.role.await_closed(true).await;
            server.disconnect_all();
            cluster.role.await_closed(false).await;
        }
    };
    tokio::select! {
        () = stop.requested() => {}
        () = changes => {}
    }
}

impl ClusterSettings for ClusterState {
    fn replicas(&self) -> Option<u32> {
        self.wanted_replicas()
    }

    fn is_closed(&self) -> bool {
        self.role.is_closed()
    }
}

/// Returns the settings for the units that this store runs as a leader.
pub(super) fn unit_options(
    settings: &Settings,
    shares: &Shares,
    hooks: &StoreHooks,
    guard: Arc<Guard>,
) -> UnitOptions {
    UnitOptions {
        allows_scripts: settings.resp_scripts == Switch::On,
        scripts: Scripts::with_thread_clock().with_capacity(shares.minor_cache_bytes_max()),
        limits: UnitLimits {
            time_ms: settings.resp_time_limit_ms,
            memory_bytes: usize::try_from(shares.calls).unwrap_or(usize::MAX),
        },
        recordings: Arc::clone(&hooks.recordings),
        guard,
        ..UnitOptions::default()
    }
}
