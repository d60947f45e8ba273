//! Serves Redis connections with the production code, including its reads of the store's own replicas.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tinykv_client::simulation::raw_client;
use tinykv_env::Env;
use tinykv_process::memory::{MemoryMonitor, Shares};
use tinykv_redis::discovery::{Discovery, DiscoveryOptions, Endpoint};
use tinykv_redis::{Clock, ServerParts, SimulatedServer, pubsub};
use tinykv_store::context::cluster::ClusterState;
use tinykv_store::process::local_reads::OwnReplicas;
use tinykv_types::time::Times;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::running::{MEMORY_BYTES, RunningStore};
use super::{Store, address};
use crate::envelope::CLUSTER;
use crate::transactions::Net;
use crate::units::{AcceptedSocket, RawHost};

/// Time limit of a call of the store's embedded client.
const CALL_TIME_MAX: Duration = Duration::from_secs(3);

impl Store {
    /// Serves a connection until its client or the process ends. A store that is down drops it.
    pub(crate) fn accept(&mut self, socket: AcceptedSocket) {
        let Some(life) = &mut self.life else { return };
        let server = match &life.redis {
            Some(server) => Arc::clone(server),
            None => Arc::new(SimulatedServer::new(server_parts(life, socket.net))),
        };
        life.redis = Some(Arc::clone(&server));
        let commands = UnboundedReceiverStream::new(socket.commands).boxed();
        let replies = socket.replies;
        life.runtime.spawn(async move {
            let write = |bytes| drop(replies.send(bytes));
            server.converse(commands, &write).await;
        });
    }

    /// Returns whether a task of the process is ready to run.
    pub(crate) fn is_awake(&self) -> bool {
        self.life.as_ref().is_some_and(|it| it.runtime.is_awake())
    }
}

fn server_parts(life: &RunningStore, net: Arc<Net>) -> ServerParts {
    let (store, env) = (life.platform.store, life.platform.env.clone());
    let host = Arc::new(RawHost::new(net, Some(life.platform.clone())));
    let origin = pubsub::Origin {
        cluster: CLUSTER,
        store: pubsub::StoreId(store.0),
        process: env.random_u64(),
        address: address(store),
    };
    let discovery = DiscoveryOptions {
        store: origin.store,
        endpoint: Endpoint {
            host: String::new(),
            port: 0,
            discovery_port: None,
        },
        names: Vec::new(),
    };
    let (clock, machine) = (Arc::clone(&life.reporting.clock), env.clone());
    let times = move || Times {
        placement: clock.at(machine.now()),
        wall_ms: machine.wall_clock().as_millis() as u64,
    };
    let shares = Shares::from_budget(MEMORY_BYTES);
    ServerParts {
        client: raw_client(host, env.random_u64(), CALL_TIME_MAX),
        local: Arc::new(OwnReplicas::new(&life.services)),
        hub: pubsub::Hub::new(origin, shares.resp as usize),
        discovery: Discovery::new(discovery, Box::new(|| true)),
        is_cluster_mode: false,
        store: store.0,
        cluster: CLUSTER,
        bytes_max: shares.resp as usize,
        budget_bytes: shares.budget as usize,
        env: env.shared(),
        clock: Clock::new(times),
        memory: MemoryMonitor::new(&shares),
        expired_keys: Default::default(),
        flushable: std::iter::empty().collect(),
        allows_scripts: false,
        message_bytes_max: shares.message_bytes_max(),
        settings: Arc::<ClusterState>::clone(&life.reporting.cluster),
    }
}
