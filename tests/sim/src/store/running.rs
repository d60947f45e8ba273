//! Runs a store's production code for one lifetime of its process: the client service,
//! registration, heartbeats, orders, splits, and the cleanup of orphans and tombstones.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tinykv_machine::apply::StoreMachine;
use tinykv_node::hooks::Hooks;
use tinykv_node::metrics::slowness::Latencies;
use tinykv_node::storage::leader_priority::ShortageDetector;
use tinykv_node::transport::{Reachability, Unreachable};
use tinykv_process::failure::Failure;
use tinykv_process::memory::{MemoryMonitor, Shares};
use tinykv_process::process::Stop;
use tinykv_process::spawn::FatalHandler;
use tinykv_process::version::CLUSTER_VERSION_MIN;
use tinykv_proto::metapb;
use tinykv_raft::{GroupId, PeerId};
use tinykv_redis::SimulatedServer;
use tinykv_replica::{AdminAction, Event, RegionChange, StoreId};
use tinykv_store::context::StoreContext;
use tinykv_store::context::clock::PlacementClock;
use tinykv_store::context::cluster::ClusterState;
use tinykv_store::context::intervals::Intervals;
use tinykv_store::process::services::Services;
use tinykv_store::regions::RegionsContext;
use tinykv_store::regions::integrity::{Schedule, verification};
use tinykv_store::regions::load_split::watch::Thresholds;
use tinykv_store::serve::Calls;
use tinykv_store::serve::admission::BacklogRule;
use tinykv_store::units::UnitOptions;

use super::super::event::{Caller, Context};
use super::super::host::{Host, ProcessState};
use super::super::observed_machine::ObservedMachine;
use super::super::runtime::{Runtime, Syscalls, set_clocks};
use super::super::units::UnitSettings;
use super::FIRST_STORE;
use super::link::Link;
use super::overload::{TIGHT_BACKLOG, exhaust_memory};
use super::platform::{Condition, SimPlatform};

/// The store's intervals, all shorter than in a real process.
const INTERVALS: Intervals = Intervals {
    store_heartbeat_max: Duration::from_millis(400),
    region_idle_s: 2,
    region_in_progress: Duration::from_millis(150),
    down_after: Duration::from_secs(1),
    order_time_max: Duration::from_secs(2),
    orphan_search: Duration::from_millis(500),
    leaderless: Duration::from_secs(3),
    raw_lock_ttl: Duration::from_millis(600),
    gc: Duration::from_millis(300),
    fence: Duration::from_millis(100),
};

/// The verification of a disk that may rot.
const VERIFICATION: Schedule = Schedule {
    interval: Duration::from_secs(1),
    bytes_per_s: 1 << 20,
};

/// The memory budget of the process.
pub(super) const MEMORY_BYTES: u64 = 1 << 30;

/// The production tasks and services of a running store.
pub(super) struct RunningStore {
    pub(super) runtime: Runtime<ObservedMachine<StoreMachine>>,
    pub(super) reporting: RegionsContext,
    pub(super) services: Services,
    pub(super) platform: Arc<SimPlatform>,
    /// The Redis server, once a client has connected.
    pub(super) redis: Option<Arc<SimulatedServer>>,
    /// The failure that requires the process to exit permanently.
    failure: Arc<Mutex<Option<Failure>>>,
    reach: Reachability,
    connected: BTreeSet<StoreId>,
    damaged: BTreeSet<GroupId>,
}

impl RunningStore {
    /// Creates the services of a process that has just started.
    pub(super) fn new(
        host: &Host<ObservedMachine<StoreMachine>>,
        running: &ProcessState<ObservedMachine<StoreMachine>>,
        link: &Arc<Link>,
        context: &Context,
    ) -> RunningStore {
        let (syscalls, record) = (Arc::new(Syscalls::default()), host.directory().record());
        // A real store waits for such a version before it starts. Heartbeats bring the newest one.
        record
            .adopt_version(CLUSTER_VERSION_MIN)
            .expect("that disk has no faults");
        let platform = Arc::new(SimPlatform {
            syscalls: Arc::clone(&syscalls),
            env: host.computer.system.clone(),
            starts: record.starts(),
            store: host.id,
            identities: context.identities.clone(),
            directory: Arc::clone(&running.directory),
            roster: Arc::clone(&running.roster),
            engine: running.engine.clone(),
            latencies: Latencies::default(),
            link: Arc::clone(link),
            condition: Mutex::default(),
            writes: Arc::default(),
            capacities: context.capacities.clone(),
            backups: context.backups.clone(),
            archive: context.archives.as_ref().map(|it| Arc::clone(&it.storage)),
            has_slow_pool: context.units.is_some() || context.has_only_feeds(),
            feed_settings: context.feeds.as_ref().map(|it| it.settings),
        });
        let failure = Arc::new(Mutex::new(None));
        let noted = Arc::clone(&failure);
        running.roster.set_registrations(record.registrations());
        let reporting = StoreContext {
            platform: platform.clone(),
            store: host.id,
            data_dir: PathBuf::new(),
            intervals: INTERVALS,
            clock: Arc::new(PlacementClock::default()),
            cluster: Arc::new(ClusterState::new(record)),
            long_reads: Arc::default(),
            feeds: Arc::default(),
            pauses: Arc::default(),
            task_failures: Arc::default(),
            stop: Stop::new(),
            fatal: FatalHandler::new(move |failure| {
                *noted.lock().unwrap_or_else(PoisonError::into_inner) = Some(failure);
            }),
        };
        let reporting = RegionsContext::new(reporting, Arc::default());
        let shares = Shares::from_budget(MEMORY_BYTES);
        let memory = MemoryMonitor::new(&shares);
        let backlog = if context.has_tight_limits {
            TIGHT_BACKLOG
        } else {
            BacklogRule::STANDARD
        };
        let calls = Calls::new(
            platform.clone(),
            &reporting,
            Stop::new(),
            &shares,
            memory.clone(),
            backlog,
        );
        let mut options = context
            .units
            .map_or_else(UnitOptions::default, UnitSettings::options);
        options.recordings = Arc::clone(&running.recordings);
        let mut runtime = Runtime::new(syscalls);
        if context.has_tight_limits {
            runtime.spawn(exhaust_memory(Arc::clone(&platform), memory));
        }
        if host.computer.may_rot {
            runtime.spawn(verification::run(reporting.clone(), VERIFICATION));
        }
        RunningStore {
            runtime,
            services: Services::new(calls, &reporting, options, Arc::clone(&running.tails)),
            reporting,
            platform,
            redis: None,
            failure,
            reach: Reachability::default(),
            connected: BTreeSet::new(),
            damaged: BTreeSet::new(),
        }
    }

    /// Starts registering with placement and reporting to it. The cluster must be bootstrapped.
    pub(super) fn join(&mut self, address: &str, log_was_damaged: bool) {
        let reporting = self.reporting.clone();
        self.runtime.spawn(register_and_run(
            reporting,
            self.services.clone(),
            address.to_owned(),
            log_was_damaged,
        ));
    }

    /// Runs the tasks until all are blocked. Returns the fatal failure, if one occurred.
    pub(super) fn run(
        &mut self,
        context: &mut Context,
        host: &mut Host<ObservedMachine<StoreMachine>>,
    ) -> Option<Failure> {
        if self.runtime.is_awake() {
            set_clocks(context, host);
            let (id, life) = (host.id, host.life);
            self.runtime
                .run(context, host, Caller::Store { id, life }, record_event);
            if let Some(feeds) = &context.feeds {
                feeds.on_clock(
                    context.now(),
                    self.reporting.clock.at(host.local_time(context)),
                );
            }
        }
        let mut failure = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        failure.take()
    }

    /// Updates the process's view of its connections, its disk and its damaged replicas.
    pub(super) fn refresh_condition(
        &mut self,
        context: &mut Context,
        host: &Host<ObservedMachine<StoreMachine>>,
        shortage: &ShortageDetector,
    ) {
        let unreachable = self.unreachable(context, host);
        let stalled_since = host
            .running
            .as_ref()
            .and_then(|it| it.shards.stalled_since());
        self.platform.set_condition(Condition {
            unreachable,
            connected: self.connected.clone(),
            disk: host.disk_state(),
            is_out_of_space: shortage.is_short(),
            shortage_lasts: shortage.is_lasting(host.local_time(context)),
            stalled_for: stalled_since.map(|since| host.local_time(context).saturating_sub(since)),
            pool_stalls: context.feeds.as_ref().is_some_and(|it| it.stalls_pools()),
        });
        let damaged: BTreeSet<GroupId> = host.damaged_groups().into_iter().map(GroupId).collect();
        let changed_regions = &self.reporting.changed_regions;
        for group in damaged.difference(&self.damaged) {
            Hooks::on_damaged(changed_regions.as_ref(), *group, PeerId(0));
        }
        for group in self.damaged.difference(&damaged).copied() {
            let peer = PeerId(0);
            changed_regions.on_region_changed(&RegionChange::Gone { group, peer });
        }
        self.damaged = damaged;
    }

    /// Probes all other stores, and returns the unreachable ones.
    fn unreachable(
        &mut self,
        context: &mut Context,
        host: &Host<ObservedMachine<StoreMachine>>,
    ) -> Vec<Unreachable> {
        let (own, now) = (host.id, host.local_time(context));
        for store in context.lifetimes.keys().copied() {
            if store == own || store.0 < FIRST_STORE {
                continue;
            }
            match (
                context.network.is_cut(own.0, store.0),
                self.connected.contains(&store),
            ) {
                (false, true) => {}
                (false, false) => {
                    self.reach.on_attempt(store, true, now);
                    self.reach.on_connected(store, now);
                    self.connected.insert(store);
                }
                (true, _) => {
                    self.reach.on_attempt(store, true, now);
                    self.reach.on_failure(store, "", "cut off", now);
                    self.connected.remove(&store);
                }
            }
        }
        let unreachable = self.reach.unreachable_stores(now);
        if !unreachable.is_empty() {
            context.report.probe("store_told_as_unreachable");
        }
        unreachable
    }
}

/// Registers the store and starts its background tasks, once it has an identity.
async fn register_and_run(
    reporting: RegionsContext,
    services: Services,
    address: String,
    log_was_damaged: bool,
) {
    if let Err(failure) = join(&reporting, &services, address, log_was_damaged).await {
        reporting.fatal.report(failure);
    }
}

async fn join(
    reporting: &RegionsContext,
    services: &Services,
    address: String,
    log_was_damaged: bool,
) -> Result<(), Failure> {
    let card = metapb::Store {
        id: reporting.store.0,
        address,
        ..metapb::Store::default()
    };
    for (name, task) in services.local_tasks(reporting) {
        reporting.platform.spawn(name, task);
    }
    if reporting.register(&card).await? {
        if log_was_damaged {
            reporting.announce_new_peers().await?;
        }
        for (name, task) in services.tasks(reporting, 0, Thresholds::default()) {
            reporting.platform.spawn(name, task);
        }
    }
    Ok(())
}

/// Records probes and split parents for an event sent to the shard.
fn record_event(context: &mut Context, event: &Event) {
    match event {
        Event::Admin(request) => match &request.action {
            AdminAction::ChangePeers { changes, .. } if changes.len() > 1 => {
                context.report.probe("joint_order");
            }
            AdminAction::Split { ids, .. } => {
                for child in ids {
                    context.invariants.on_child(request.group, child.region);
                }
            }
            _ => {}
        },
        Event::Propose(proposal) if let Some(archives) = &context.archives => {
            archives.ledger().on_proposed(context.now(), proposal)
        }
        Event::Destroy { .. } => context.report.probe("orphan_destroyed"),
        Event::ForgetTombstone { .. } => context.report.probe("tombstone_forgotten"),
        Event::NewPeersFrom(_) => context.report.probe("new_peers_told_by_their_ids"),
        _ => {}
    }
}
