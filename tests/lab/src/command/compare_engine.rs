//! Compares the embedded engine with RocksDB (`db_bench`, Debian package `rocksdb-tools`) and
//! Fjall.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

use crate::compare::engine::{Comparison, Size, compare};
use crate::ledger;

/// Runs the workloads of RocksDB's benchmark on each engine in turn, and prints operations per
/// second.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Number of keys
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Size of a value, in bytes
    #[arg(long, default_value_t = 100)]
    value_size: usize,
    /// Number of rounds; the medians are reported
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Directory for the temporary data of all engines
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
    /// Append the results to this ledger file
    #[arg(long, value_name = "FILE")]
    ledger: Option<PathBuf>,
}

pub(crate) fn main(args: Args) -> ExitCode {
    let size = Size {
        keys: args.keys,
        value_bytes: args.value_size,
        cache_bytes: 256 << 20,
    };
    let compared = match compare(&args.dir, size, args.rounds.max(1), |line| {
        eprintln!("{line}")
    }) {
        Ok(compared) => compared,
        Err(problem) => {
            eprintln!("{problem}");
            return ExitCode::FAILURE;
        }
    };
    if args.json {
        println!("{}", serde_json::json!(compared));
    } else {
        print(&compared);
    }
    if let Some(path) = &args.ledger
        && let Err(error) = ledger::append(path, "compare_engine", &compared)
    {
        eprintln!("{}: {error}", path.display());
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn print(compared: &[Comparison]) {
    println!("| work | threads | TinyKV | RocksDB | Fjall | TinyKV / RocksDB | TinyKV / Fjall |");
    println!("| --- | ---: | ---: | ---: | ---: | ---: | ---: |");
    let cell = |figure: Option<f64>, decimals: usize| {
        figure.map_or_else(|| "–".to_owned(), |figure| format!("{figure:.decimals$}"))
    };
    for one in compared {
        println!(
            "| {} | {} | {:.0} | {} | {:.0} | {} | {:.2} |",
            one.work,
            one.threads,
            one.tinykv,
            cell(one.rocksdb, 0),
            one.fjall,
            cell(one.ratio, 2),
            one.tinykv / one.fjall
        );
    }
}
