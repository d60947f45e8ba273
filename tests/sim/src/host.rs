//! A simulated machine that runs one process of production code: `Shard` and `Engine` (log and LSM
//! tree) with any state machine. Stores and placement members both run on such a host.
//!
//! This file manages the process's lifecycle. The submodules do the work of a real process's
//! threads, one event at a time, in the order that the driver requires.

mod changes;
mod clock;
mod computer;
mod directory;
mod frame;
mod log;
mod outside;
mod questions;
mod recovery;
mod shards;
mod small_disk;
mod snapshot;
mod volume;
mod work;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_engine::{Engine, EngineError, EngineOptions, ErrorKind};
use tinykv_env::{CrashMode, Prng, SimEnv, is_shortage};
use tinykv_lsm::{Lsm, LsmError, LsmOptions};
use tinykv_node::regions::directory::Directory;
use tinykv_node::storage::fatal_errors::is_resource_shortage;
use tinykv_node::storage::flushed::FlushedIndexes;
use tinykv_node::transport::{Destination, StoreRegistry};
use tinykv_placement::core::MemberResolver;
use tinykv_process::failure::Failure;
use tinykv_process::identity::DataDir;
use tinykv_raft::{GroupId, LogIndex, PeerId, Term};
use tinykv_replica::{
    DestroyRequest, EntryFetch, Event, Factory, LeaseCell, LogWrite, LsmReader, Outcome,
    PersistToken, ReadMessage, RegionEpoch, RegionState, ShardConfig, SnapshotInstall,
    StateMachine, StoreId, StoreLiveness, ValueFetch, WaiterId,
};
use tinykv_store::feed::Tails;
use tinykv_store::units::Recordings;
use tinykv_wal::{Wal, WalError, WalOptions};

use super::event::Context;
use super::invariants::ReadStart;
use super::setup::Setup;
use super::store::FIRST_STORE;

pub(super) use clock::Clock;
pub(super) use computer::Computer;
pub(super) use frame::Frame;
pub(super) use questions::Leases;
pub(super) use shards::Shards;
pub(super) use volume::Volume;

/// Delay between an event's arrival in the inbox and the shard run that processes it.
const RUN_DELAY: Duration = Duration::from_micros(20);
/// The duration of a disk read.
const FETCH_DELAY: Duration = Duration::from_micros(200);
/// The interval at which a process's background threads poll for work.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);

/// One process and its machine.
pub(super) struct Host<S: StateMachine> {
    /// The network address, which is also the store id of the host's peers.
    pub(super) id: StoreId,
    pub(super) computer: Computer,
    /// The number of the current lifetime, incremented on every start and stop. Work scheduled for
    /// an earlier lifetime is ignored.
    pub(super) life: u64,
    pub(super) running: Option<ProcessState<S>>,
    /// The data directory, while a process holds it.
    directory: Option<DataDir>,
    pub(super) options: EngineOptions,
    pub(super) config: ShardConfig,
    /// One in this many lease renewals is withheld from readers, which must then ask the shard; 0
    /// disables this.
    pub(super) withholds_one_in: u64,
    /// The number of shards.
    pub(super) shard_count: usize,
    /// The highest version that each region has reached on this host, including versions lost in a
    /// crash.
    versions: BTreeMap<GroupId, u64>,
    /// Resolves the addresses and expected identities of other placement members. Without a
    /// resolver, every process is known.
    resolver: Option<Arc<MemberResolver>>,
    small_disk: Option<small_disk::SmallDisk>,
}

/// The in-memory state of a process, which is lost when it stops.
pub(super) struct ProcessState<S: StateMachine> {
    /// Whether the disk held no groups and no tombstones when the process started.
    pub(super) is_new: bool,
    pub(super) engine: Engine,
    wal: Wal,
    pub(super) shards: Shards<S>,
    next_waiter: u64,
    /// Log writes that are waiting for the sync in progress, each with its shard.
    wal_queue: Vec<(usize, LogWrite)>,
    /// Log writes covered by the sync in progress.
    wal_syncing: Option<Vec<(usize, LogWrite)>>,
    /// Whether log maintenance must run as soon as the sync in progress completes.
    is_maintenance_due: bool,
    /// The time at which the latest sync notification reaches the shard.
    noticed_at: Duration,
    /// The regions in service on this host.
    pub(super) regions: BTreeMap<GroupId, Arc<RegionState>>,
    /// Read index requests that the shard has not answered yet, with the state at the time of each.
    reads: BTreeMap<WaiterId, (GroupId, ReadStart)>,
    /// The regions as seen by the process's services.
    pub(super) directory: Arc<Directory>,
    /// The ends of the journals at which reads wait.
    pub(super) tails: Arc<Tails>,
    pub(super) recordings: Arc<Recordings>,
    /// The groups that this host leads, with their terms.
    pub(super) leads: BTreeMap<GroupId, Term>,
    /// Responses from the shard that have not been collected yet.
    pub(super) outcomes: Vec<(WaiterId, Outcome<S::Reply>)>,
    /// Groups whose range, peers or leader have changed.
    pub(super) changed: Vec<GroupId>,
    next_snapshot: u64,
    flushed: FlushedIndexes,
    /// The tree's change count when it last had no work.
    idle_since: Option<u64>,
    /// Whether a flush of the memtables has been requested.
    flush_wanted: bool,
    /// Whether the log is waiting for space.
    log_is_stuck: bool,
    /// Whether a [`Work::RetryLog`] is scheduled. The log's writer has only one such timer.
    is_log_retry_scheduled: bool,
    /// The processes that have contacted this one, with their start numbers.
    pub(super) roster: Arc<StoreRegistry>,
    /// The liveness of other stores, on which hibernating groups rely.
    liveness: StoreLiveness,
    /// The published leases that other stores extend.
    supported: BTreeMap<GroupId, LeaseCell>,
}

/// A disk fault that may have lost acknowledged data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataLossFault {
    /// A sync failed, and the process wrote a marker and exited (D4).
    FailedSync,
    /// The log was changed or cut in a way that the next start must report (D6).
    DamagedLog,
    /// The last synced frame vanished. The start notices that only if the tree has its entries.
    LostTail,
    /// The process crashed while handling a failed sync, so the marker may or may not exist.
    CrashedAtFailedSync,
}

/// A replica's data, with its applied index and epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) applied: LogIndex,
    pub(super) epoch: RegionEpoch,
    pub(super) pairs: Vec<(Bytes, Bytes)>,
}

/// The reason that a host stopped.
#[derive(Debug)]
pub(super) enum HostError {
    /// The machine reached its crash point.
    Crashed,
    /// A sync failed, and the process exits without retrying it (D4).
    SyncFailed,
    /// The process cannot start for lack of space, descriptors or memory.
    OutOfResources,
    /// The process refuses to start on its data directory.
    Refused(Failure),
    /// An invariant was violated.
    Violation(String),
}

/// A unit of work for a process.
#[derive(Debug)]
pub(super) enum Work {
    /// The shard with this number processes its inbox.
    Run(usize),
    /// A delayed notice of a sync reaches the shard with this number.
    Persisted(usize, PersistToken),
    Tick,
    /// The background threads poll for work.
    Maintenance,
    /// A log sync has completed.
    Synced,
    /// The log retries writes that failed for lack of space.
    RetryLog,
    /// A delayed event is posted to the shard.
    Post(Box<Event>),
    /// Another store's question or answer is read.
    ReadMessage(StoreId, Box<ReadMessage>),
    /// The pool retries a read of log entries that the operating system failed.
    FetchEntries(EntryFetch),
    /// The pool retries a read of values that the operating system failed.
    FetchValues(ValueFetch),
    /// The pool starts a job on key ranges by flushing the memtables.
    Job(Job),
    /// The pool runs a job whose flush has completed. Other writes may have occurred since the
    /// flush.
    JobFlushed(Job),
    /// A store checks which reports to placement are due.
    Report,
    /// The timer of a task expires.
    Timer(u64),
    /// The tasks that another machine has woken run.
    Poll,
}

/// A pool job that changes whole key ranges.
#[derive(Debug)]
pub(super) enum Job {
    Install(Box<SnapshotInstall>),
    /// Deletes the data of a removed peer.
    Destroy(Box<DestroyRequest>),
}

impl<S: StateMachine> Host<S> {
    pub(super) fn new(id: StoreId, random: &mut Prng) -> Host<S> {
        let clock = Clock::generate(random);
        let mut config = ShardConfig::new(id, 0);
        config.log_bytes_max = random.between(2, 64) << 10;
        config.log_bytes_silent_max = config.log_bytes_max / 2;
        config.memory_bytes_max = 4 << 10;
        config.defers_commit_notices = id.0 >= FIRST_STORE;
        config.observe = true;
        config.checks_short_path = true;
        let system = SimEnv::new(id.0);
        system.set_capacity(Some(1 << 40));
        Host {
            id,
            computer: Computer {
                env: SimEnv::new(random.next_u64()),
                system,
                clock,
                paused_until: Duration::ZERO,
                sync_time: Duration::from_micros(random.between(100, 3_000)),
                late_notice_one_in: if random.chance(2) {
                    random.between(2, 20)
                } else {
                    0
                },
                crash_mode: CrashMode::DropUnsynced,
                fails_in_joint: random.chance(2),
                fails_in_jobs: random.chance(2),
                job_ios_max: 20,
                failing_sync: None,
                data_loss: None,
                may_rot: false,
            },
            life: 0,
            running: None,
            directory: None,
            options: options(random),
            config,
            withholds_one_in: 0,
            shard_count: 1,
            versions: BTreeMap::new(),
            resolver: None,
            small_disk: None,
        }
    }

    /// Returns the destination of another process, if this one knows it.
    pub(super) fn destination(&self, store: StoreId) -> Option<Destination> {
        match &self.resolver {
            Some(resolver) => resolver.destination(PeerId(store.0)),
            None => Some(Destination {
                address: String::new(),
                incarnation: None,
                start_number: None,
                process: 0,
            }),
        }
    }

    /// Restricts outgoing messages to the processes that `resolver` knows.
    pub(super) fn resolve_by(&mut self, resolver: Arc<MemberResolver>) {
        self.resolver = Some(resolver);
    }

    /// Makes the first store flush rarely, and crash before an installation has flushed. The others
    /// flush often and keep almost no log for it, so it needs a snapshot after each restart.
    pub(super) fn provoke_snapshots(&mut self) {
        let is_first = self.id.0 == FIRST_STORE;
        self.options.lsm.memtable_bytes_max = if is_first { 64 << 10 } else { 2 << 10 };
        self.config.log_bytes_silent_max = 64;
        self.computer.fails_in_jobs = is_first;
        self.computer.job_ios_max = 3;
    }

    /// Disables the machine's faults that `setup` does not allow.
    pub(super) fn restricted_to(mut self, setup: &Setup) -> Host<S> {
        if !setup.allows("drift") {
            self.computer.clock.remove_drift();
        }
        self.computer.fails_in_joint &= setup.allows("joint");
        self.computer.fails_in_jobs &= setup.allows("crash_in_job");
        if !setup.allows("late_notice") {
            self.computer.late_notice_one_in = 0;
        }
        self
    }

    /// Returns the current reading of the machine's monotonic clock.
    pub(super) fn local_time(&self, context: &Context) -> Duration {
        self.computer.clock.local(context.now())
    }

    /// Starts the process on its open directory, and recovers its state from the disk.
    pub(super) fn start(
        &mut self,
        context: &mut Context,
        factory: impl Fn() -> Factory<S>,
    ) -> Result<(), HostError> {
        let directory = self.directory();
        directory.check_engine().map_err(HostError::Refused)?;
        let identity = directory.identity().expect("it was established");
        context
            .identities
            .on_start(identity, directory.record().starts());
        self.life += 1;
        self.config.seed = self
            .config
            .seed
            .wrapping_mul(31)
            .wrapping_add(self.id.0 + self.life);
        context.invariants.on_restart(self.id);
        context
            .invariants
            .rounds
            .on_clock(self.id, self.computer.clock);
        let is_restart = context.lifetimes.insert(self.id, self.life).is_some();
        if is_restart && self.computer.fails_in_jobs && context.random.chance(4) {
            // Crash during recovery, so that the next recovery may start from a partial one.
            context.report.fault("crash_in_start");
            self.computer
                .crash_at_io(context.random.between(1, 40), self.computer.crash_mode);
        }
        let now = self.local_time(context);
        let recovered = self.recover(context, now, factory);
        if let Err(error) = &recovered {
            context.detail(format_args!("store {} cannot start: {error}", self.id));
        }
        let effects = recovered.map_err(|error| match self.engine_failure(&error) {
            Some(HostError::Violation(_)) if matches!(error, EngineError::Damaged { .. }) => {
                HostError::Refused(tinykv_process::identity::lost_part(&error))
            }
            Some(failure) => failure,
            None => HostError::OutOfResources,
        })?;
        self.claim_engine();
        let first = Duration::from_millis(context.random.below(50));
        context.after(first, self.id, self.life, Work::Tick);
        context.after(first, self.id, self.life, Work::Maintenance);
        for (number, effects) in effects.into_iter().enumerate() {
            self.execute(context, number, effects)?;
        }
        // Recovery has recorded any damage.
        self.computer.data_loss = None;
        Ok(())
    }

    /// Classifies a storage error. It is a crash if the machine reached its crash point, a process
    /// exit if a sync failed, and otherwise a violation.
    pub(super) fn failure(&self, error: &dyn std::fmt::Display) -> HostError {
        match (
            self.computer.env.is_stopped(),
            self.computer.sync_has_failed(),
        ) {
            (true, _) => HostError::Crashed,
            (false, true) => HostError::SyncFailed,
            (false, false) => HostError::Violation(format!("store {}: {error}", self.id)),
        }
    }

    /// Classifies an engine error, or returns `None` if it is transient. Any other error that the
    /// engine would retry counts as a failure, because it eventually costs a real process a
    /// replica.
    pub(super) fn engine_failure(&self, error: &EngineError) -> Option<HostError> {
        let is_over = self.computer.env.is_stopped() || self.computer.sync_has_failed();
        let is_full = matches!(error, EngineError::Wal(WalError::Full { .. }));
        if let Some(disk) = &self.small_disk
            && !is_full
            && is_resource_shortage(error)
        {
            disk.has_run_out.set(true);
        }
        let passes = error.kind() == ErrorKind::Retry && (is_full || is_resource_shortage(error));
        (is_over || !passes).then(|| self.failure(error))
    }

    /// Allocates an id for a request to the shard.
    pub(super) fn next_waiter_id(&mut self) -> Option<WaiterId> {
        let running = self.running.as_mut()?;
        running.next_waiter += 1;
        Some(WaiterId(running.next_waiter))
    }

    /// Returns whether commands are rejected because the log is waiting for space (D8).
    pub(super) fn is_out_of_space(&self) -> bool {
        let running = self.running.as_ref();
        running.is_some_and(|running| running.log_is_stuck)
    }

    /// Gives the log room for seconds of uncommitted entries, as in production. A full log is a fault
    /// that makes a store hand over its leaderships.
    pub(super) fn with_large_log(mut self) -> Self {
        self.options.wal.segments_max = 1_000;
        self
    }

    /// Returns whether the process is down or may have lost acknowledged data.
    pub(super) fn is_down_or_damaged(&self) -> bool {
        self.running.is_none() || self.has_data_loss()
    }

    /// Returns whether the disk has a data-loss fault that the process has detected or soon will.
    pub(super) fn has_data_loss(&self) -> bool {
        self.computer.data_loss.is_some()
            || self.computer.failing_sync.is_some()
            || !self.damaged_groups().is_empty()
    }

    /// Returns the groups whose replica on this host is damaged.
    pub(super) fn damaged_groups(&self) -> Vec<u64> {
        let Some(running) = &self.running else {
            return Vec::new();
        };
        let is_damaged = |group: &GroupId| {
            let status = running.shards.status(*group);
            status.is_some_and(|status| status.damaged)
        };
        let groups = running.shards.groups().filter(is_damaged);
        groups.map(|group| group.0).collect()
    }

    /// Returns the state of a region, if it is in service on this host.
    pub(super) fn region(&self, group: GroupId) -> Option<&Arc<RegionState>> {
        self.running.as_ref()?.regions.get(&group)
    }
}

/// Calls `run` with a reader of the tree for the shard. The shard cannot continue without the
/// result of a read, so a real thread waits for a resource shortage to end. In the simulator, that
/// wait takes no time.
fn with_reader<T>(env: &SimEnv, lsm: &Lsm, run: impl FnOnce(&LsmReader<'_>) -> T) -> T {
    let faults = RefCell::new(Vec::new());
    let retry = |error: &LsmError, failures: u32| {
        let lacks = matches!(error, LsmError::Io { source } if is_shortage(source));
        if lacks {
            faults.borrow_mut().extend(env.clear_faults());
        }
        lacks && failures == 0
    };
    let done = run(&LsmReader::new(lsm, &retry));
    for fault in faults.take() {
        env.inject(fault);
    }
    done
}

/// Calls `read` with the injected system call faults suspended, and then restores them.
pub(super) fn without_faults<T>(env: &SimEnv, read: impl FnOnce() -> T) -> T {
    let faults = env.clear_faults();
    let found = read();
    for fault in faults {
        env.inject(fault);
    }
    found
}

/// Returns engine options with small sizes, so that seconds of simulation cover all the activity of
/// a large store.
fn options(random: &mut Prng) -> EngineOptions {
    EngineOptions {
        wal: WalOptions {
            segment_bytes: 16 << 10 << random.below(3),
            segments_target: random.between(3, 6) as u32,
            // The limit is low enough that writes occasionally wait for a free segment.
            segments_max: 12,
            segments_spare: 1,
        },
        lsm: LsmOptions {
            memtable_bytes_max: random.between(2, 64) << 10,
            block_bytes: 256 << random.below(4),
            cache_bytes_max: random.between(1, 64) << 10,
            level_base_bytes: 16 << 10,
            table_bytes_max: 8 << 10,
            ..LsmOptions::default()
        },
    }
}
