//! Looks for the times at which no write completes, under a steady load, and for their causes.
//!
//! Puts begin at a fixed rate, whether or not earlier ones have completed, and their latency counts from
//! the time at which they were due. Meanwhile probes record when the scheduler or the disk stalls every
//! process of the machine, and an operator changes the regions.

mod load;
mod operator;
mod probes;
mod report;

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use tinykv_client::{Options, RawClient};
use tinykv_harness::{Cluster, scenario};
use tokio::time::Instant;

use crate::etcd::{self, Etcd};
use crate::{processes, program};
use load::Writer;
use probes::Probes;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// One more than the replicas, so that a replica can move.
const STORES: usize = 4;
const ETCD_CONNECTIONS: usize = 8;

/// Puts at a share of the peak rate, through splits, transfers, moves and compactions. Prints the
/// latencies, and each gap above 50 ms with the events beside it.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Systems to measure
    #[arg(value_enum, default_values = ["tinykv", "etcd"])]
    systems: Vec<System>,
    /// The duration of the steady load
    #[arg(long, default_value_t = 300)]
    seconds: u64,
    /// The rate, in percent of the system's peak
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100))]
    percent: u32,
    /// The tinykv-ctl to measure [default: the one next to this program]
    #[arg(long, value_name = "FILE")]
    ctl: Option<PathBuf>,
    /// The etcd executable
    #[arg(long, value_name = "FILE", default_value = "etcd")]
    etcd: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum System {
    Tinykv,
    Etcd,
}

/// Something that took time during a run.
#[derive(Clone, Debug)]
struct Episode {
    what: &'static str,
    begun: Instant,
    ended: Instant,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(async {
        for system in &args.systems {
            let done = match system {
                System::Tinykv => Box::pin(measure_tinykv(&args)).await,
                System::Etcd => Box::pin(measure_etcd(&args)).await,
            };
            done.map_err(|error| error.to_string())?;
        }
        Ok(())
    })
}

async fn measure_tinykv(args: &Args) -> Outcome<()> {
    let planned = Cluster::new(&program::ctl_or(args.ctl.as_deref())?, 1, STORES)?;
    let cluster = scenario::start(planned.with_store_arguments(&["--memory", "1GiB"])).await?;
    let placements = cluster.placements();
    operator::prepare(&placements).await?;
    let writer = Writer::Tinykv(RawClient::connect(&placements, Options::default()).await?);
    let operate = async |episodes: &mut Vec<Episode>| operator::run(&placements, episodes).await;
    let done = measure("TinyKV", &[writer], args, operate).await;
    done.map_err(|error| format!("{}\n{error}", cluster.logs()))?;
    let flushes = cluster.metric("tinykv_engine_flushes_total").await?;
    let compactions = cluster.metric("tinykv_engine_compactions_total").await?;
    println!("  all stores: {flushes} flushes, {compactions} compactions");
    Ok(())
}

async fn measure_etcd(args: &Args) -> Outcome<()> {
    if let Err(why) = processes::check(&args.etcd, etcd::INSTALL_HINT) {
        tinykv_harness::skip("etcd's stalls", &why);
        return Ok(());
    }
    let etcd = Etcd::start(&args.etcd, &std::env::temp_dir(), ETCD_CONNECTIONS, drop).await?;
    let writers = Vec::from_iter((0..ETCD_CONNECTIONS).map(|_| Writer::Etcd(etcd.connection())));
    let operate = async |_: &mut Vec<Episode>| std::future::pending().await;
    measure("etcd", &writers, args, operate).await
}

/// Measures the peak rate, and then the steady load. `operate` runs beside it, and ends only if it fails.
async fn measure(
    name: &str,
    writers: &[Writer],
    args: &Args,
    operate: impl AsyncFnOnce(&mut Vec<Episode>) -> Outcome<()>,
) -> Outcome<()> {
    let peak = load::peak_rate(writers).await?;
    let rate = peak * f64::from(args.percent) / 100.0;
    println!("{name}: {rate:.0} puts a second, of a peak of {peak:.0}");
    let (probes, mut episodes) = (Probes::start()?, Vec::new());
    let puts = tokio::select! {
        puts = load::steady(writers, rate, Duration::from_secs(args.seconds)) => puts?,
        failed = operate(&mut episodes) => return failed,
    };
    episodes.extend(probes.stop()?);
    report::print(&puts, &episodes);
    Ok(())
}
