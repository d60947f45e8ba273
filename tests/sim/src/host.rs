//! A simulated machine with one process of production code on it: `Shard` and `Engine` (log and
//! tree) under any state machine. A store is one, a member of the placement group another.
//!
//! This file is its life and death; the modules below are what the threads of a real process do,
//! one event at a time, in the order the driver demands.

mod changes;
mod clock;
mod computer;
mod log;
mod outside;
mod recovery;
mod snapshot;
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
use tinykv_node::storage::fatal_errors::will_pass;
use tinykv_node::storage::flushed::FlushedIndexes;
use tinykv_node::transport::{Destination, Roster};
use tinykv_placement::core::MemberResolver;
use tinykv_raft::{GroupId, LogIndex, PeerId, Term};
use tinykv_replica::{
    Destroy, EntryFetch, Event, Factory, LogWrite, LsmReader, Outcome, RegionEpoch, RegionState,
    Shard, ShardConfig, SnapshotInstall, StateMachine, StoreId, StoreLiveness, ValueFetch,
    WaiterId,
};
use tinykv_wal::{Wal, WalError, WalOptions};

use super::envelope::destination;
use super::event::Context;
use super::invariants::Asked;
use super::setup::Setup;
use super::store::FIRST_STORE;

pub(super) use clock::Clock;
pub(super) use computer::Computer;

/// From an event in the inbox to the run that takes it.
const RUN_DELAY: Duration = Duration::from_micros(20);
/// How long a read from disk takes.
const FETCH_DELAY: Duration = Duration::from_micros(200);
/// How often the background threads of a process look for work.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);

/// One process and its machine.
pub(super) struct Host<S: StateMachine> {
    /// Its address, and the store id its peers live under.
    pub(super) id: StoreId,
    pub(super) computer: Computer,
    /// Counts starts: what was scheduled for an earlier life is ignored.
    pub(super) life: u64,
    pub(super) running: Option<Running<S>>,
    pub(super) options: EngineOptions,
    pub(super) config: ShardConfig,
    /// One renewal of a lease in so many withholds it from readers, who have to ask the shard; 0: none.
    pub(super) withholds_one_in: u64,
    /// The version a region reached here in any life, whatever the disk kept of it.
    versions: BTreeMap<GroupId, u64>,
    /// Where other members of placement are, and who they have to be. Without it all are found.
    resolver: Option<Arc<MemberResolver>>,
}

/// What is gone when the process is.
pub(super) struct Running<S: StateMachine> {
    /// Whether no group lives or ever lived on the disk that it started on.
    pub(super) is_new: bool,
    pub(super) engine: Engine,
    wal: Wal,
    pub(super) shard: Shard<S>,
    inbox: Vec<Event>,
    /// A run is scheduled.
    run_scheduled: bool,
    next_waiter: u64,
    /// Work for the log that waits for the sync under way.
    wal_queue: Vec<LogWrite>,
    /// What the sync under way covers.
    wal_syncing: Option<Vec<LogWrite>>,
    /// The log is to be maintained as soon as its thread has synced.
    is_maintenance_due: bool,
    /// When the last notice that the log is durable reaches the shard.
    noticed_at: Duration,
    /// Regions in service here.
    pub(super) regions: BTreeMap<GroupId, Arc<RegionState>>,
    /// When leave to read was asked for that the shard has yet to give.
    reads: BTreeMap<WaiterId, (GroupId, Asked)>,
    /// As the services of a process see them.
    pub(super) directory: Arc<Directory>,
    /// Groups led from here, and in which term.
    pub(super) leads: BTreeMap<GroupId, Term>,
    /// Answers that nobody has taken yet.
    pub(super) outcomes: Vec<(WaiterId, Outcome<S::Reply>)>,
    /// Groups that have changed: a new range, other peers, another leader.
    pub(super) changed: Vec<GroupId>,
    next_snapshot: u64,
    flushed: FlushedIndexes,
    /// The changes of the tree after which it last had nothing to do.
    idle_since: Option<u64>,
    /// Somebody waits for what is in memory to be flushed.
    flush_wanted: bool,
    /// The log waits for space.
    log_is_stuck: bool,
    /// Who spoke to this process, and by which start.
    roster: Roster,
    /// Which other stores live, for groups that sleep.
    liveness: StoreLiveness,
}

/// How a disk broke its word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hurt {
    /// A sync failed: the process left a mark and ended (D4).
    FailedSync,
    /// A bit of the log turned over below the watermark (D6).
    DamagedLog,
    /// It crashed while it dealt with a sync that had failed: it may have left the mark.
    CrashedAtFailedSync,
}

/// What a replica holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) applied: LogIndex,
    pub(super) epoch: RegionEpoch,
    pub(super) pairs: Vec<(Bytes, Bytes)>,
}

/// Why a machine stopped working.
#[derive(Debug)]
pub(super) enum HostError {
    /// It reached its crash point.
    Crashed,
    /// A sync failed: the process ends and does not try again (D4).
    SyncFailed,
    /// It lacks space, descriptors or memory, so it cannot start.
    Lacking,
    /// It should never have happened.
    Violation(String),
}

/// What there is to do for a process.
#[derive(Debug)]
pub(super) enum Work {
    /// The shard takes what is in its inbox.
    Run,
    Tick,
    /// The background threads look for work.
    Maintenance,
    /// The sync of the log came back.
    Synced,
    /// The log tries again to write what found no space.
    RetryLog,
    /// Something happened, late.
    Post(Box<Event>),
    /// The pool reads again what the operating system refused to read.
    FetchEntries(EntryFetch),
    /// The same of values.
    FetchValues(ValueFetch),
    /// The pool does something to ranges: first everything in memory is flushed.
    Job(Job),
    /// Everything in memory was flushed for it; others may have written since.
    JobFlushed(Job),
    /// A store looks which reports to placement are due.
    Report,
    /// A task of a placement member has waited long enough.
    Timer(u64),
}

/// Work of the pool that changes whole ranges.
#[derive(Debug)]
pub(super) enum Job {
    Install(Box<SnapshotInstall>),
    /// Drops the data of a dead peer.
    Destroy(Box<Destroy>),
}

impl<S: StateMachine> Host<S> {
    pub(super) fn new(id: StoreId, random: &mut Prng) -> Host<S> {
        let clock = Clock::draw(random);
        let mut config = ShardConfig::new(id, 0);
        config.log_bytes_max = random.between(2, 64) << 10;
        config.log_bytes_silent_max = config.log_bytes_max / 2;
        config.memory_bytes_max = 4 << 10;
        config.defers_commit_notices = id.0 >= FIRST_STORE;
        config.observe = true;
        Host {
            id,
            computer: Computer {
                env: SimEnv::new(random.next_u64()),
                clock,
                paused_until: Duration::ZERO,
                sync_time: Duration::from_micros(random.between(100, 3_000)),
                late_notice_one_in: match random.chance(2) {
                    true => random.between(2, 20),
                    false => 0,
                },
                crash_mode: CrashMode::DropUnsynced,
                fails_in_joint: random.chance(2),
                fails_in_jobs: random.chance(2),
                failing_sync: None,
                hurt: None,
            },
            life: 0,
            running: None,
            options: options(random),
            config,
            withholds_one_in: 0,
            versions: BTreeMap::new(),
            resolver: None,
        }
    }

    /// Where another process is, if this one knows.
    pub(super) fn destination(&self, store: StoreId) -> Option<Destination> {
        match &self.resolver {
            Some(resolver) => resolver.destination(PeerId(store.0)),
            None => Some(destination(store)),
        }
    }

    /// From now on it speaks to nobody whom this does not find.
    pub(super) fn resolve_by(&mut self, resolver: Arc<MemberResolver>) {
        self.resolver = Some(resolver);
    }

    /// Takes from the machine what the setup does not allow.
    pub(super) fn limited(mut self, setup: &Setup) -> Host<S> {
        if !setup.allows("drift") {
            self.computer.clock.steady();
        }
        self.computer.fails_in_joint &= setup.allows("joint");
        self.computer.fails_in_jobs &= setup.allows("crash_in_job");
        if !setup.allows("late_notice") {
            self.computer.late_notice_one_in = 0;
        }
        self
    }

    /// Its own monotonic clock.
    pub(super) fn local(&self, context: &Context) -> Duration {
        self.computer.clock.local(context.now())
    }

    /// Starts the process on what the disk holds.
    pub(super) fn start(
        &mut self,
        context: &mut Context,
        factory: Factory<S>,
    ) -> Result<(), HostError> {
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
        context.lives.insert(self.id, self.life);
        if self.life > 1 && self.computer.fails_in_jobs && context.random.chance(4) {
            // Recovery is repeated, perhaps on what its first attempt has left.
            context.report.fault("crash_in_start");
            self.computer
                .crash_at_io(context.random.between(1, 40), self.computer.crash_mode);
        }
        let now = self.local(context);
        let recovered = self.recover(context, now, factory);
        let effects = recovered.map_err(|error| match self.engine_failure(&error) {
            Some(failure) => failure,
            None => HostError::Lacking,
        })?;
        let first = Duration::from_millis(context.random.below(50));
        context.after(first, self.id, self.life, Work::Tick);
        context.after(first, self.id, self.life, Work::Maintenance);
        self.carry_out(context, effects)?;
        // What is damaged is on record from now on.
        self.computer.hurt = None;
        Ok(())
    }

    /// An error of the storage layers is a crash if the machine reached its crash point, and the
    /// end of the process if a sync failed.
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

    /// The same of an error of the engine; `None` if it will pass. Any other that the engine would have
    /// tried again costs a real process a replica in the end.
    pub(super) fn engine_failure(&self, error: &EngineError) -> Option<HostError> {
        let is_over = self.computer.env.is_stopped() || self.computer.sync_has_failed();
        let is_full = matches!(error, EngineError::Wal(WalError::Full { .. }));
        let passes = error.kind() == ErrorKind::Retry && (is_full || will_pass(error));
        (is_over || !passes).then(|| self.failure(error))
    }

    /// A name for somebody who waits.
    pub(super) fn waiter(&mut self) -> Option<WaiterId> {
        let running = self.running.as_mut()?;
        running.next_waiter += 1;
        Some(WaiterId(running.next_waiter))
    }

    /// Whether commands are refused because the log waits for space (D8).
    pub(super) fn is_out_of_space(&self) -> bool {
        let running = self.running.as_ref();
        running.is_some_and(|running| running.log_is_stuck)
    }

    /// Whether what was acknowledged here may be lost.
    pub(super) fn is_hurt(&self) -> bool {
        self.running.is_none() || self.broke_its_word()
    }

    /// Whether its disk broke its word in a way that it knows of, or soon will.
    pub(super) fn broke_its_word(&self) -> bool {
        self.computer.hurt.is_some()
            || self.computer.failing_sync.is_some()
            || !self.damaged().is_empty()
    }

    /// Groups whose replica here is damaged.
    pub(super) fn damaged(&self) -> Vec<u64> {
        let Some(running) = &self.running else {
            return Vec::new();
        };
        let is_damaged = |group: &GroupId| {
            let status = running.shard.status(*group);
            status.is_some_and(|status| status.damaged)
        };
        let groups = running.shard.groups().filter(is_damaged);
        groups.map(|group| group.0).collect()
    }

    /// A region in service here.
    pub(super) fn region(&self, group: GroupId) -> Option<&Arc<RegionState>> {
        self.running.as_ref()?.regions.get(&group)
    }
}

/// Has the shard run over the tree. It cannot go on without an answer, so its thread waits until the
/// machine has what a read lacks. Here that takes no time.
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

/// Reads of a machine as if nothing were refused; what is refused goes on as it was.
pub(super) fn without_faults<T>(env: &SimEnv, read: impl FnOnce() -> T) -> T {
    let faults = env.clear_faults();
    let found = read();
    for fault in faults {
        env.inject(fault);
    }
    found
}

/// Small sizes, so that everything that happens in a large store happens here within seconds.
fn options(random: &mut Prng) -> EngineOptions {
    EngineOptions {
        wal: WalOptions {
            segment_bytes: 16 << 10 << random.below(3),
            segments_target: random.between(3, 6) as u32,
            // So few that writes have to wait for room now and then.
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
