//! Compares three stores with three etcd members, and with Redis, Valkey and Kvrocks.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};

use crate::compare::cluster::{
    Comparison, Measurements, PLAN, Ratio, Settings, SystemKind, compare,
};
use crate::{ledger, program};

/// Runs the same workloads on each system in turn, and prints throughput, latency and memory usage.
/// A system whose program is missing is skipped.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Measure only these systems, separated by commas
    #[arg(long, value_name = "NAME,…", value_enum, value_delimiter = ',')]
    systems: Vec<SystemKind>,
    /// Run only these workloads, separated by commas. A name ends with the number of callers, as in
    /// put-1, put-64, get-64, pipelined-get-64 and shared-get-64
    #[arg(long, value_name = "NAME,…", value_parser = parse_workload, value_delimiter = ',')]
    only: Vec<String>,
    /// The `tinykv-ctl` to measure [default: the one beside `lab`]
    #[arg(long, value_name = "FILE")]
    ctl: Option<PathBuf>,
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
    /// The Valkey executable
    #[arg(long, value_name = "FILE", default_value = "valkey-server")]
    valkey: PathBuf,
    /// The Kvrocks executable
    #[arg(long, value_name = "FILE", default_value = "kvrocks")]
    kvrocks: PathBuf,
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

fn parse_workload(text: &str) -> Result<String, String> {
    let names = PLAN.map(|work| work.name());
    match names.iter().any(|name| name == text) {
        true => Ok(text.to_owned()),
        false => Err(format!("expected one of {}", names.join(", "))),
    }
}

fn run(args: &Args) -> Result<(), String> {
    let mut works = PLAN.to_vec();
    works.retain(|work| args.only.is_empty() || args.only.contains(&work.name()));
    let mut systems = SystemKind::value_variants().to_vec();
    systems.retain(|system| args.systems.is_empty() || args.systems.contains(system));
    let settings = Settings {
        systems,
        works,
        binary: program::ctl_or(args.ctl.as_deref())?,
        etcd: args.etcd.clone(),
        etcd_connections: args.etcd_connections,
        redis: args.redis.clone(),
        valkey: args.valkey.clone(),
        kvrocks: args.kvrocks.clone(),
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

fn print(compared: &Comparison) {
    let millis = |micros: u64| format!("{:.2}", micros as f64 / 1e3);
    let calls = |one: &Measurements| format!("{:.0}", one.per_second);
    let latency = |one: &Measurements| format!("{} / {}", millis(one.p50_us), millis(one.p99_us));
    table(compared, "calls a second", &result_columns(compared, calls));
    table(
        compared,
        "p50 / p99, ms",
        &result_columns(compared, latency),
    );
    table(compared, "ratio of calls", &ratios(compared, |it| it.calls));
    table(compared, "ratio of p99", &ratios(compared, |it| it.p99));
    for system in &compared.systems {
        let mebibytes = system.memory_bytes >> 20;
        println!(
            "{}: {mebibytes} MiB in the largest process",
            system.system.title()
        );
    }
    let disk = millis(compared.fdatasync_us);
    println!("one fdatasync of 4 KiB: {disk} ms");
}

/// A column of a table: its heading, and a cell for each workload that has a result.
type Column = (String, Vec<Option<String>>);

fn result_columns(compared: &Comparison, cell: impl Fn(&Measurements) -> String) -> Vec<Column> {
    let columns = compared.systems.iter().map(|outcome| {
        let cells = outcome.figures.iter().map(|it| it.as_ref().map(&cell));
        (outcome.system.title().to_owned(), cells.collect())
    });
    columns.collect()
}

fn ratios(compared: &Comparison, select: fn(Ratio) -> f64) -> Vec<Column> {
    let cell = |ratio| format!("{:.2}", select(ratio));
    let columns = compared.ratios.iter().map(|pair| {
        let cells = pair.ratios.iter().map(|ratio| ratio.map(cell));
        let heading = pair.systems.map(SystemKind::title).join(" / ");
        (heading, cells.collect())
    });
    columns.collect()
}

fn table(compared: &Comparison, unit: &str, columns: &[Column]) {
    if columns.is_empty() {
        return;
    }
    let headings: Vec<&str> = columns.iter().map(|(heading, _)| &heading[..]).collect();
    println!("| {unit} | {} |", headings.join(" | "));
    println!("| --- |{}", " ---: |".repeat(columns.len()));
    for (at, work) in compared.works.iter().enumerate() {
        let cells = columns.iter().map(|(_, cells)| cells[at].as_deref());
        let cells: Vec<&str> = cells.map(|cell| cell.unwrap_or("–")).collect();
        println!("| {work} | {} |", cells.join(" | "));
    }
    println!();
}
