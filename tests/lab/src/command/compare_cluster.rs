//! Compares three stores with three etcd members (Debian package `etcd-server`) and with Redis
//! (`redis-server`).

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

use crate::compare::cluster::{Compared, Figures, Ratio, Settings, compare};
use crate::{ledger, program};

/// Runs the same workloads on each system in turn, and prints throughput, latency and memory usage.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// The etcd executable
    #[arg(long, value_name = "FILE", default_value = "etcd")]
    etcd: PathBuf,
    /// Number of shared connections to etcd's leader; etcd is no faster with 1 or 64, or through
    /// all members
    #[arg(long, value_name = "N", default_value_t = 8)]
    etcd_connections: usize,
    /// The Redis executable
    #[arg(long, value_name = "FILE", default_value = "redis-server")]
    redis: PathBuf,
    /// Number of keys to preload
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Measured duration of each workload, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    duration: u64,
    /// Unmeasured warm-up before each workload, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    warm_up: u64,
    /// Number of rounds; the medians are reported
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Directory for the temporary data of all systems
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Print JSON instead of tables
    #[arg(long)]
    json: bool,
    /// Append the results to this ledger file
    #[arg(long, value_name = "FILE")]
    ledger: Option<PathBuf>,
}

pub(crate) fn main(args: Args) -> ExitCode {
    match run(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            eprintln!("{problem}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<(), String> {
    let settings = Settings {
        binary: program::ctl()?,
        etcd: args.etcd.clone(),
        etcd_connections: args.etcd_connections,
        redis: args.redis.clone(),
        dir: args
            .dir
            .canonicalize()
            .map_err(|error| format!("{}: {error}", args.dir.display()))?,
        keys: args.keys,
        warm_up: Duration::from_secs(args.warm_up),
        duration: Duration::from_secs(args.duration.max(1)),
        rounds: args.rounds.max(1),
    };
    let runtime = tokio::runtime::Runtime::new().map_err(|error| error.to_string())?;
    let compared = runtime.block_on(compare(&settings, |line| eprintln!("{line}")))?;
    if args.json {
        println!("{}", serde_json::json!(compared));
    } else {
        print(&compared);
    }
    match &args.ledger {
        Some(path) => ledger::append(path, "compare_cluster", &compared)
            .map_err(|error| format!("{}: {error}", path.display())),
        None => Ok(()),
    }
}

fn print(compared: &Compared) {
    let millis = |micros: u64| format!("{:.2}", micros as f64 / 1e3);
    let calls = |one: &Figures| format!("{:.0}", one.per_second);
    table(compared, "calls a second", calls, |ratio| ratio.calls);
    println!();
    let latency = |one: &Figures| format!("{} / {}", millis(one.p50_us), millis(one.p99_us));
    table(compared, "p50 / p99, ms", latency, |ratio| ratio.p99);
    println!();
    for system in &compared.systems {
        let mebibytes = system.memory_bytes >> 20;
        println!("{}: {mebibytes} MiB in the largest process", system.system);
    }
    let disk = millis(compared.fdatasync_us);
    println!("one fdatasync of 4 KiB: {disk} ms");
}

fn table(
    compared: &Compared,
    unit: &str,
    cell: impl Fn(&Figures) -> String,
    ratio: impl Fn(&Ratio) -> f64,
) {
    let systems = &compared.systems;
    let names: Vec<&str> = systems.iter().map(|system| system.system).collect();
    println!("| {unit} | {} | TinyKV / etcd |", names.join(" | "));
    println!("| --- |{} ---: |", " ---: |".repeat(names.len()));
    for (at, (work, ratios)) in compared.works.iter().zip(&compared.ratios).enumerate() {
        let cells = systems.iter().map(|system| system.figures[at].as_ref());
        let cells: Vec<String> = cells
            .map(|figures| figures.map_or_else(|| "–".to_owned(), &cell))
            .collect();
        println!("| {work} | {} | {:.2} |", cells.join(" | "), ratio(ratios));
    }
}
