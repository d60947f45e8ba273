//! The lifecycle of a placement process: startup, serving and shutdown.

use std::sync::Arc;
use std::time::Duration;

use tinykv_engine::EngineOptions;
use tinykv_env::{Env, OsEnv};
use tinykv_node::hooks::Hooks;
use tinykv_node::node::{Node, NodeParts};
use tinykv_node::options::{NodeOptions, limit_engine, limit_node};
use tinykv_node::storage::Storage;
use tinykv_process::clones::{Clones, Parent};
use tinykv_process::connections::{IsRecipient, RequestLimit};
use tinykv_process::descriptors;
use tinykv_process::failure::Failure;
use tinykv_process::identity::{DataDir, Identity, Role, lost_part};
use tinykv_process::memory::{DECODE_BYTES_MAX, Shares};
use tinykv_process::probes::Probes;
use tinykv_process::process::Stop;
use tinykv_process::reachable::warn_if_wildcard;
use tinykv_process::security::{Guard, POLICY_POLL_INTERVAL};
use tinykv_process::server::{Listener, Server};
use tinykv_process::settings::Switch;
use tinykv_process::spawn::{FatalHandler, Tasks};
use tinykv_proto::etcdserverpb::kv_server::KvServer;
use tinykv_proto::explain::process_server::ProcessServer;
use tinykv_proto::footprint::Busy;
use tinykv_proto::keyspacepb::keyspace_server::KeyspaceServer;
use tinykv_proto::pdpb::pd_server::PdServer;
use tinykv_proto::placement::members_server::MembersServer;
use tinykv_proto::placement::placement_server::PlacementServer;
use tinykv_proto::rebuild::rebuild_server::RebuildServer;
use tinykv_proto::security::access_server::AccessServer;
use tinykv_proto::shape::Method;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{ShardConfig, StoreId};
use tinykv_tls::{Credentials, Recipient};
use tokio::runtime::Handle;
use tonic::service::Routes;
use tonic::transport::Endpoint;

use crate::config::{Args, InitialCluster, InitialMember, not_listed};
use crate::core::{Core, CoreParts};
use crate::machine::{Machine, SharedState};
use crate::members::discovery::Discovery;
use crate::members::joining::{accept, join_with_retries};
use crate::members::known::KnownMembers;
use crate::members::resolver::MemberResolver;
use crate::members::search::Search;
use crate::members::start::{StartMode, choose_start};
use crate::platform::NodePlatform;
use crate::{cloning, pages};

/// Time allowed for in-flight requests to finish at shutdown.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(3);

/// A member that has bound its port and recovered its state, and is ready to serve.
///
/// Use this to run a member inside another process. [`crate::main`] runs one as a standalone
/// process.
pub struct Member {
    server: Server,
    guard: Arc<Guard>,
    node: Node<Machine>,
    core: Core,
    parent: Parent,
    credentials: Credentials,
    tasks: Tasks,
    fatal: FatalHandler,
}

impl Member {
    /// Binds the port, opens the data directory and starts the threads. Later fatal failures are
    /// reported to `fatal`.
    ///
    /// # Errors
    /// [`Failure::Configuration`] for an invalid setting or an address in use, [`Failure::Storage`]
    /// for a directory that is in use, is damaged or belongs to another member.
    pub async fn start(args: &Args, fatal: FatalHandler) -> Result<Member, Failure> {
        let credentials = args.common.credentials()?;
        let (address, security) = (args.listen_address()?, &args.common.security);
        security.check_listen_address("--addr", address)?;
        let listener = Listener::bind(address).await?;
        let listed = listed_members(args, &listener)?;
        let env: Arc<dyn Env> = OsEnv::shared();
        let mut dir = DataDir::open(Arc::clone(&env), &args.data_dir, Role::Placement)?;
        let guard = Guard::open(security, &credentials, dir.files(), [args.addr])?;
        let advertised = args.own_address(listener.address())?;
        let listener = listener
            .with_guard(Arc::clone(&guard))
            .with_host_names(&advertised, &security.allowed_hosts);
        let known_members = KnownMembers::open(dir.files())?;
        let known_members = Arc::new(known_members);
        let (server, cluster) =
            find_cluster(args, listed, listener, &dir, &known_members, &credentials).await?;
        check_addresses(&cluster)?;
        let identity = match dir.identity() {
            Some(identity) => identity,
            None => dir.establish(cluster.fingerprint(), cluster.own_member().id.0)?,
        };
        if args.advertise_addr.is_none() {
            warn_if_wildcard(args.addr, &cluster.own_member().address);
        }
        let memory = Shares::for_process(args.common.memory.map(|size| size.0))?;
        let mut options = EngineOptions::default();
        limit_engine(&memory, &mut options);
        options.lsm.open_tables_max = descriptors::shares().tables;
        let storage = Storage::open(&dir, options)?;
        let state = SharedState::default();
        let is_new = storage.is_empty();
        known_members.check_log(is_new, &cluster)?;
        let seen_by_machine = state.clone();
        let tasks = Tasks::new(Handle::current(), fatal.clone());
        let directory = dir.record();
        let resolver = Arc::new(MemberResolver {
            cluster: cluster.clone(),
            known_members: Arc::clone(&known_members),
            state: state.clone(),
            credentials: credentials.clone(),
        });
        let node = Node::start(NodeParts {
            dir,
            storage,
            options: node_options(args, &memory),
            shard: ShardConfig::new(StoreId(identity.member_id), env.random_u64()),
            factory: Arc::new(move |_| Machine::new(seen_by_machine.clone())),
            resolver: resolver.clone(),
            hooks: Arc::new(ExitOnDamage(fatal.clone())),
            runtime: Handle::current(),
            fatal: fatal.clone(),
        })?;
        node.handle()
            .resources()
            .watch_process(&server, memory.budget);
        let cloned = state.clone();
        let parent = Parent {
            backup_key_file: None,
            data_dir: args.data_dir.clone(),
            addr: server.address(),
            advertised: cluster.own_member().address.clone(),
            resp_addr: None,
            security: args.common.security.clone(),
            memory: memory.budget,
            seed: Box::new(move |request, path, address| {
                cloning::seed_data_dir(&cloned, request.cluster_id, path, address)
            }),
        };
        let server = server
            .with_recipient_check(is_recipient(identity, state.clone()))
            .with_request_limit(request_limit(&memory));
        let core = Core::new(CoreParts {
            platform: Arc::new(NodePlatform::new(
                node.handle(),
                env,
                Duration::from_millis(args.clock_lag_ms),
                directory,
                resolver,
            )),
            state,
            cluster,
            known_members,
            identity,
            budget_bytes: memory.budget,
            data_dir: args.data_dir.clone(),
            is_new,
            labels: args.labels.iter().cloned().collect(),
        });
        Ok(Member {
            server,
            guard,
            node,
            core,
            parent,
            credentials,
            tasks,
            fatal,
        })
    }

    /// Returns the address that this member listens on.
    pub fn address(&self) -> std::net::SocketAddr {
        self.server.address()
    }

    /// Serves until `stop` is requested. Then transfers leadership, completes in-flight requests
    /// and returns.
    pub async fn serve(self, stop: Stop) {
        let core_stop = Stop::new();
        let (monitor, until) = (
            self.core.service().monitor(self.credentials.clone()),
            core_stop.clone(),
        );
        self.tasks.spawn("monitor", async move {
            tokio::select! {
                () = monitor => {}
                () = until.requested() => {}
            }
        });
        let (leader_loop, node) = (Arc::clone(self.core.leader_loop()), self.node.handle());
        let health = move || pages::health(&leader_loop, node.readiness());
        let state = self.core.leader_loop().group().state().clone();
        let probes = Probes::new(self.fatal.clone(), stop.clone(), health)
            .with_closed_check(move || state.read().archive().is_closed);
        let pages = pages::router(
            self.core.leader_loop(),
            &self.node.handle(),
            &self.server,
            &probes,
            pages::LeaderProxy {
                service: self.core.service(),
                credentials: self.credentials,
                stop: core_stop.clone(),
            },
        );
        let service = self.core.service();
        let routes =
            Routes::new(PdServer::new(service.clone()).max_decoding_message_size(DECODE_BYTES_MAX))
                .add_service(KeyspaceServer::new(service.clone()))
                .add_service(KvServer::new(service.clone()))
                .add_service(RebuildServer::new(service.clone()))
                .add_service(AccessServer::new(service.access()))
                .add_service(MembersServer::new(service.clone()))
                .add_service(PlacementServer::new(service))
                .add_service(self.node.peer_service().into_server())
                .add_service(Clones::server(self.parent))
                .add_service(ProcessServer::new(self.node.handle()))
                .add_service(probes.service());
        let state = self.core.leader_loop().group().state().clone();
        let (leader_loop, registration) = self.core.run(core_stop.clone());
        self.tasks.spawn_long_running("leader_loop", leader_loop);

        let (original, until) = (Arc::clone(&self.guard).follow_original(), core_stop.clone());
        self.tasks.spawn("original", async move {
            tokio::select! {
                () = original => {}
                () = until.requested() => {}
            }
        });
        self.tasks.spawn(
            "policy",
            follow_policy(self.guard, state, core_stop.clone()),
        );
        let fatal = self.fatal;
        self.tasks.spawn("registration", async move {
            if let Err(failure) = registration.await {
                fatal.report(failure);
            }
        });
        let drained = Stop::new();
        let until = drained.clone();
        let server = self
            .server
            .with_direct(self.node.peer_service().direct_handler());
        let serving = server.serve(routes, pages, async move {
            until.requested().await;
        });
        tokio::pin!(serving);
        tokio::select! {
            () = &mut serving => unreachable!("the server runs until it is drained"),
            () = stop.requested() => {}
        }
        // Stopping the leader loop ends the leadership, which in turn ends the streams.
        core_stop.request();
        let rest = async {
            self.node.shutdown().await;
            drained.request();
        };
        let limit = DRAIN_TIME_MAX + NodeOptions::default().evict_time_max;
        // Work that is unfinished by then is dropped, as in a crash.
        let _in_time = tokio::time::timeout(limit, async { tokio::join!(serving, rest) }).await;
        self.tasks.join(DRAIN_TIME_MAX).await;
    }
}

fn node_options(args: &Args, memory: &Shares) -> NodeOptions {
    let options = NodeOptions {
        shards: 1,
        lease_reads: args.lease_reads == Switch::On,
        ..NodeOptions::default()
    };
    limit_node(memory, options)
}

fn request_limit(memory: &Shares) -> RequestLimit {
    let is_unary = |path: &str| Method::find(path).is_some_and(|it| !it.streams_requests);
    RequestLimit::new(memory.request_bytes_max(), is_unary, Busy::Status)
}

/// Ends a member whose replica is damaged. It never votes again (D6), but would otherwise keep
/// answering as if it did.
struct ExitOnDamage(FatalHandler);

impl Hooks for ExitOnDamage {
    fn on_damaged(&self, _group: GroupId, _peer: PeerId) {
        self.0
            .report(lost_part(&"the data directory of this member is damaged"));
    }
}

fn is_recipient(identity: Identity, state: SharedState) -> IsRecipient {
    Arc::new(move |recipient| match recipient {
        // A member without the cluster's id answers that it is unavailable.
        Recipient::Placement { cluster } => {
            state.read().cluster_id().is_none_or(|id| id == cluster)
        }
        Recipient::Member { incarnation } => incarnation == identity.incarnation,
        _ => false,
    })
}

/// Keeps the guard's access policy in sync with the one applied on this member.
async fn follow_policy(guard: Arc<Guard>, state: SharedState, stop: Stop) {
    loop {
        // A new member has no state until the leader's snapshot arrives.
        let has_state = state.read().cluster_id().is_some();
        let policy = state.read().policy();
        if policy.revision > 0 || has_state && guard.lacks_policy() {
            guard.adopt_policy(policy).await;
        }
        if tokio::time::timeout(POLICY_POLL_INTERVAL, stop.requested())
            .await
            .is_ok()
        {
            return;
        }
    }
}

/// Runs a member in this process until `stop` is requested.
pub(crate) async fn run(args: Args, stop: Stop) -> Result<(), Failure> {
    let member = tokio::select! {
        member = Member::start(&args, FatalHandler::exit_process()) => member?,
        // A joining member can wait indefinitely for a response, so startup must be interruptible.
        () = stop.requested() => return Ok(()),
    };
    tracing::info!(
        address = %member.address(),
        name = args.name,
        data = %args.data_dir.display(),
        version = tinykv_process::program::version(),
        "placement member serves"
    );
    Box::pin(member.serve(stop)).await;
    Ok(())
}

/// Returns the listed members, or `None` if `--join` is given or the list lacks this member.
fn listed_members(args: &Args, listener: &Listener) -> Result<Option<InitialCluster>, Failure> {
    if args.join_addresses()?.is_empty() && !args.lists_only_others()? {
        args.initial_cluster(listener.address()).map(Some)
    } else {
        Ok(None)
    }
}

/// Starts the server, and returns it with the group that this member founds or joins.
async fn find_cluster(
    args: &Args,
    listed: Option<InitialCluster>,
    listener: Listener,
    dir: &DataDir,
    known_members: &KnownMembers,
    credentials: &Credentials,
) -> Result<(Server, InitialCluster), Failure> {
    let address = args.own_address(listener.address())?;
    let name = &args.name;
    let (joined, contacts) = (known_members.joined(), args.join_addresses()?);
    let has_joined = joined.is_some();
    let listed = match choose_start(listed, name, &address, dir.identity(), joined, dir.path())? {
        StartMode::Resume(cluster) => return Ok((listener.start(), cluster)),
        StartMode::Discover(listed) => listed,
        StartMode::Join if contacts.is_empty() => return Err(not_listed(name)),
        StartMode::Join => {
            let server = listener.start();
            let admission = join_with_retries(name, &address, &contacts, credentials).await?;
            return Ok((server, accept(admission, name, &address, known_members)?));
        }
    };
    check_addresses(&listed)?;
    let discovery = Discovery::new(listed.clone(), args.founding_delay(), dir.env().now());
    let search = Search::new(discovery, credentials, dir.env());
    let server = listener.with_startup_handlers(search.handlers()).start();
    match search.run().await? {
        Some(admission) => Ok((server, accept(admission, name, &address, known_members)?)),
        None if has_joined => Err(Failure::storage(format!(
            "the data directory {} has begun to join a group that no listed member belongs to: \
             empty it to found a new one",
            args.data_dir.display()
        ))),
        None => Ok((server, listed)),
    }
}

/// Checks that the other members' addresses form valid HTTP endpoints.
fn check_addresses(cluster: &InitialCluster) -> Result<(), Failure> {
    let own = cluster.own_member();
    let mut others = cluster.members().iter().filter(|it| it.id != own.id);
    match others.find(|member| Endpoint::from_shared(member.url()).is_err()) {
        None => Ok(()),
        Some(InitialMember { address, .. }) => Err(Failure::configuration(format!(
            "invalid --initial-cluster: `{address}` is not a valid address"
        ))),
    }
}
