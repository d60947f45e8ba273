//! Three stores of TinyKV beside three members of etcd, and beside Redis alone.
//!
//! Each system starts anew in each round, on the same disk, and does the same work: the same number of callers
//! asks, each one call after the other, for the same keys and values. Writes are answered once they are synced,
//! on a majority of the replicas where there are three; reads see the latest write. Only one system runs at a
//! time.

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

/// Bytes of a value.
const VALUE_BYTES: usize = 100;

const fn work(operation: Operation, callers: usize) -> Work {
    Work { operation, callers }
}

/// What each system does, one after the other.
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

/// Gets the command lines of others.
pub(crate) type Tell = fn(String);

/// How the systems are compared.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// Plays the roles of TinyKV.
    pub binary: PathBuf,
    /// The program of etcd.
    pub etcd: PathBuf,
    /// Connections to it that callers share.
    pub etcd_connections: usize,
    /// The program of Redis.
    pub redis: PathBuf,
    /// Where all data lies for a while.
    pub dir: PathBuf,
    /// Keys that are written before the works begin.
    pub keys: u64,
    /// Time that each work takes before it is measured, and while it is.
    pub warm_up: Duration,
    /// The measured time.
    pub duration: Duration,
    /// Medians of so many rounds are told.
    pub rounds: usize,
}

/// What one system, reached in one way, came to.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Outcome {
    /// Which.
    pub system: &'static str,
    /// For each work; none where the system has no such operation.
    pub figures: Vec<Option<Figures>>,
    /// Memory of its largest process after all works, without pages of mapped files.
    pub memory_bytes: u64,
}

/// Medians of all rounds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Compared {
    /// The works, in the order of the figures.
    pub works: Vec<Work>,
    /// TinyKV by its own client first, then etcd.
    pub systems: Vec<Outcome>,
    /// For each work, TinyKV by its own client beside etcd.
    pub ratios: Vec<Ratio>,
    /// One `fdatasync` after 4 KiB, in microseconds.
    pub fdatasync_us: u64,
}

/// What TinyKV has by what etcd has.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Ratio {
    /// Calls a second.
    pub calls: f64,
    /// Latency of 99 of 100 calls.
    pub p99: f64,
}

/// Does all works with each system in turn, round by round. `tell` gets the command lines of others.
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
