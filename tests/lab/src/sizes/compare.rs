//! Compares TinyKV with RocksDB and Kvrocks, on ten times the data that fits into their memory.

mod embedded;
mod servers;
mod workload;

use std::path::Path;

use clap::{Parser, ValueEnum};
use tinykv_harness::{ControlGroup, Site};

use super::Outcome;
use workload::{Phase, Speed, Workload};

pub(super) use embedded::{EngineArgs, run_engine};

/// The limit of the control group, which includes the page cache.
const MEMORY_BYTES: u64 = 256 << 20;

/// Compare with RocksDB and Kvrocks in 256 MiB of memory. Needs root, db_bench and kvrocks.
#[derive(Debug, Parser)]
pub(super) struct Args {
    /// The systems to measure
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "engine,rocksdb,blobs,store,kvrocks"
    )]
    systems: Vec<System>,
    /// The lengths of values
    #[arg(long, value_delimiter = ',', default_value = "100,1024,16384", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    values: Vec<u32>,
    /// The size of all keys and values
    #[arg(long, default_value_t = 2_560, value_parser = clap::value_parser!(u64).range(16..))]
    mib: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum System {
    /// TinyKV's embedded engine
    Engine,
    /// RocksDB
    Rocksdb,
    /// RocksDB with blob files
    Blobs,
    /// One store, through its Redis port
    Store,
    /// Kvrocks
    Kvrocks,
}

/// Runs a phase and its compactions. Returns its speed, and the bytes written so far.
type Runner<'a> = dyn FnMut(Phase) -> Outcome<(Speed, f64)> + 'a;

pub(super) fn run(args: &Args) -> Outcome {
    let group = ControlGroup::with_memory("tinykv-sizes", MEMORY_BYTES)
        .map_err(|it| format!("no control group: {it}"))?;
    let site = Site {
        control_group: Some(group.procs_file()),
        ..Site::default()
    };
    println!(
        "| value | system | load | overwrite | get | scan | written: load, overwrite | space |"
    );
    for value_bytes in &args.values {
        let workload = Workload {
            mib: args.mib,
            value_bytes: *value_bytes as usize,
        };
        for system in &args.systems {
            let cells = match system {
                System::Store => servers::measure_store(workload, &site)?,
                System::Kvrocks => servers::measure_kvrocks(workload, &site)?,
                _ => embedded::measure(*system, workload, &site)?,
            };
            println!("| {value_bytes} | {system:?} | {cells} |");
        }
    }
    Ok(())
}

/// Runs all phases, and returns the cells of a row.
fn row(workload: Workload, dir: &Path, run: &mut Runner<'_>) -> Outcome<String> {
    let (load, loaded) = run(Phase::Load)?;
    let (_, aged) = run(Phase::Age)?;
    let (overwrite, written) = run(Phase::Overwrite)?;
    let bytes = (workload.mib << 20) as f64;
    let space = table_bytes(dir)? as f64 / bytes;
    let speeds = [load, overwrite, run(Phase::Get)?.0, run(Phase::Scan)?.0];
    let speeds = speeds
        .map(|it| format!("{:.0} ({:.1})", it.per_second, it.p99_us / 1e3))
        .join(" | ");
    Ok(format!(
        "{speeds} | {:.1}, {:.1} | {space:.2}",
        loaded / bytes,
        (written - aged) / bytes * workload.divisor() as f64
    ))
}

/// Returns the size of the tables and value files under a directory. Logs have a fixed size.
fn table_bytes(dir: &Path) -> Outcome<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            bytes += table_bytes(&path)?;
        } else if path
            .extension()
            .is_some_and(|it| it == "sst" || it == "blob")
        {
            // A compaction may have removed the file meanwhile.
            bytes += path.metadata().map_or(0, |it| it.len());
        }
    }
    Ok(bytes)
}
