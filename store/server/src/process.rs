//! A store's lifecycle: identity, recovery, serving, reporting and graceful shutdown.

pub(crate) mod batch;
pub(crate) mod bootstrap;
mod bus;
pub mod config;
mod discovery;
mod hooks;
mod join;
pub mod local_reads;
pub(crate) mod local_routes;
mod options;
mod readiness;
mod request_limit;
mod resp;
mod routes;
pub mod services;
mod start;
pub(crate) mod tikv_grpc;
pub(crate) mod tinykv_grpc;
mod version;

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use tinykv_backup::Keys;
use tinykv_env::{Env, OsEnv};
use tinykv_machine::apply::StoreMachine;
use tinykv_node::node::Node;
use tinykv_node::storage::Storage;
use tinykv_process::descriptors;
use tinykv_process::failure::Failure;
use tinykv_process::identity::{DataDir, Role};
use tinykv_process::memory::{self, MemoryMonitor};
use tinykv_process::process::{self, Stop};
use tinykv_process::security::Guard;
use tinykv_process::server::Listener;
use tinykv_process::spawn::Tasks;
use tinykv_proto::metapb;
use tinykv_redis::RespServer;
use tinykv_replica::StoreId;

use crate::archive::fence;
use crate::context::StoreContext;
use crate::context::cluster::ClusterState;
use crate::context::placement::{Placement, call_failure};
use crate::raw::expiry::{self, Expiry};
use crate::regions::consistency::{self, Checker};
use crate::regions::{RegionsContext, integrity, load_split};
use config::Settings;
use options::engine_options;
use services::Services;
use start::{Listeners, Startup};
use version::VersionWait;

/// Time allowed for in-flight requests to finish at shutdown, while the replicas still run.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(3);
/// Time allowed for answering the remaining requests after the replicas have stopped.
const FINAL_RESPONSES_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed for the final reports to placement at shutdown.
const FINAL_REPORTS_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a store process with the given command line (program name first), and returns its exit
/// code. The playground calls this from a hidden subcommand.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    process::run(arguments, |settings: &Settings| &settings.common, run)
}

/// Runs a store until `stop` is requested or a fatal error occurs.
///
/// # Errors
/// Returns the fatal error, described in one sentence.
pub async fn run(settings: Settings, stop: Stop) -> Result<(), Failure> {
    settings.validate()?;
    Keys::set_file(settings.backup_key_file.as_deref());
    let credentials = settings.common.credentials()?.with_relays();
    let shares = descriptors::shares();
    let shares = match settings.resp_addr {
        Some(_) => shares,
        None => shares.without_resp(),
    };
    let budget = memory::Shares::for_process(settings.common.memory.map(|size| size.0))?;
    let listener = Listener::bind(settings.addr)
        .await?
        .with_connection_limits(shares);
    let resp = match settings.resp_addr {
        Some(address) => {
            Some(tinykv_redis::Listener::bind(address, settings.resp_discovery_port).await?)
        }
        None => None,
    };
    let env = OsEnv::shared();
    let mut dir = DataDir::open(Arc::clone(&env), &settings.data_dir, Role::Store)?;
    let has_password = settings.resp_security.resp_password_file.is_some();
    let addresses =
        std::iter::once(settings.addr).chain(settings.resp_addr.filter(|_| !has_password));
    let guard = Guard::open(&settings.security(), &credentials, dir.files(), addresses)?;
    let memory = MemoryMonitor::new(&budget);
    let advertised = settings.advertised(listener.address());
    let version_wait = VersionWait::new();
    let server = listener
        .with_guard(Arc::clone(&guard))
        .with_host_names(&advertised, &settings.common.security.allowed_hosts)
        .with_memory_limits(&budget, &memory)
        .with_startup_handlers(version_wait.handlers())
        .start();
    let placement = Arc::new(Placement::new(
        &settings.placement,
        dir.identity(),
        credentials,
    ));
    let is_new = dir.identity().is_none();
    if is_new && !join::create_identity(&mut dir, &placement, &settings, &stop).await? {
        return Ok(());
    }
    if !version_wait.run(&dir, &placement, &stop).await? {
        return Ok(());
    }
    let identity = dir.identity().expect("established before");
    let store = StoreId(identity.member_id);
    let card = join::store_descriptor(&settings, server.address(), store, env.wall_clock());
    let cluster = Arc::new(ClusterState::new(dir.record()));
    // A registration outdates every other copy of the directory, so a partial one must fail first.
    let expiry = Arc::new(Expiry::default());
    let storage = Storage::open(&dir, engine_options(&expiry, &budget))?;
    if !is_new {
        placement.identify(identity, dir.record().starts());
        placement.follow_state(cluster.state_copy.mark());
        join::rejoin(&placement, &card, &settings.data_dir).await?;
    }
    fence::search_at_start(&cluster).await;
    if !placement
        .first_policy(&guard, &stop)
        .await
        .map_err(call_failure)?
    {
        return Ok(());
    }
    let follow_policy = Arc::clone(&placement).follow_policy(Arc::clone(&guard), stop.clone());
    let listeners = Listeners {
        grpc: server,
        resp: resp.map(|listener| listener.with_guard(Arc::clone(&guard))),
    };
    let startup = Startup {
        settings,
        guard,
        shares: budget,
        memory,
        cluster,
        placement,
        expiry,
        stop: stop.clone(),
    };
    let store = startup.run(dir, storage, listeners)?;
    store.reporters.spawn("policy", follow_policy);
    let outcome = match store.join(&card, &stop).await {
        Ok(()) => {
            stop.requested().await;
            Ok(())
        }
        Err(failure) => Err(failure),
    };
    store.shut_down(&stop).await;
    outcome
}

/// A running store.
struct Store {
    settings: Settings,
    env: Arc<dyn Env>,
    node: Node<StoreMachine>,
    /// Whether peers may have been lost because of log damage.
    was_damaged: bool,
    placement: Arc<Placement>,
    context: RegionsContext,
    services: Services,
    resp: Option<Arc<RespServer>>,
    /// The compaction filter for expired values.
    expiry: Arc<Expiry>,
    checker: Checker,
    /// The metrics of load splits.
    load_splits: load_split::Metrics,
    /// The tasks for reporting and orders, which are stopped first.
    reporters: Tasks,
    /// The tasks for in-flight writes and the server.
    servers: Tasks,
    /// The signal that stops the server.
    serving: Stop,
}

impl Store {
    /// Bootstraps the cluster if necessary, registers the store, and starts the background tasks.
    async fn join(&self, card: &metapb::Store, stop: &Stop) -> Result<(), Failure> {
        for (name, task) in self.services.local_tasks(&self.context) {
            self.reporters.spawn_long_running(name, task);
        }
        let node = self.node.handle();
        let founded = join::maybe_bootstrap(
            &self.placement,
            card,
            &node,
            self.env.as_ref(),
            &self.settings.data_dir,
            stop,
        );
        let context = &self.context;
        if !founded.await? || !context.register(card).await? {
            return Ok(());
        }
        context.cluster.persisted_metadata().on_admitted().await;
        if self.was_damaged {
            context.announce_new_peers().await?;
        }
        let split_size = self.settings.region_split_size.0;
        let thresholds = self.settings.load_thresholds();
        for (name, task) in self.services.tasks(context, split_size, thresholds) {
            self.reporters.spawn_long_running(name, task);
        }
        let figures = self.load_splits.clone();
        let looks = load_split::run(self.context.clone(), thresholds, figures);
        self.reporters.spawn_long_running("load", looks);
        if let Some(schedule) = self.settings.schedule(self.settings.verify_every_s) {
            let passes = integrity::verification::run(context.clone(), schedule);
            self.reporters.spawn_long_running("verification", passes);
        }
        if let Some(schedule) = self.settings.schedule(self.settings.compare_every_s) {
            let passes = consistency::periodic::run(self.checker.clone(), schedule);
            self.reporters.spawn_long_running("comparison", passes);
        }
        let rechecks = consistency::periodic::recheck(self.checker.clone());
        self.reporters.spawn_long_running("differences", rechecks);
        let expiry = Arc::clone(&self.expiry);
        self.reporters
            .spawn_long_running("expiry", expiry::run(StoreContext::clone(context), expiry));
        Ok(())
    }

    /// Moves leaders and clients away while everything is still running, answers the requests on their
    /// way, and only then stops the replicas.
    async fn shut_down(self, stop: &Stop) {
        stop.request();
        self.reporters.join(FINAL_REPORTS_TIMEOUT).await;
        let clients = OptionFuture::from(self.resp.as_deref().map(RespServer::drain));
        tokio::join!(self.node.evict_leaders(), clients);
        self.serving.request();
        self.servers.finish_within(DRAIN_TIME_MAX).await;
        self.node.halt().await;
        self.servers.join(FINAL_RESPONSES_TIMEOUT).await;
        tracing::info!("stopped");
    }
}

/// Returns the addresses of the placement members.
fn placement_addresses(settings: &Settings) -> Vec<String> {
    settings.placement.iter().map(ToString::to_string).collect()
}
