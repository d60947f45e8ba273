//! Chaos tests: injects faults into a cluster of real processes under load, one nemesis at a time,
//! and checks the clients' history for linearizability.
//!
//! Three placement members and five stores each run on a named host of a private
//! [`Network`]. A nemesis injects faults repeatedly. After the
//! last fault is repaired, all regions must accept writes within a time limit, every key is read
//! once more, the cluster must become fully replicated, and the history must be linearizable. A run
//! also fails if too few operations succeeded or the faults had no observable effect, because it
//! would prove nothing. Change feeds of the raw and the transactional keys are checked throughout.
//!
//! [`run_combined`] instead mixes the nemeses, on two sites with all features switched on.
//!
//! A run removes its namespaces, mounts, processes and files, even after a panic or a signal. If it
//! is killed, the next run removes its files. Nemeses that the host cannot support are reported as
//! skipped.

mod auditor;
mod combined;
mod contents;
mod copier;
mod ctl;
mod disk;
mod fleet;
mod judge;
mod load;
mod nemesis;
mod redis_client;
mod serializability;
mod tellers;
mod topology;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tinykv_env::Prng;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

pub use auditor::AuditReport;
pub use combined::CombinedReport;
pub use copier::CopyReport;
pub use judge::Report;
pub use nemesis::Nemesis;

use crate::Placements;
use crate::draw::AllocationLoad;
use crate::health::{wait_until_healthy, wait_until_replicated};
use crate::network::{self, Host, Network};
use crate::operator::split;
use tinykv_checker::{self as checker, Action};

use auditor::Auditor;
use copier::{Copier, Writers};
use ctl::Ctl;
use fleet::{Fleet, STORES};
use load::{DISK_FULL, History, Load, PARTS, probe_key, split_keys};
use nemesis::{FaultContext, FaultStats, Victims};
use redis_client::{ORDER, PYTHON_VARIABLE, RedisClient, TRANSFERS};
use serializability::Serializability;
use tellers::Tellers;
use topology::Topology;

/// Timeout for the cluster to become fully replicated, before and after the faults.
const REPLICATION_TIMEOUT: Duration = Duration::from_mins(2);
/// Timeout for the initial splits.
const SPLIT_TIMEOUT: Duration = Duration::from_mins(1);
/// Pause between allocations of timestamps and ids.
const ALLOCATION_PAUSE: Duration = Duration::from_millis(50);
/// Pause between attempts to write to a disk that was full.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A nemesis that has not met its targets in time continues for up to its planned duration plus
/// this margin.
const OVERTIME_MAX: Duration = Duration::from_mins(1);
/// A timestamp that is this far ahead of the wall clock indicates a clock jump.
const AHEAD_MS_MIN: u64 = 30_000;

/// Minimum number of successful operations per second of a nemesis's planned duration. On a slow
/// machine, the nemesis runs longer to reach this number.
pub const SUCCEEDED_PER_SECOND_MIN: u64 = 20;

/// Options of a chaos run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The nemeses to run, in order.
    pub nemeses: Vec<Nemesis>,
    /// Total duration of fault injection, divided equally among the nemeses.
    pub time: Duration,
    /// Seed for all random choices.
    pub seed: u64,
    /// Directory in which to keep histories and logs; `None` discards them.
    pub keep: Option<PathBuf>,
    /// Every region must accept a write within this time after the last fault.
    pub recovery_limit: Duration,
    /// Upper limit on the randomly chosen duration of a fault.
    pub fault_time_max: Duration,
    /// Timeout for the whole run.
    pub limit: Duration,
}

/// The outcome of a run.
#[derive(Debug)]
pub enum RunOutcome<T> {
    /// The host cannot run chaos tests, for the given reason.
    Skipped(String),
    /// The run was stopped by SIGINT or SIGTERM.
    Interrupted,
    /// All checks passed.
    Done(T),
}

/// The reports of the nemeses that ran, and the nemeses that the host cannot support, with reasons.
pub type Reports = (Vec<Report>, Vec<(Nemesis, String)>);

/// Runs the chaos tests, using `binary` for every role. Calls `on_report` after each nemesis that
/// passes.
///
/// The calling thread remains in the run's network namespace, which has no route to other networks.
///
/// # Errors
/// A check failed. The message includes the logs.
pub fn run(
    binary: &Path,
    options: &Options,
    on_report: impl FnMut(&Report) -> Result<(), String>,
) -> Result<RunOutcome<Reports>, String> {
    in_new_network(options, async |network| {
        run_all(binary, options, network, on_report).await
    })
}

/// Runs two sites with all features switched on, which begin with the program `old` and are upgraded to
/// `new`. Those of the nemeses that suit such sites take turns. Prints the events as they happen.
///
/// The calling thread remains in the run's network namespace, as with [`run`].
///
/// # Errors
/// A check failed. The message includes the logs.
pub fn run_combined(
    old: &Path,
    new: &Path,
    options: &Options,
) -> Result<RunOutcome<CombinedReport>, String> {
    if let Some(reason) = combined::missing_requirement() {
        return Ok(RunOutcome::Skipped(reason));
    }
    in_new_network(options, async |network| {
        Box::pin(combined::run([old, new], options, network)).await
    })
}

/// Moves the calling thread into a new network, and runs `work` until its timeout or a signal.
fn in_new_network<T>(
    options: &Options,
    work: impl AsyncFnOnce(&mut Network) -> Result<T, String>,
) -> Result<RunOutcome<T>, String> {
    disk::remove_leftovers();
    if let Some(reason) = network::missing_requirement() {
        return Ok(RunOutcome::Skipped(reason));
    }
    let mut network = Network::enter().map_err(|error| error.to_string())?;
    // The clients run on their own thread, so that the nemesis's blocking commands do not delay
    // them. The thread is created here to inherit the network namespace.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|error| error.to_string())?;
    runtime.block_on(async {
        let failed = |error: std::io::Error| error.to_string();
        let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
        tokio::select! {
            done = work(&mut network) => done.map(RunOutcome::Done),
            () = sleep(options.limit) => Err(format!("not done within {:?}", options.limit)),
            _ = terminate.recv() => Ok(RunOutcome::Interrupted),
            _ = interrupt.recv() => Ok(RunOutcome::Interrupted),
        }
    })
}

async fn run_all(
    binary: &Path,
    options: &Options,
    network: &mut Network,
    mut on_report: impl FnMut(&Report) -> Result<(), String>,
) -> Result<Reports, String> {
    let lack = |nemesis: &Nemesis| nemesis.missing_requirement().map(|lack| (*nemesis, lack));
    let skipped: Vec<(Nemesis, String)> = options.nemeses.iter().filter_map(lack).collect();
    let able = options
        .nemeses
        .iter()
        .filter(|nemesis| nemesis.missing_requirement().is_none());
    let able: Vec<Nemesis> = able.copied().collect();
    let share = options.time / able.len().max(1) as u32;
    let mut random = Prng::new(options.seed);
    let mut reports = Vec::new();
    for nemesis in able {
        let mut random = random.fork();
        let wants = nemesis.requirements();
        let mut fleet = Fleet::plan(binary, network, Host::Own, &wants, &mut random)?;
        fleet.cluster.start_all().map_err(|it| it.to_string())?;
        let history = History::new();
        let mut run = Run {
            options,
            nemesis,
            network,
            fleet: &mut fleet,
            history: &history,
            random,
            fired: FaultStats::new(),
        };
        let done = run.execute(share).await;
        let name = nemesis.name();
        save_artifacts(options, &name, &fleet, &history)?;
        let report = done.map_err(|p| format!("{name}: {p}\n{}", fleet.cluster.logs()))?;
        on_report(&report)?;
        reports.push(report);
    }
    Ok((reports, skipped))
}

/// Copies the history and the logs to the directory `name` in `options.keep`, if that is set.
fn save_artifacts(
    options: &Options,
    name: &str,
    fleet: &Fleet,
    history: &History,
) -> Result<(), String> {
    let Some(dir) = &options.keep else {
        return Ok(());
    };
    let dir = dir.join(name);
    let copy = || -> std::io::Result<()> {
        std::fs::create_dir_all(&dir)?;
        let text = checker::print(&history.operations());
        std::fs::write(dir.join("history.jsonl"), text)?;
        for entry in std::fs::read_dir(fleet.cluster.log_dir())? {
            let path = entry?.path();
            if let Some(name) = path.file_name().filter(|_| path.is_file()) {
                std::fs::copy(&path, dir.join(name))?;
            }
        }
        Ok(())
    };
    copy().map_err(|error| format!("{}: {error}", dir.display()))
}

/// The state of a run with one nemesis.
struct Run<'a> {
    options: &'a Options,
    nemesis: Nemesis,
    network: &'a mut Network,
    fleet: &'a mut Fleet,
    history: &'a Arc<History>,
    random: Prng,
    fired: FaultStats,
}

impl Run<'_> {
    async fn execute(&mut self, time: Duration) -> Result<Report, String> {
        let placements = self.fleet.cluster.placements();
        wait_until_replicated(&placements, STORES, REPLICATION_TIMEOUT).await?;
        let borders = split_keys();
        let at: Vec<&str> = borders.iter().map(String::as_str).collect();
        split(&placements, &at, SPLIT_TIMEOUT).await?;
        wait_until_replicated(&placements, STORES, REPLICATION_TIMEOUT).await?;

        let feed_failed = |error| format!("change feed: {error}");
        let copier = Copier::start(
            Ctl::of(&self.fleet.cluster),
            self.history,
            self.random.fork(),
        );
        let auditor = Box::pin(Auditor::start(&placements, self.random.fork()));
        let (copier, auditor) = tokio::try_join!(copier, auditor).map_err(feed_failed)?;
        let drawing = AllocationLoad::start(&placements, ALLOCATION_PAUSE);
        let load = Load::start(&placements, self.history, &mut self.random);
        let tellers = Tellers::start(&placements, 0, &mut self.random).await?;
        let serializability =
            Box::pin(Serializability::start(&placements, 0, &mut self.random)).await?;
        let redis_clients = self.start_redis_clients()?;
        let topology = Topology::start(&placements, self.history, self.random.fork());
        let begin = Instant::now();
        let succeeded_min = time.as_secs() * SUCCEEDED_PER_SECOND_MIN;
        self.inject_for(time, succeeded_min, &drawing).await?;
        let struck = begin.elapsed();

        let recovery = self.recover(&placements).await?;
        let changes = topology.stop().await?;
        load.stop(&placements).await?;
        let transactions = Box::pin(tellers.stop(&placements)).await?;
        let serializable = Box::pin(serializability.stop(&placements)).await?;
        let (transfers, pipelines) = match redis_clients {
            Some([transfers, order]) => (Some(transfers.stop().await?), Some(order.stop().await?)),
            None => (None, None),
        };
        let operations = self.history.operations();
        let feeds = tokio::try_join!(copier.stop(Writers::Stopped), Box::pin(auditor.stop()));
        let (copy, audit) = feeds.map_err(feed_failed)?;
        let whole = wait_until_replicated(&placements, STORES, REPLICATION_TIMEOUT).await?;
        for node in self.fleet.cluster.nodes() {
            wait_until_healthy(self.fleet.cluster.address(node), REPLICATION_TIMEOUT).await?;
        }
        let drawn = drawing.stop().await?;
        self.record_observed_faults(drawn.ahead_ms_max);
        judge::check_run(judge::Evidence {
            nemesis: self.nemesis,
            succeeded_min,
            struck,
            recovery,
            transactions,
            serializable,
            transfers,
            pipelines,
            copy,
            audit,
            changes,
            regions: whole.regions_total,
            allocations: drawn,
            fired: std::mem::take(&mut self.fired),
            refusals: self.history.refusals(),
            operations,
        })
    }

    /// Starts the transfers and the pipelines by redis-py. Reports a skip and returns `None` if Python is not
    /// configured.
    fn start_redis_clients(&self) -> Result<Option<[RedisClient; 2]>, String> {
        if std::env::var_os(PYTHON_VARIABLE).is_none() {
            let reason = format!("{PYTHON_VARIABLE} is not set");
            crate::skip("transfers and pipelines by redis-py", &reason);
            return Ok(None);
        }
        let stores = self.fleet.cluster.resp().iter();
        let urls = Vec::from_iter(stores.map(|address| format!("redis://{address}")));
        let start = |source| RedisClient::start(source, &urls);
        Ok(Some([start(TRANSFERS)?, start(ORDER)?]))
    }

    /// Injects faults for `time`. Then continues, up to a limit, until every required fault has
    /// fired and enough operations have succeeded.
    async fn inject_for(
        &mut self,
        time: Duration,
        succeeded_min: u64,
        drawing: &AllocationLoad,
    ) -> Result<(), String> {
        let end = Instant::now() + time;
        let late = end + time + OVERTIME_MAX;
        let is_done = |run: &Self| run.has_fired() && run.history.succeeded() >= succeeded_min;
        while Instant::now() < end || (Instant::now() < late && !is_done(self)) {
            // This pause lets the clients make progress between faults. It is part of the schedule,
            // not a wait for a condition.
            let pause = Duration::from_millis(self.random.between(300, 2_500));
            sleep(pause.min(self.options.fault_time_max)).await;
            let mut scene = FaultContext {
                fleet: self.fleet,
                network: self.network,
                random: &mut self.random,
                fired: &mut self.fired,
                history: self.history,
                fault_time_max: self.options.fault_time_max,
                victims: Victims::All,
            };
            self.nemesis.inject(&mut scene).await?;
            self.record_observed_faults(drawing.ahead_ms_max());
            self.fleet.check_running(None)?;
        }
        Ok(())
    }

    /// Records the faults that are only observable through their effect on clients.
    fn record_observed_faults(&mut self, ahead_ms_max: u64) {
        if ahead_ms_max > AHEAD_MS_MIN {
            self.fired.insert("timestamps_ahead", ahead_ms_max);
        }
        if let Some(full) = self.history.refusals().get(DISK_FULL) {
            self.fired.insert(DISK_FULL, *full);
        }
    }

    fn has_fired(&self) -> bool {
        let must = self.nemesis.required_counters();
        must.iter().all(|what| self.fired.contains_key(what))
    }

    /// Returns the time until every part of the key space accepts a write.
    async fn recover(&self, placements: &Placements) -> Result<Duration, String> {
        let begin = Instant::now();
        let client = placements.raw_client(self.options.recovery_limit);
        let mut writes = JoinSet::new();
        for part in 0..PARTS {
            let (client, history) = (client.clone(), Arc::clone(self.history));
            let limit = self.options.recovery_limit;
            writes.spawn(async move {
                let key = probe_key(part);
                loop {
                    let action = Action::Put(format!("after-{part}"));
                    let outcome = history.call(&client, 1_000 + part, &key, action).await;
                    // A store reports a full disk until it next checks its free space.
                    // On a slow machine, a late election can leave a write undetermined.
                    if outcome == checker::Outcome::Done || begin.elapsed() >= limit {
                        return (key, outcome);
                    }
                    sleep(POLL_INTERVAL).await;
                }
            });
        }
        while let Some(written) = writes.join_next().await {
            let (key, outcome) = written.map_err(|error| error.to_string())?;
            if outcome != checker::Outcome::Done {
                let limit = self.options.recovery_limit;
                return Err(format!("{key} took no write within {limit:?}: {outcome:?}"));
            }
        }
        Ok(begin.elapsed())
    }
}
