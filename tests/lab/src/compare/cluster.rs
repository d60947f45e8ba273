//! Compares three TinyKV stores with three etcd members, and with single servers of Redis, Valkey
//! and Kvrocks.
//!
//! In each round, every system starts empty on the same disk and runs the same workloads, with the
//! same number of callers and the same keys and values. Each caller makes one call, or one
//! pipeline, at a time. Writes are acknowledged once they are synced, on a majority of the replicas
//! if there are three. Reads see the latest write. Only one system runs at a time.

mod data;
mod disk;
mod etcd;
mod load;
mod pipeline;
mod redis;
mod system;
mod tinykv;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use crate::etcd::Etcd;
use crate::processes::{self, CommandLogger};
use data::Data;
pub(crate) use load::{Measurements, Operation, Workload};
use system::System;
pub(crate) use system::SystemKind;

/// Size of a value, in bytes.
const VALUE_BYTES: usize = 100;

const fn work(operation: Operation, callers: usize) -> Workload {
    Workload { operation, callers }
}

/// All workloads, in the order in which they run.
pub(crate) const PLAN: [Workload; 12] = [
    work(Operation::Put, 1),
    work(Operation::Put, 64),
    work(Operation::Put, 256),
    work(Operation::Get, 64),
    work(Operation::Get, 256),
    work(Operation::PipelinedGet, 64),
    work(Operation::SharedGet, 64),
    work(Operation::YcsbA, 64),
    work(Operation::Scan, 16),
    work(Operation::Commit, 1),
    work(Operation::Commit, 64),
    work(Operation::Exchange, 64),
];

/// The pairs of systems whose results are divided, the first by the second.
const PAIRS: [[SystemKind; 2]; 8] = [
    [SystemKind::Tinykv, SystemKind::Etcd],
    [SystemKind::Resp, SystemKind::Redis],
    [SystemKind::Resp, SystemKind::Valkey],
    [SystemKind::Resp, SystemKind::Kvrocks],
    [SystemKind::RespLocal, SystemKind::Redis],
    [SystemKind::RespLocal, SystemKind::Valkey],
    [SystemKind::RespLocal, SystemKind::Kvrocks],
    [SystemKind::Regions1000, SystemKind::Regions3],
];

/// The settings of a comparison.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The systems to measure.
    pub systems: Vec<SystemKind>,
    /// The workloads to run, in the order of [`PLAN`].
    pub works: Vec<Workload>,
    /// The executable that runs every TinyKV role.
    pub binary: PathBuf,
    /// The etcd executable.
    pub etcd: PathBuf,
    /// Number of connections to etcd, shared by the callers.
    pub etcd_connections: usize,
    /// The Redis executable.
    pub redis: PathBuf,
    /// The Valkey executable.
    pub valkey: PathBuf,
    /// The Kvrocks executable.
    pub kvrocks: PathBuf,
    /// Directory for all temporary data.
    pub dir: PathBuf,
    /// Number of keys to preload.
    pub keys: u64,
    /// Unmeasured warm-up time before each workload.
    pub warm_up: Duration,
    /// Measured duration of each workload.
    pub duration: Duration,
    /// Number of rounds, whose medians are reported.
    pub rounds: usize,
}

/// The results of one combination of system and client.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Outcome {
    /// The system and client.
    pub system: SystemKind,
    /// Results per workload; `None` if the system does not support the operation.
    pub figures: Vec<Option<Measurements>>,
    /// Memory of the system's largest process after all workloads, excluding file-mapped pages.
    pub memory_bytes: u64,
}

/// The median results over all rounds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Comparison {
    /// The workloads, in the same order as the results.
    pub works: Vec<Workload>,
    /// Results per system, without the systems whose program is missing.
    pub systems: Vec<Outcome>,
    /// Ratios for each pair of systems that was measured.
    pub ratios: Vec<Ratios>,
    /// Time to write 4 KiB and `fdatasync` it, in microseconds.
    pub fdatasync_us: u64,
}

/// The results of one system divided by those of another.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Ratios {
    /// The dividend and the divisor.
    pub systems: [SystemKind; 2],
    /// Ratios per workload; `None` unless both systems support the operation.
    pub ratios: Vec<Option<Ratio>>,
}

/// The ratios for one workload.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Ratio {
    /// Ratio of calls per second.
    pub calls: f64,
    /// Ratio of 99th percentile latencies.
    pub p99: f64,
}

/// Runs the workloads on each system in turn, in every round. A system whose program is missing is
/// reported and skipped. `tell` receives the command lines of third-party programs.
///
/// # Errors
/// A system does not start, or a call failed.
pub(crate) async fn compare(
    settings: &Settings,
    tell: CommandLogger,
) -> Result<Comparison, String> {
    let mut kinds = settings.systems.clone();
    kinds.retain(|kind| is_installed(*kind, settings));
    let data = Arc::new(Data::new(settings.keys, VALUE_BYTES));
    let (mut rounds, mut syncs) = (Vec::new(), Vec::new());
    for round in 0..settings.rounds {
        let tell: CommandLogger = if round == 0 { tell } else { |_| {} };
        syncs.push(disk::fdatasync_us(&settings.dir)?);
        let mut outcomes = Vec::new();
        for &kind in &kinds {
            outcomes.push(Box::pin(start_and_measure(kind, &data, settings, tell)).await?);
        }
        rounds.push(outcomes);
    }
    let systems: Vec<Outcome> = (0..kinds.len())
        .map(|at| median_outcome(rounds.iter().map(|round| &round[at]).collect()))
        .collect();
    let ratios = PAIRS
        .into_iter()
        .filter_map(|pair| pair_ratios(&systems, pair));
    Ok(Comparison {
        works: settings.works.clone(),
        ratios: ratios.collect(),
        systems,
        fdatasync_us: median(syncs),
    })
}

fn is_installed(kind: SystemKind, settings: &Settings) -> bool {
    let (program, remedy) = match kind {
        SystemKind::Etcd => (&settings.etcd, crate::etcd::INSTALL_HINT),
        SystemKind::Redis => (&settings.redis, redis::INSTALL_HINT),
        SystemKind::Valkey => (&settings.valkey, redis::VALKEY_INSTALL_HINT),
        SystemKind::Kvrocks => (&settings.kvrocks, redis::KVROCKS_INSTALL_HINT),
        _ => return true,
    };
    let checked = processes::check(program, remedy);
    checked
        .inspect_err(|problem| tinykv_harness::skip(kind.title(), problem))
        .is_ok()
}

async fn start_and_measure(
    kind: SystemKind,
    data: &Arc<Data>,
    settings: &Settings,
    tell: CommandLogger,
) -> Result<Outcome, String> {
    match kind {
        SystemKind::Tinykv => measure(kind, tinykv::native(settings).await?, data, settings).await,
        SystemKind::Etcd => {
            let connections = settings.etcd_connections;
            let system = Etcd::start(&settings.etcd, &settings.dir, connections, tell).await?;
            measure(kind, system, data, settings).await
        }
        SystemKind::TikvClient => {
            let system = tinykv::by_tikv_client(settings).await?;
            measure(kind, system, data, settings).await
        }
        SystemKind::Resp | SystemKind::RespLocal => {
            let system = match kind {
                SystemKind::Resp => tinykv::by_resp(settings).await?,
                _ => tinykv::by_resp_at_leader(settings).await?,
            };
            measure(kind, system, data, settings).await
        }
        SystemKind::Redis | SystemKind::Valkey | SystemKind::Kvrocks => {
            let (program, durability) = match kind {
                SystemKind::Redis => (&settings.redis, redis::SYNC_ALWAYS),
                SystemKind::Valkey => (&settings.valkey, redis::SYNC_ALWAYS),
                _ => (&settings.kvrocks, redis::KVROCKS_SYNC_ALWAYS),
            };
            let system = redis::start(program, durability, settings, tell).await?;
            measure(kind, system, data, settings).await
        }
        SystemKind::Regions3 | SystemKind::Regions1000 => {
            let regions = match kind {
                SystemKind::Regions3 => 3,
                _ => 1_000,
            };
            let system = tinykv::fixed_regions(settings, regions).await?;
            measure(kind, system, data, settings).await
        }
    }
}

async fn measure<S: System>(
    kind: SystemKind,
    system: S,
    data: &Arc<Data>,
    settings: &Settings,
) -> Result<Outcome, String> {
    let failed = |problem: String| format!("{}\n{}: {problem}", system.logs(), kind.title());
    data.fill(&system).await.map_err(failed)?;
    let mut figures = Vec::new();
    let mut has_begun = false;
    for &work in &settings.works {
        let is_possible = match work.operation {
            Operation::Scan => S::IS_ORDERED,
            Operation::Commit | Operation::Exchange => S::IS_TRANSACTIONAL,
            Operation::PipelinedGet | Operation::SharedGet => system.resp_address().is_some(),
            _ => true,
        };
        let is_transaction = matches!(work.operation, Operation::Commit | Operation::Exchange);
        if !has_begun && is_possible && is_transaction {
            has_begun = true;
            let (pairs, middle) = data.halves();
            system
                .begin_transactions(&pairs, &middle)
                .await
                .map_err(failed)?;
        }
        figures.push(match is_possible {
            true => Some(
                load::run(&system, work, data, settings)
                    .await
                    .map_err(failed)?,
            ),
            false => None,
        });
    }
    let mut memory_bytes = 0;
    for process in system.processes() {
        memory_bytes = memory_bytes.max(processes::memory_bytes(process)?);
    }
    Ok(Outcome {
        system: kind,
        figures,
        memory_bytes,
    })
}

fn median_outcome(rounds: Vec<&Outcome>) -> Outcome {
    let figures = (0..rounds[0].figures.len()).map(|at| {
        let figures: Option<Vec<Measurements>> =
            rounds.iter().map(|round| round.figures[at]).collect();
        figures.map(|all| Measurements {
            per_second: median(all.iter().map(|one| one.per_second).collect()),
            p50_us: median(all.iter().map(|one| one.p50_us).collect()),
            p99_us: median(all.iter().map(|one| one.p99_us).collect()),
        })
    });
    Outcome {
        system: rounds[0].system,
        figures: figures.collect(),
        memory_bytes: median(rounds.iter().map(|round| round.memory_bytes).collect()),
    }
}

/// Returns the ratios of a pair, or `None` unless both systems were measured.
fn pair_ratios(outcomes: &[Outcome], systems: [SystemKind; 2]) -> Option<Ratios> {
    let [dividend, divisor] = systems.map(|kind| outcomes.iter().find(|it| it.system == kind));
    let figures = dividend?.figures.iter().zip(&divisor?.figures);
    let ratios = figures.map(|(one, other)| {
        one.zip(*other).map(|(one, other)| Ratio {
            calls: one.per_second / other.per_second,
            p99: one.p99_us as f64 / other.p99_us as f64,
        })
    });
    let ratios = ratios.collect();
    Some(Ratios { systems, ratios })
}

fn median<T: PartialOrd + Copy>(mut values: Vec<T>) -> T {
    values.sort_by(|one, other| one.partial_cmp(other).expect("figures are numbers"));
    values[values.len() / 2]
}
