//! A node: the threads of one process, from recovery to shutdown.

mod readiness_task;
mod resources_task;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_env::Env;
use tinykv_lsm::Lsm;
use tinykv_process::failure::Failure;
use tinykv_process::identity::{DataDir, Identity};
use tinykv_process::spawn::{FatalHandler, Tasks, Threads};
use tinykv_raft::GroupId;
use tinykv_replica::{
    CatchUpCounts, Event, KeyRange, LsmReader, RangeOwners, Shard, ShardConfig, StateMachine,
    StoreId, divide_recovered,
};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::handle::{Inner, NodeHandle};
use crate::hooks::Hooks;
use crate::metrics::NodeMetrics;
use crate::options::NodeOptions;
use crate::pool::{Pool, PoolWatchdog};
use crate::readiness::Readiness;
use crate::regions::checksum::Checksums;
use crate::regions::directory::Directory;
use crate::resources::Resources;
use crate::storage::fatal_errors::{FatalErrors, wait_for_shortage};
use crate::storage::intake::SnapshotRoom;
use crate::storage::spare_segment::SpareSegment;
use crate::storage::{RecoveredState, Storage};
use crate::threads::balancer::Balancer;
use crate::threads::inbox::Inbox;
use crate::threads::jobs::Jobs;
use crate::threads::maintenance::{Maintenance, MaintenanceParts};
use crate::threads::replies::Replies;
use crate::threads::shard_thread::{HibernationCount, ShardThread};
use crate::threads::shards::Shards;
use crate::threads::throttle::Throttle;
use crate::threads::waiters::Waiters;
use crate::threads::wal_queue::WalQueue;
use crate::threads::wal_thread::WalThread;
use crate::transport::snapshot::{Received, SnapshotFiles, SnapshotReceiver, SnapshotSender};
use crate::transport::{IncomingConnections, PeerService, Resolver, Transport, TransportParts};

/// Maximum time to wait for the transport's tasks to exit.
const TASK_EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which leadership transfers are requested during shutdown.
const EVICT_INTERVAL: Duration = Duration::from_millis(100);

/// The inputs for starting a node.
pub struct NodeParts<S: StateMachine> {
    /// The data directory, which must have an identity.
    pub dir: DataDir,
    /// The log and the engine in that directory.
    pub storage: Storage,
    /// The node's settings.
    pub options: NodeOptions,
    /// The settings of the Raft groups. The node sets the store id and the seed.
    pub shard: ShardConfig,
    /// A factory for the state machine of a group.
    pub factory: Arc<dyn Fn(GroupId) -> S + Send + Sync>,
    /// The resolver for the addresses of other stores.
    pub resolver: Arc<dyn Resolver>,
    /// The callbacks for the node's events.
    pub hooks: Arc<dyn Hooks>,
    /// The runtime on which the transport's tasks run.
    pub runtime: Handle,
    /// The handler for fatal failures.
    pub fatal: FatalHandler,
}

/// A running node. Stop it with [`Node::shutdown`] or [`Node::halt`]; dropping it leaves its
/// threads running.
pub struct Node<S: StateMachine> {
    handle: NodeHandle<S>,
    service: PeerService,
    options: NodeOptions,
    transport: Transport,
    wal: Arc<WalQueue>,
    pool: Pool,
    maintenance: Maintenance,
    tasks: Tasks,
    shard_threads: Threads,
    wal_threads: Threads,
    other_threads: Threads,
    /// Keeps the directory locked until the last thread has exited.
    _dir: DataDir,
}

/// The state shared by a node's threads.
struct SharedState<S: StateMachine> {
    env: Arc<dyn Env>,
    identity: Identity,
    throttle: Arc<Throttle>,
    directory: Arc<Directory>,
    checksums: Arc<Checksums>,
    shards: Arc<Shards<S>>,
    transport: Transport,
    wal: Arc<WalQueue>,
    pool: Pool,
    fatal_errors: FatalErrors,
    metrics: NodeMetrics,
    hibernating: Arc<watch::Sender<usize>>,
}

impl<S: StateMachine> Node<S> {
    /// Recovers every local group and starts all threads. On return, the regions are in the
    /// directory and the node accepts requests.
    ///
    /// # Errors
    /// [`Failure::Storage`] if the data on disk is inconsistent, [`Failure::Other`] if a thread
    /// cannot be started.
    ///
    /// # Panics
    /// When the data directory has no identity yet.
    pub fn start(mut parts: NodeParts<S>) -> Result<Node<S>, Failure> {
        parts.options.validate()?;
        let other_threads = Threads::new(parts.fatal.clone());
        let (sockets, inboxes) = open_inboxes(&parts.options)?;
        let common = SharedState::new(&parts, inboxes, &other_threads)?;
        let found = parts.storage.recover::<S>(&parts.dir)?;
        let files = found.files.clone();
        let snapshots = SnapshotSender::new(&common.transport, common.pool.clone());
        common
            .transport
            .limit_snapshots(parts.options.snapshot_bytes_per_second);
        let shard_threads = Threads::new(parts.fatal.clone());
        common.start_shards(&parts, found, sockets, &snapshots, &shard_threads)?;
        let transport = common.transport.clone();
        other_threads.spawn("keep-alive", move || transport.keep_alive())?;
        let maintenance = Maintenance::start(
            &other_threads,
            parts.options.maintenance_threads,
            &MaintenanceParts {
                env: Arc::clone(&common.env),
                data_dir: parts.dir.path().to_owned(),
                engine: parts.storage.engine.clone(),
                throttle: Arc::clone(&common.throttle),
                pool: common.pool.clone(),
                disk_reserve_bytes: parts.options.disk_reserve_bytes,
                log_options: parts.storage.wal.options().clone(),
                fatal_errors: common.fatal_errors.clone(),
            },
            &common.shards,
        )?;
        let tasks = common.transport.tasks();
        let handle = common.handle(&parts.storage);
        let receiver = common.snapshot_receiver(&files, handle.lsm());
        let wal_threads = Threads::new(parts.fatal.clone());
        common.start_log(parts.storage, files, &wal_threads)?;
        common
            .transport
            .spawn("readiness", readiness_task::run(handle.clone()));
        let sampling = resources_task::run(handle.clone(), parts.dir.path().to_owned());
        common.transport.spawn("resources", sampling);
        Ok(Node {
            service: PeerService::new(&common.transport, receiver),
            handle,
            options: parts.options,
            transport: common.transport,
            wal: common.wal,
            pool: common.pool,
            maintenance,
            tasks,
            shard_threads,
            wal_threads,
            other_threads,
            _dir: parts.dir,
        })
    }

    /// Returns a handle for services.
    pub fn handle(&self) -> NodeHandle<S> {
        self.handle.clone()
    }

    /// Returns the service through which other processes reach this one.
    pub fn peer_service(&self) -> PeerService {
        self.service.clone()
    }

    /// Transfers leaderships, answers all pending requests and stops all threads. The server must
    /// keep running during the transfers, so stop it afterwards.
    pub async fn shutdown(self) {
        self.evict_leaders().await;
        self.halt().await;
    }

    /// Stops like a crash, without transferring leaderships or flushing. Unlike a crash, it joins
    /// the threads and answers pending requests.
    pub async fn halt(self) {
        let shards = &self.handle.inner.shards;
        shards.post(Event::Shutdown);
        let runtime = self.tasks.runtime().clone();
        let (shard_threads, wal_threads, wal) = (self.shard_threads, self.wal_threads, self.wal);
        let joined = runtime.spawn_blocking(move || {
            shard_threads.join();
            wal.close();
            wal_threads.join();
        });
        log_join_failure(joined.await);
        self.transport.stop();
        self.tasks.join(TASK_EXIT_TIMEOUT).await;
        self.maintenance.stop();
        self.pool.close();
        let other_threads = self.other_threads;
        log_join_failure(runtime.spawn_blocking(move || other_threads.join()).await);
        self.handle.lsm().close();
    }

    /// Transfers all leaderships that can be transferred within [`NodeOptions::evict_time_max`].
    pub async fn evict_leaders(&self) {
        let inner = &self.handle.inner;
        let time_max = self.options.evict_time_max;
        let deadline = inner.env.now() + time_max;
        let mut changes = inner.directory.subscribe_changes();
        // Repeat the request. A single one would miss regions whose other peers are briefly
        // unreachable, and regions that elect the local peer later.
        let mut asks = tokio::time::interval(EVICT_INTERVAL);
        let gone = async {
            while self.leads_multi_voter_group() {
                tokio::select! {
                    _ = asks.tick() => inner.shards.post( Event::EvictLeaders { deadline }),
                    changed = changes.changed() => changed.expect("the directory is there"),
                }
            }
        };
        if tokio::time::timeout(time_max, gone).await.is_err() {
            tracing::info!("stopping although some leadership transfers timed out");
        }
    }

    /// Returns whether this node leads a group that has another voter. Other groups keep their
    /// leader.
    fn leads_multi_voter_group(&self) -> bool {
        self.handle.directory().all().iter().any(|entry| {
            let view = entry.view();
            let voters = view.state.as_ref().map_or(0, |state| {
                let configuration = state.region.configuration();
                configuration.voters.len()
            });
            view.leads && voters > 1
        })
    }
}

impl<S: StateMachine> SharedState<S> {
    fn new(
        parts: &NodeParts<S>,
        inboxes: Vec<Inbox<S>>,
        threads: &Threads,
    ) -> Result<SharedState<S>, Failure> {
        let identity = parts
            .dir
            .identity()
            .expect("a node runs in an established directory");
        let env = Arc::clone(parts.dir.env());
        let throttle = Arc::new(Throttle::new(parts.options.log_queue_bytes_max));
        let directory = Arc::new(Directory::new::<S>().with_lease_reads(parts.options.lease_reads));
        let shards = Arc::new(Shards::new(
            inboxes,
            Arc::clone(&throttle),
            Arc::clone(&directory),
        ));
        let metrics = NodeMetrics::default();
        let transport = Transport::new(TransportParts {
            identity,
            record: parts.dir.record(),
            resolver: Arc::clone(&parts.resolver),
            hooks: Arc::clone(&parts.hooks),
            sink: Arc::<Shards<S>>::clone(&shards),
            shards: parts.options.shards,
            queue_bytes_max: parts.options.message_queue_bytes_max,
            tasks: Tasks::new(parts.runtime.clone(), parts.fatal.clone()),
            metrics: metrics.clone(),
            env: Arc::clone(&env),
        });
        transport.set_registrations(parts.dir.record().registrations());
        Ok(SharedState {
            fatal_errors: FatalErrors::new(
                Arc::clone(&env),
                parts.dir.path().to_owned(),
                parts.fatal.clone(),
            ),
            env,
            identity,
            wal: Arc::new(WalQueue::new(
                Arc::clone(&throttle),
                parts.options.log_queue_bytes_max / 4,
            )),
            throttle,
            directory,
            checksums: Arc::default(),
            shards,
            transport,
            pool: Pool::start(
                threads,
                parts.options.pool_threads,
                parts.storage.lsm().changes(),
            )?,
            metrics,
            hibernating: Arc::default(),
        })
    }

    fn start_shards(
        &self,
        parts: &NodeParts<S>,
        found: RecoveredState,
        sockets: Vec<IncomingConnections>,
        snapshots: &SnapshotSender,
        threads: &Threads,
    ) -> Result<(), Failure> {
        let shard_map = self.shards.shard_map();
        let divided = divide_recovered(found.groups, found.tombstones, parts.options.shards);
        let engine = &parts.storage.engine;
        let owners = Arc::<RangeOwners>::default();
        let mut recovered = Vec::new();
        for (number, part) in divided.into_iter().enumerate() {
            let away = part
                .groups()
                .filter(|group| shard_map.set(*group, number))
                .collect();
            let factory = Arc::clone(&parts.factory);
            let config = ShardConfig {
                store: StoreId(self.identity.member_id),
                seed: self.env.random_u64(),
                log_was_damaged: parts.storage.was_damaged(),
                ..parts.shard.clone()
            };
            let (shard, effects) = Shard::recover_in(
                Arc::clone(&owners),
                config,
                Box::new(move |group| factory(group)),
                part,
                &LsmReader::new(engine.lsm(), &wait_for_shortage),
                self.env.now(),
            )
            .map_err(Failure::storage)?;
            // Publish the recovered regions before the first request is accepted.
            for change in &effects.region_changes {
                self.directory.apply(change);
            }
            recovered.push((shard, effects, Balancer::new(away, self.env.now())));
        }
        // Start the threads only now: no shard may claim keys until all owned ranges are known.
        for (number, ((shard, recovered, balancer), listening)) in
            recovered.into_iter().zip(sockets).enumerate()
        {
            let (tick, tasks) = (parts.shard.tick, self.transport.tasks());
            let thread = ShardThread {
                number,
                shard,
                balancer,
                connections: listening,
                shards: Arc::clone(&self.shards),
                waiters: Waiters::new(Replies::start(&tasks).map_err(socket_failure)?),
                engine: engine.clone(),
                env: Arc::clone(&self.env),
                tick,
                directory: Arc::clone(&self.directory),
                hooks: Arc::clone(&parts.hooks),
                transport: self.transport.clone(),
                wal: Arc::clone(&self.wal),
                jobs: Jobs {
                    pool: self.pool.clone(),
                    engine: engine.clone(),
                    files: found.files.clone(),
                    snapshots: snapshots.clone(),
                    shards: Arc::clone(&self.shards),
                    directory: Arc::clone(&self.directory),
                    checksums: Arc::clone(&self.checksums),
                    fatal_errors: self.fatal_errors.clone(),
                },
                fatal_errors: self.fatal_errors.clone(),
                metrics: self.metrics.clone(),
                pool_watchdog: PoolWatchdog::default(),
                hibernating: HibernationCount::new(&self.hibernating),
                damaged: BTreeSet::new(),
            };
            threads.spawn(format!("shard-{number}"), move || thread.run(recovered))?;
        }
        Ok(())
    }

    fn snapshot_receiver(&self, files: &SnapshotFiles, lsm: &Lsm) -> SnapshotReceiver {
        let shards = Arc::clone(&self.shards);
        let (throttle, directory) = (Arc::clone(&self.throttle), Arc::clone(&self.directory));
        let takes_more = {
            let (lsm, throttle) = (lsm.clone(), Arc::clone(&throttle));
            move |received: Received| {
                let state = directory
                    .group(received.group)
                    .and_then(|it| it.view().state.clone());
                let size = |range: &KeyRange| lsm.raw_bytes(&range.start, &range.end);
                let room = SnapshotRoom {
                    received_bytes: received.bytes,
                    replaced_bytes: state.map(|it| S::ranges(&it.region).iter().map(size).sum()),
                    spare_bytes: lsm.spare_bytes(),
                    is_out_of_space: throttle.is_out_of_space(),
                };
                room.takes_more()
            }
        };
        let backlog = Arc::clone(&self.throttle);
        SnapshotReceiver::new(
            StoreId(self.identity.member_id),
            files.clone(),
            self.pool.clone(),
            S::ranges,
            move |received| match received {
                None => !throttle.is_out_of_space() || throttle.accepts_snapshots(),
                Some(received) => takes_more(received),
            },
            move || backlog.compaction_is_behind(),
            move |snapshot| shards.post(Event::SnapshotReceived(Box::new(snapshot))),
        )
    }

    fn start_log(
        &self,
        storage: Storage,
        files: SnapshotFiles,
        threads: &Threads,
    ) -> Result<(), Failure> {
        let shards = Arc::clone(&self.shards);
        let thread = WalThread {
            engine: storage.engine,
            wal: storage.wal,
            queue: Arc::clone(&self.wal),
            throttle: Arc::clone(&self.throttle),
            transport: self.transport.clone(),
            env: Arc::clone(&self.env),
            files,
            pool: self.pool.clone(),
            spare: SpareSegment::default(),
            fatal_errors: self.fatal_errors.clone(),
            metrics: self.metrics.clone(),
            postponed: None,
            notify: Box::new(move |notice| shards.on_log_notice(notice)),
        };
        threads.spawn("log", move || thread.run())
    }

    fn handle(&self, storage: &Storage) -> NodeHandle<S> {
        NodeHandle {
            inner: Arc::new(Inner {
                identity: self.identity,
                env: Arc::clone(&self.env),
                engine: storage.engine.clone(),
                pool: self.pool.clone(),
                checksums: Arc::clone(&self.checksums),
                directory: Arc::clone(&self.directory),
                throttle: Arc::clone(&self.throttle),
                shards: Arc::clone(&self.shards),
                transport: self.transport.clone(),
                record_bytes_max: storage.wal.record_bytes_max(),
                readiness: Mutex::new(Readiness::Starting(CatchUpCounts::default())),
                resources: Resources::default(),
                last_waiter: AtomicU64::new(0),
                metrics: self.metrics.clone(),
                hibernating: Arc::clone(&self.hibernating),
            }),
        }
    }
}

/// Creates each shard's set of sockets, and an inbox that interrupts the wait for them.
fn open_inboxes<S: StateMachine>(
    options: &NodeOptions,
) -> Result<(Vec<IncomingConnections>, Vec<Inbox<S>>), Failure> {
    let open = |_| {
        IncomingConnections::new()
            .map(|(listening, wake)| (listening, Inbox::new(options.message_queue_bytes_max, wake)))
    };
    (0..options.shards)
        .map(open)
        .collect::<Result<_, _>>()
        .map_err(socket_failure)
}

fn socket_failure(error: std::io::Error) -> Failure {
    Failure::other(format!("cannot create the sockets of a shard: {error}"))
}

/// Logs a failed join. A thread that panicked has reported that itself, and the join cannot
/// otherwise fail.
fn log_join_failure(joined: Result<(), tokio::task::JoinError>) {
    if let Err(error) = joined {
        tracing::error!("waiting for the threads failed: {error}");
    }
}
