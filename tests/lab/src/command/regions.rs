//! Measures automatic region management in local clusters of real processes.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tinykv_harness::scenario;

use crate::program;

/// Measures how region growth, moves and hibernation affect clients.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Append the results to this ledger file
    #[arg(long, value_name = "FILE", global = true)]
    ledger: Option<PathBuf>,
    #[command(subcommand)]
    scenario: Scenario,
}

#[derive(Debug, Subcommand)]
enum Scenario {
    /// Load records into one region on three stores, and wait until the resulting regions are
    /// balanced
    Growth {
        /// Records to write
        #[arg(long, default_value_t = 10_000_000)]
        records: u64,
        /// Records per batch
        #[arg(long, default_value_t = 200)]
        batch: u64,
        /// Concurrent writers
        #[arg(long, default_value_t = 16)]
        writers: usize,
    },
    /// Add a fourth store and drain one of the original three, under load
    Drain {
        /// Records to preload
        #[arg(long, default_value_t = 1_000_000)]
        records: u64,
        /// Concurrent workers, each writing and reading in turn
        #[arg(long, default_value_t = 8)]
        workers: usize,
    },
    /// Measure hibernating regions, wake some, and kill a store
    Idle {
        /// Number of regions
        #[arg(long, default_value_t = 5_000)]
        regions: u64,
    },
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(run(args))
}

async fn run(args: Args) -> Result<(), String> {
    let binary = program::ctl()?;
    let ledger = args.ledger.as_deref();
    match args.scenario {
        Scenario::Growth {
            records,
            batch,
            writers,
        } => {
            let report = scenario::growth(&binary, records, batch, writers).await?;
            program::report_results("regions_growth", &report, ledger)
        }
        Scenario::Drain { records, workers } => {
            let report = scenario::drain(&binary, records, workers).await?;
            program::report_results("regions_drain", &report, ledger)
        }
        Scenario::Idle { regions } => {
            let report = scenario::idle(&binary, regions).await?;
            program::report_results("regions_idle", &report, ledger)
        }
    }
}
