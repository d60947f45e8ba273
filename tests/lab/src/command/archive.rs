//! Measures what an archive costs writers and idle clusters, and the speed of a standby.

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tinykv_client::Bytes;
use tinykv_harness::bench::Bench;
use tinykv_harness::layout::NO_LOAD_SPLITS;
use tinykv_harness::operator::split_in_batches;
use tinykv_harness::{Cluster, Usage, http, scenario};
use tokio::time::{Instant, sleep};

use crate::program;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Puts must keep this share of their rate.
const RATE_RATIO_MIN: f64 = 0.7;

/// Measures three stores with and without an archive in a directory.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Seconds of each measurement
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Number of idle regions; 0 leaves out that measurement
    #[arg(long, default_value_t = 5_000)]
    regions: u64,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(async { Box::pin(run(args)).await.map_err(|error| error.to_string()) })
}

async fn run(args: Args) -> Outcome<()> {
    let ratio = puts(args.seconds).await?;
    replay(args.seconds).await?;
    if args.regions > 0 {
        idle(args.regions, Duration::from_secs(args.seconds)).await?;
    }
    Ok(program::require(
        ratio >= RATE_RATIO_MIN,
        "puts keep 0.7 of their rate",
    )?)
}

async fn start() -> Outcome<Cluster> {
    Ok(
        scenario::start(
            Cluster::new(&program::ctl()?, 1, 3)?.with_store_arguments(&NO_LOAD_SPLITS),
        )
        .await?,
    )
}

/// Returns the ratio of the rates. The runs alternate, because a machine's speed drifts.
async fn puts(seconds: u64) -> Outcome<f64> {
    let (cluster, mut sums) = (start().await?, [[0.0; 2]; 2]);
    for has_archive in [false, true, true, false, true, false] {
        cluster.json(if has_archive {
            "archive start archive --wait"
        } else {
            "archive stop"
        });
        let report = cluster.json(&format!("bench put --keep --duration {seconds}"));
        let [rate, p99] = [
            &report["calls_per_second"],
            &report["latencies"][0]["p99_us"],
        ]
        .map(|it| it.as_f64().unwrap_or(f64::NAN));
        println!("archive {has_archive}: {rate:.0} puts a second, p99 {p99} µs");
        let sum = &mut sums[usize::from(has_archive)];
        *sum = [sum[0] + rate, sum[1] + p99];
    }
    let [rate, p99] = [0, 1].map(|at| sums[1][at] / sums[0][at]);
    println!("with an archive / without: rate {rate:.2}, p99 {p99:.2}");
    Ok(rate)
}

/// Archives the peak load, and replays it afterwards.
async fn replay(seconds: u64) -> Outcome<()> {
    let (primary, standby) = (start().await?, start().await?);
    let mut bench = Bench::start(&primary, "put")?;
    bench.next_second().await?;
    let began = Instant::now();
    primary.json("archive start archive --wait");
    println!(
        "the first base under the peak load takes {:.1?}",
        began.elapsed()
    );
    let mut age_ms = 0;
    while began.elapsed().as_secs() < 2 * seconds {
        sleep(Duration::from_millis(300)).await;
        age_ms = primary.json("archive status")["cut_age_ms"]
            .as_u64()
            .unwrap_or(u64::MAX)
            .max(age_ms);
    }
    bench.stop().await?;
    let (written, began) = (began.elapsed(), Instant::now());
    standby.json(&format!(
        "standby follow {}/archive --wait",
        primary.log_dir().display()
    ));
    println!(
        "the newest cut was at most {age_ms} ms old; {written:.0?} of writes replay in {:.1?}",
        began.elapsed()
    );
    Ok(())
}

async fn idle(regions: u64, time: Duration) -> Outcome<()> {
    let mut cluster = start().await?;
    cluster.json("config set leader_settle_ms 86400000");
    let keys = Vec::from_iter((0..regions).map(|it| Bytes::from(format!("idle/{it:08}"))));
    split_in_batches(&cluster.placements(), &keys, Duration::from_mins(10)).await?;
    scenario::wait(&mut cluster).await?;
    let cpu = || -> Outcome<Duration> {
        cluster
            .nodes()
            .into_iter()
            .filter_map(|it| cluster.process_id(it))
            .map(|it| Ok(Usage::of(it)?.cpu))
            .sum()
    };
    for command in ["archive stop", "archive start archive --wait"] {
        cluster.json(command);
        sleep(time).await;
        let before = cpu()?;
        sleep(time).await;
        let percent = 100.0 * (cpu()? - before).div_duration_f64(time);
        let metrics = http::get(&cluster.stores()[0], "/metrics").await?;
        let asleep = metrics
            .lines()
            .find(|it| !it.starts_with('#') && it.contains("hibernating_regions"));
        println!(
            "after `{command}`, all processes use {percent:.1} % of a core; {}",
            asleep.unwrap_or_default()
        );
    }
    Ok(())
}
