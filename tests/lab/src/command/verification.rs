//! Measures what the verification of files costs writers.
//!
//! One cluster is restarted for each run, without verification or with one pass after another at the
//! default pace. The order alternates, since the data grows.

use std::error::Error;
use std::process::ExitCode;

use clap::Parser;
use tinykv_cluster::bench::Bench;
use tinykv_cluster::{Cluster, Node, scenario};

use crate::program;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const STORES: usize = 3;
const WARM_UP_SECONDS: u32 = 2;

/// Compares the rate of puts on three stores with and without a verification pass.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Pairs of runs
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Seconds that each run is measured
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// MiB of values to write first
    #[arg(long, default_value_t = 192, value_parser = clap::value_parser!(u64).range(1..))]
    mib: u64,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(async { Box::pin(run(args)).await.map_err(|error| error.to_string()) })
}

async fn run(args: Args) -> Outcome<()> {
    let cluster = Cluster::new(&program::ctl()?, 1, STORES)?;
    let mut cluster =
        scenario::start(cluster.with_store_arguments(&["--region-split-qps=0"])).await?;
    let mut fill = Bench::start(
        &cluster,
        &format!("get --keys {} --value-size 1024", args.mib << 10),
    )?;
    fill.next_second().await?;
    fill.stop().await?;
    let mut ratios = Vec::new();
    for round in 0..usize::from(args.rounds) {
        let mut rates = [0.0; 2];
        for every_s in [round % 2, 1 - round % 2] {
            restart_stores(&mut cluster, every_s).await?;
            rates[every_s] = put_rate(&cluster, args.seconds).await?;
        }
        println!(
            "puts a second: {:.0} without a pass, {:.0} during one",
            rates[0], rates[1]
        );
        ratios.push(rates[1] / rates[0]);
    }
    ratios.sort_by(f64::total_cmp);
    println!(
        "during / without: median {:.3} of {ratios:.2?}",
        ratios[ratios.len() / 2]
    );
    Ok(())
}

async fn restart_stores(cluster: &mut Cluster, verify_every_s: usize) -> Outcome<()> {
    for node in (0..STORES).map(Node::Store) {
        scenario::stop(cluster, node).await?;
        let variable = (
            "TINYKV_VERIFY_EVERY_S".to_owned(),
            verify_every_s.to_string(),
        );
        cluster.site(node).environment = vec![variable];
        cluster.start(node)?;
        scenario::wait(cluster).await?;
    }
    let is_off = |status: &str| status.contains(r#""verification": null"#);
    cluster.poll_until(&["status"], |status| {
        is_off(status) == (verify_every_s == 0)
    });
    Ok(())
}

async fn put_rate(cluster: &Cluster, seconds: u32) -> Outcome<f64> {
    let (mut bench, mut calls) = (Bench::start(cluster, "put --callers 64 --keys 20000")?, 0);
    for _ in 0..WARM_UP_SECONDS {
        bench.next_second().await?;
    }
    for _ in 0..seconds {
        calls += bench.next_second().await?.calls;
    }
    bench.stop().await?;
    Ok(calls as f64 / f64::from(seconds))
}
