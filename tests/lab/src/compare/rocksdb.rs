//! Measures RocksDB with its own benchmark, `db_bench`.

use std::path::Path;
use std::process::Command;

use super::embedded::Workload;

/// Returns whether `db_bench` can be run, and reports a skip if not.
pub(super) fn is_installed() -> bool {
    let output = Command::new("db_bench").arg("--version").output();
    let skip = |error: &std::io::Error| {
        let problem = format!("db_bench (of rocksdb-tools) cannot be run: {error}");
        tinykv_harness::skip("RocksDB", &problem);
    };
    output.inspect_err(skip).is_ok()
}

/// Builds the command that runs `works` in order, on a new database if `is_new` is set and on the
/// existing one otherwise.
pub(super) fn command(
    dir: &Path,
    works: &[Workload],
    keys: u64,
    value_bytes: usize,
    cache_bytes: u64,
    is_new: bool,
) -> Command {
    let names: Vec<&str> = works.iter().map(|work| work.name).collect();
    let mut command = Command::new("db_bench");
    command
        .arg(format!("--benchmarks={}", names.join(",")))
        .arg(format!("--db={}", dir.display()))
        .arg(format!("--num={keys}"))
        .arg(format!("--value_size={value_bytes}"))
        .arg(format!("--cache_size={cache_bytes}"))
        .args(["--key_size=16", "--compression_type=lz4", "--bloom_bits=10"])
        .arg(format!("--use_existing_db={}", u8::from(!is_new)));
    if let Some(work) = works.first() {
        let count = (keys / work.divisor).to_string();
        command.arg(format!("--threads={}", work.threads));
        command
            .arg(format!("--reads={count}"))
            .arg(format!("--writes={count}"));
    }
    command
}

/// Runs the command and returns the operations per second of each workload.
///
/// # Errors
/// The command cannot be run, or its output lacks a result.
pub(super) fn run(command: &mut Command, works: &[Workload]) -> Result<Vec<f64>, String> {
    let output = command.output();
    let output =
        output.map_err(|error| format!("db_bench (of rocksdb-tools) cannot be run: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let rate = |work: &Workload| {
        let line = text
            .lines()
            .find(|line| line.split_whitespace().next() == Some(work.name))?;
        let (before, _) = line.split_once(" ops/sec")?;
        before.split_whitespace().next_back()?.parse().ok()
    };
    let rates: Option<Vec<f64>> = works.iter().map(rate).collect();
    rates.ok_or_else(|| format!("db_bench did not tell all figures: {output:?}"))
}
