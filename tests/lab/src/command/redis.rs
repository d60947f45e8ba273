//! Runs Redis protocol scenarios against local clusters of real processes, and reports the results.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use tinykv_harness::scenario::{self, Application, JobQueue, Outage};

use crate::program;

/// Measures the cost of Redis protocol clients, and checks the replies that they receive.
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
    /// Open many mostly idle connections to one store, and measure its memory usage
    Connections {
        /// Number of connections
        #[arg(long, default_value_t = 10_000)]
        count: usize,
    },
    /// Measure reads and writes with and without clients that do not read their replies
    SlowReaders {
        /// Number of clients that each request 200 MiB and do not read it
        #[arg(long, default_value_t = 20)]
        clients: usize,
        /// Number of pairs of measurements
        #[arg(long, default_value_t = 5)]
        rounds: usize,
        /// Duration of each measurement, in seconds
        #[arg(long, default_value_t = 5)]
        seconds: u64,
    },
    /// Check that job queues run each job once while their regions are split and their leaders killed
    Jobs {
        /// The libraries to run
        #[arg(value_enum, default_values_t = [JobQueue::Bullmq, JobQueue::Celery])]
        queues: Vec<JobQueue>,
        /// Number of jobs for each library
        #[arg(long, default_value_t = 20_000)]
        count: usize,
        /// Number of rounds, each of which kills a store
        #[arg(long, default_value_t = 10)]
        rounds: usize,
    },
    /// Measure the pauses of Sentinel and cluster-mode clients whose store is stopped, killed and silenced
    Failover {
        /// The applications to run
        #[arg(value_enum, default_values = ["bullmq", "celery", "ioredis", "redis-py", "php", "ruby", "ruby-cluster"])]
        applications: Vec<Application>,
        /// Number of times that each failure happens
        #[arg(long, default_value_t = 3)]
        rounds: usize,
    },
    /// Check histories of MULTI, EXEC and WATCH while stores are killed and regions are split
    Transactions {
        /// Time after which no new history is started, in seconds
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
            program::report_results("redis_connections", &report, ledger)
        }
        Scenario::SlowReaders {
            clients,
            rounds,
            seconds,
        } => {
            let stretch = Duration::from_secs(seconds);
            let report = scenario::slow_readers(&binary, clients, rounds, stretch).await?;
            program::report_results("redis_slow_readers", &report, ledger)?;
            let holds = report.p99_us_beside < 10 * report.p99_us_without + 100_000;
            program::require(
                holds,
                "slow readers raise the p99 of others at most to ten times plus 100 ms",
            )
        }
        Scenario::Jobs {
            queues,
            count,
            rounds,
        } => {
            for queue in queues {
                let report = scenario::jobs(&binary, queue, count, rounds).await?;
                program::report_results("redis_jobs", &report, ledger)?;
            }
            Ok(())
        }
        Scenario::Failover {
            applications,
            rounds,
        } => {
            let outages = [Outage::Stop, Outage::Kill, Outage::Silence].repeat(rounds);
            let reports = scenario::reconnect(&binary, &applications, &outages).await?;
            for report in &reports {
                program::report_results("redis_failover", report, ledger)?;
            }
            let limit_ms = |outage| {
                if outage == Outage::Silence {
                    25_000
                } else {
                    20_000
                }
            };
            program::require(
                reports.iter().all(|it| it.pause_ms <= limit_ms(it.outage)),
                "each client works within 20 s of a stop or a kill, and within 25 s of silence",
            )
        }
        Scenario::Transactions { seconds } => {
            let lasts = Duration::from_secs(seconds);
            let report = scenario::transactions(&binary, lasts).await?;
            program::report_results("redis_transactions", &report, ledger)
        }
    }
}
