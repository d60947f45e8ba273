//! Runs `kill -9` scenarios against local clusters of real processes, and reports the results.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use tinykv_harness::network::{self, Network};
use tinykv_harness::packages::Packages;
use tinykv_harness::scenario;

use crate::program;

/// Kills real processes under load and checks that no acknowledged write is lost.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Append the results to this ledger file
    #[arg(long, value_name = "FILE", global = true)]
    ledger: Option<PathBuf>,
    /// Concurrent writers
    #[arg(long, default_value_t = 16, global = true)]
    writers: usize,
    #[command(subcommand)]
    scenario: Scenario,
}

#[derive(Debug, Subcommand)]
enum Scenario {
    /// Write records while stores are killed and restarted in turn
    Rolling {
        /// Records to write
        #[arg(long, default_value_t = 100_000)]
        records: u64,
        /// Number of kills, each in the middle of an equal share of the records
        #[arg(long, default_value_t = 30)]
        kills: u64,
    },
    /// Kill the store that leads the most regions, and measure when each region accepts writes
    /// again
    Failover {
        /// Number of kills
        #[arg(long, default_value_t = 20)]
        rounds: u64,
    },
    /// Kill all processes at once
    Power {
        /// Number of times to kill them
        #[arg(long, default_value_t = 20)]
        rounds: u64,
    },
    /// Import the host's Debian package index while stores are killed and regions split and move,
    /// then export and compare it
    Packages {
        /// Maximum number of records to import
        #[arg(long)]
        records: Option<usize>,
    },
    /// Split regions, move peers and transfer leadership under load; no call may fail
    Moves {
        /// Duration of the run, in seconds
        #[arg(long, default_value_t = 120)]
        seconds: u64,
    },
    /// Perform a rolling upgrade from the last release, a downgrade, and another upgrade under
    /// load; no call may fail. As root, the cluster is open on a network of its own
    Upgrade {
        /// The `tinykv-ctl` of the last release
        #[arg(long, value_name = "FILE")]
        old: PathBuf,
        /// Number of placement members
        #[arg(long, default_value_t = 3)]
        members: usize,
    },
    /// Repeatedly kill the leader of three placement members
    Placement {
        /// Duration of the run, in seconds
        #[arg(long, default_value_t = 120)]
        seconds: u64,
        /// Interval between kills, in seconds
        #[arg(long, default_value_t = 10)]
        every: u64,
    },
}

/// Splits must work again within this time after the placement leader is killed.
const SPLIT_LIMIT: Duration = Duration::from_secs(3);

pub(crate) fn main(args: Args) -> ExitCode {
    match args.scenario {
        Scenario::Upgrade { .. } => {
            network::within_if_possible(|network| program::run(run(args, network)))
        }
        _ => program::run(run(args, None)),
    }
}

async fn run(args: Args, network: Option<&mut Network>) -> Result<(), String> {
    let binary = program::ctl()?;
    let ledger = args.ledger.as_deref();
    match args.scenario {
        Scenario::Rolling { records, kills } => {
            let report = scenario::rolling(&binary, records, args.writers, kills).await?;
            program::report_results("kill9_rolling", &report, ledger)
        }
        Scenario::Failover { rounds } => {
            let times = scenario::failover(&binary, rounds, args.writers).await?;
            print!("{times}");
            program::report_results("kill9_failover", &times, ledger)?;
            let holds = times.percentile(99) <= 1_500 && times.percentile(100) <= 2_000;
            program::require(
                holds,
                "writes resume within 1.5 s (p99) and 2 s at worst (A1)",
            )
        }
        Scenario::Power { rounds } => {
            let report = scenario::power(&binary, rounds, args.writers).await?;
            program::report_results("kill9_power", &report, ledger)
        }
        Scenario::Packages { records } => {
            let packages = Packages::of_this_machine(records.unwrap_or(usize::MAX))?;
            let report = scenario::packages(&binary, &packages).await?;
            program::report_results("kill9_packages", &report, ledger)
        }
        Scenario::Moves { seconds } => {
            let time = Duration::from_secs(seconds);
            let report = scenario::moves(&binary, 1, time, args.writers).await?;
            program::report_results("kill9_moves", &report, ledger)
        }
        Scenario::Upgrade { old, members } => {
            let report = scenario::upgrade(&old, &binary, members, args.writers, network).await?;
            program::report_results("upgrade", &report, ledger)
        }
        Scenario::Placement { seconds, every } => {
            let (kills, pause) = (seconds / every.max(1), Duration::from_secs(every));
            let report =
                scenario::placement(&binary, kills, pause, SPLIT_LIMIT, args.writers).await?;
            program::report_results("kill9_placement", &report, ledger)
        }
    }
}
