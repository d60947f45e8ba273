//! Compares three TinyKV stores with three etcd members and with a single Redis server.
//!
//! In each round, every system starts empty on the same disk and runs the same workloads, with the
//! same number of callers and the same keys and values. Each caller makes one call at a time.
//! Writes are acknowledged once they are synced, on a majority of the replicas if there are three.
//! Reads see the latest write. Only one system runs at a time.

mod data;
mod disk;
mod etcd;
mod load;
mod processes;
mod redis;
mod system;
mod tinykv;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use data::Data;
pub(crate) use load::{Figures, Operation, Work};
use system::System;

/// Size of a value, in bytes.
const VALUE_BYTES: usize = 100;

const fn work(operation: Operation, callers: usize) -> Work {
    Work { operation, callers }
}

/// The workloads that each system runs, in order.
const PLAN: [Work; 10] = [
    work(Operation::Put, 1),
    work(Operation::Put, 64),
    work(Operation::Put, 256),
    work(Operation::Get, 64),
    work(Operation::Get, 256),
    work(Operation::YcsbA, 64),
    work(Operation::Scan, 16),
    work(Operation::Commit, 1),
    work(Operation::Commit, 64),
    work(Operation::Exchange, 64),
];

/// A callback that receives the command lines of third-party programs.
pub(crate) type Tell = fn(String);

/// The settings of a comparison.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The executable that runs every TinyKV role.
    pub binary: PathBuf,
    /// The etcd executable.
    pub etcd: PathBuf,
    /// Number of connections to etcd, shared by the callers.
    pub etcd_connections: usize,
    /// The Redis executable.
    pub redis: PathBuf,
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
    /// Name of the system.
    pub system: &'static str,
    /// Results per workload; `None` if the system does not support the operation.
    pub figures: Vec<Option<Figures>>,
    /// Memory of the system's largest process after all workloads, excluding file-mapped pages.
    pub memory_bytes: u64,
}

/// The median results over all rounds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Compared {
    /// The workloads, in the same order as the results.
    pub works: Vec<Work>,
    /// Results per system. TinyKV with its native client is first, and etcd is second.
    pub systems: Vec<Outcome>,
    /// Ratios of TinyKV with its native client to etcd, per workload.
    pub ratios: Vec<Ratio>,
    /// Time to write 4 KiB and `fdatasync` it, in microseconds.
    pub fdatasync_us: u64,
}

/// The ratios of TinyKV's results to etcd's.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Ratio {
    /// Ratio of calls per second.
    pub calls: f64,
    /// Ratio of 99th percentile latencies.
    pub p99: f64,
}

/// Runs all workloads on each system in turn, in every round. `tell` receives the command lines of
/// third-party programs.
///
/// # Errors
/// A program cannot be run, or a call failed.
pub(crate) async fn compare(settings: &Settings, tell: Tell) -> Result<Compared, String> {
    for (program, remedy) in [
        (&settings.etcd, etcd::REMEDY),
        (&settings.redis, redis::REMEDY),
    ] {
        processes::check(program, remedy)?;
    }
    let data = Arc::new(Data::new(settings.keys, VALUE_BYTES));
    let (mut rounds, mut syncs) = (Vec::new(), Vec::new());
    for round in 0..settings.rounds {
        let tell: Tell = if round == 0 { tell } else { |_| {} };
        syncs.push(disk::fdatasync_us(&settings.dir)?);
        rounds.push([
            measure(tinykv::own(settings).await?, &data, settings).await?,
            measure(etcd::start(settings, tell).await?, &data, settings).await?,
            measure(tinykv::by_tikv_client(settings).await?, &data, settings).await?,
            measure(tinykv::by_resp(settings).await?, &data, settings).await?,
            measure(redis::start(settings, tell).await?, &data, settings).await?,
        ]);
    }
    let systems: Vec<Outcome> = (0..rounds[0].len())
        .map(|at| middle(rounds.iter().map(|round| &round[at]).collect()))
        .collect();
    let figures = |at: usize| systems[at].figures.iter().flatten();
    let ratios = figures(0).zip(figures(1)).map(|(tinykv, etcd)| Ratio {
        calls: tinykv.per_second / etcd.per_second,
        p99: tinykv.p99_us as f64 / etcd.p99_us as f64,
    });
    Ok(Compared {
        works: PLAN.to_vec(),
        ratios: ratios.collect(),
        systems,
        fdatasync_us: median(syncs),
    })
}

async fn measure<S: System>(
    system: S,
    data: &Arc<Data>,
    settings: &Settings,
) -> Result<Outcome, String> {
    let failed = |problem: String| format!("{}\n{}: {problem}", system.logs(), S::NAME);
    data.fill(&system).await.map_err(failed)?;
    let mut figures = Vec::new();
    let mut has_begun = false;
    for work in PLAN {
        let is_possible = match work.operation {
            Operation::Scan => S::IS_ORDERED,
            Operation::Commit | Operation::Exchange => S::IS_TRANSACTIONAL,
            _ => true,
        };
        if !has_begun && is_possible && work.operation == Operation::Commit {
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
        system: S::NAME,
        figures,
        memory_bytes,
    })
}

fn middle(rounds: Vec<&Outcome>) -> Outcome {
    let figures = (0..PLAN.len()).map(|at| {
        let figures: Option<Vec<Figures>> = rounds.iter().map(|round| round.figures[at]).collect();
        figures.map(|all| Figures {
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

fn median<T: PartialOrd + Copy>(mut values: Vec<T>) -> T {
    values.sort_by(|one, other| one.partial_cmp(other).expect("figures are numbers"));
    values[values.len() / 2]
}
