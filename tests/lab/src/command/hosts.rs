//! Runs scenarios on named hosts in three zones, and reports the results.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use tinykv_harness::network::{self, Network};
use tinykv_harness::packages::Packages;
use tinykv_harness::{manifests, scenario};

use crate::program;

/// Number of concurrent writers while leaders fall silent, as in `kill9 failover`.
const WRITERS: usize = 16;

/// Runs a cluster on named hosts in three zones, each host in its own network namespace. Needs root.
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
    /// Run the Helm chart's pods through an update, deleted volumes and scaling; no write may fail
    Pods,
    /// Import the host's Debian package index and serve clients while each of eight processes restarts
    /// with a new IP address; no call may fail
    Restarts {
        /// Maximum number of records to import
        #[arg(long)]
        records: Option<usize>,
        /// Round-trip time between zones
        #[arg(long, default_value_t = 30)]
        round_trip_ms: u64,
    },
    /// Unplug the store that leads the most regions, and measure when each region accepts writes again
    Silence {
        /// Number of failures
        #[arg(long, default_value_t = 20)]
        rounds: u64,
        /// Round-trip time between zones
        #[arg(long, default_value_t = 2)]
        round_trip_ms: u64,
    },
}

pub(crate) fn main(args: Args) -> ExitCode {
    network::within("hosts", |network| program::run(run(args, network)))
        .unwrap_or(ExitCode::SUCCESS)
}

async fn run(args: Args, network: &mut Network) -> Result<(), String> {
    let (binary, ledger) = (program::ctl()?, args.ledger.as_deref());
    match args.scenario {
        Scenario::Pods => {
            manifests::missing_requirement().map_or(Ok(()), Err)?;
            let report = manifests::lifecycle(&binary, network).await;
            program::report_results("hosts_pods", &report.map_err(|it| it.to_string())?, ledger)
        }
        Scenario::Restarts {
            records,
            round_trip_ms,
        } => {
            network.set_round_trip(Duration::from_millis(round_trip_ms));
            let packages = Packages::of_this_machine(records.unwrap_or(usize::MAX))?;
            let report = scenario::restarts(&binary, network, &packages).await?;
            program::report_results("hosts_restarts", &report, ledger)
        }
        Scenario::Silence {
            rounds,
            round_trip_ms,
        } => {
            network.set_round_trip(Duration::from_millis(round_trip_ms));
            let times = scenario::silent_failover(&binary, network, rounds, WRITERS).await?;
            print!("{times}");
            program::report_results("hosts_silence", &times, ledger)
        }
    }
}
