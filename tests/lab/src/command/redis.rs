//! Clients of Redis's protocol against clusters of real processes on this machine, with figures.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use tinykv_cluster::scenario;

use crate::program;

/// Measures what clients of Redis's protocol cost, and checks what they see.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Append the figures to the ledger
    #[arg(long, value_name = "FILE", global = true)]
    ledger: Option<PathBuf>,
    #[command(subcommand)]
    scenario: Scenario,
}

#[derive(Debug, Subcommand)]
enum Scenario {
    /// Open connections to one store, nearly all of them silent, and measure its memory
    Connections {
        /// How many
        #[arg(long, default_value_t = 10_000)]
        count: usize,
    },
    /// Measure reads and writes without and beside clients that do not read their answers
    SlowReaders {
        /// Clients that ask for 200 MiB each and do not read
        #[arg(long, default_value_t = 20)]
        clients: usize,
        /// Times that both are measured
        #[arg(long, default_value_t = 5)]
        rounds: usize,
        /// Seconds of each measurement
        #[arg(long, default_value_t = 5)]
        seconds: u64,
    },
    /// Check histories of MULTI, EXEC and WATCH while stores are killed and regions are cut
    Transactions {
        /// After so many seconds no new history begins
        #[arg(long, default_value_t = 300)]
        seconds: u64,
    },
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(run(args))
}

async fn run(args: Args) -> Result<(), String> {
    let binary = program::ctl()?;
    let ledger = args.ledger.as_deref();
    match args.scenario {
        Scenario::Connections { count } => {
            let report = scenario::connections(&binary, count).await?;
            program::tell("redis_connections", &report, ledger)
        }
        Scenario::SlowReaders {
            clients,
            rounds,
            seconds,
        } => {
            let stretch = Duration::from_secs(seconds);
            let report = scenario::slow_readers(&binary, clients, rounds, stretch).await?;
            program::tell("redis_slow_readers", &report, ledger)?;
            let holds = report.p99_us_beside < 10 * report.p99_us_without + 100_000;
            program::require(
                holds,
                "slow readers raise the p99 of others at most to ten times plus 100 ms",
            )
        }
        Scenario::Transactions { seconds } => {
            let lasts = Duration::from_secs(seconds);
            let report = scenario::transactions(&binary, lasts).await?;
            program::tell("redis_transactions", &report, ledger)
        }
    }
}
