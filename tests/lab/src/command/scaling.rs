//! Measures the cost of regions, connections, large values and transactions on three stores, and
//! the stability of write latency.

use std::error::Error;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use serde_json::Value;
use tinykv_client::{Options, RawClient, TransactionClient, TransactionOptions};
use tinykv_harness::operator::split_in_batches;
use tinykv_harness::{Cluster, scenario};
use tokio::time::Instant;

use crate::program;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Runs `tinykv-ctl bench` on alternating pairs of configurations, and prints the throughput
/// ratios.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Number of pairs per comparison; the medians are reported
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Run only this measurement
    #[arg(long, value_enum)]
    only: Option<Part>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Transactions,
    RegionsAndConnections,
    Values,
    Steadiness,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(async { Box::pin(run(args)).await.map_err(|error| error.to_string()) })
}

async fn run(args: Args) -> Outcome<()> {
    let is_wanted = |part: &&Part| args.only.is_none_or(|only| only == **part);
    for part in Part::value_variants().iter().filter(is_wanted) {
        match part {
            Part::Transactions => transactions(args.rounds).await?,
            Part::RegionsAndConnections => regions_and_connections(args.rounds).await?,
            Part::Values => values().await?,
            Part::Steadiness => latency_under_load().await?,
        }
    }
    Ok(())
}

async fn transactions(rounds: u8) -> Outcome<()> {
    compare_pair(
        "one-phase commits / puts",
        rounds,
        [(&start(1).await?, "put"), (&start(1).await?, "txn")],
    );
    for _ in 0..rounds {
        let times = Box::pin(single_calls(&start(1).await?)).await?;
        let [put, timestamp, commit, both] = times.map(|time| time.as_micros());
        println!(
            "one caller, p50: put {put} µs, timestamp {timestamp} µs, one-phase commit {commit} µs, \
             with its timestamp {both} µs"
        );
    }
    Ok(())
}

async fn regions_and_connections(rounds: u8) -> Outcome<()> {
    for work in ["put", "get"] {
        let one = start(1).await?;
        compare_pair(
            &format!("{work}, 1,000 regions / 1"),
            rounds,
            [(&one, work), (&start(1_000).await?, work)],
        );
        let [few, many] = [1, 1_000].map(|it| format!("{work} --callers 1000 --connections {it}"));
        compare_pair(
            &format!("{work}, 1,000 connections / 1"),
            rounds,
            [(&one, &few), (&one, &many)],
        );
    }
    Ok(())
}

async fn values() -> Outcome<()> {
    for (work, bytes, values) in [
        ("batch-put", 100, 50),
        ("put", 10 << 10, 1),
        ("put", 1 << 20, 1),
    ] {
        let disk = disk_mib_per_second()?;
        let report = bench(
            &start(1).await?,
            &format!("{work} --value-size {bytes}"),
            10,
        );
        let written = rate(&report) * f64::from(3 * bytes * values) / f64::from(1 << 20);
        println!(
            "{work} of {bytes} bytes: three replicas take {written:.0} MiB/s, the disk {disk:.0}"
        );
    }
    Ok(())
}

/// Measures put latency at 70% of the peak rate. The peak is measured after the regions have split.
/// With a leader on each store, batches are smaller and the rate is lower than with the single
/// region of an empty cluster.
async fn latency_under_load() -> Outcome<()> {
    let (cluster, work) = (start(1).await?, "put --keys 10000000");
    let [empty, highest] = [90, 20].map(|seconds| rate(&bench(&cluster, work, seconds)));
    println!("{empty:.0} puts a second into an empty cluster, then {highest:.0}");
    let report = bench(&cluster, &format!("{work} --rate {:.0}", 0.7 * highest), 90);
    println!(
        "at 70 % of {highest:.0} puts a second: {}, errors {}",
        report["latencies"], report["errors"]
    );
    Ok(())
}

/// Prints the median ratio of the second run's rate to the first one's, and all rates.
fn compare_pair(name: &str, rounds: u8, runs: [(&Cluster, &str); 2]) {
    let rates = |_| runs.map(|(cluster, work)| rate(&bench(cluster, work, 3)));
    let mut pairs: Vec<_> = (0..rounds).map(rates).collect();
    pairs.sort_by(|one, other| (one[1] / one[0]).total_cmp(&(other[1] / other[0])));
    let [base, other] = pairs[pairs.len() / 2];
    println!("{name}: {:.2} {pairs:.0?}", other / base);
}

/// Starts a cluster in which the keys of `bench` are spread over `regions` regions.
async fn start(regions: u32) -> Outcome<Cluster> {
    let planned = Cluster::new(&program::ctl()?, 1, 3)?;
    let planned = planned.with_store_arguments(&[
        "--memory",
        "2GiB",
        "--region-split-qps",
        "0",
        "--region-split-flow",
        "0",
    ]);
    let cluster = scenario::start(planned).await?;
    cluster.ctl_ok(&["config", "set", "merge_limit", "0"]);
    let border = |at| Bytes::from(format!("tinykv-ctl/bench/{:012}", at * 100_000 / regions));
    split_in_batches(
        &cluster.placements(),
        &Vec::from_iter((1..regions).map(border)),
        Duration::from_mins(2),
    )
    .await?;
    Ok(cluster)
}

/// Returns four median latencies for a single caller: a put, and the timestamp, commit and total of
/// a one-key transaction. The caller alternates between puts and transactions.
async fn single_calls(cluster: &Cluster) -> Outcome<[Duration; 4]> {
    let raw = RawClient::new(&cluster.placements(), Options::default());
    let transactions =
        TransactionClient::connect(&cluster.placements(), TransactionOptions::default()).await?;
    let value = Bytes::from(vec![1; 100]);
    let mut times = [const { Vec::new() }; 4];
    for number in 0..5_000 {
        let key = Bytes::from(format!("single/{number}"));
        let begun = Instant::now();
        raw.put(key.clone(), value.clone()).await?;
        times[0].push(begun.elapsed());
        let begun = Instant::now();
        let transaction = transactions.begin().await?;
        let drawn = begun.elapsed();
        transaction.put(key, value.clone());
        transaction.commit().await?;
        let both = begun.elapsed();
        times[1].push(drawn);
        times[2].push(both - drawn);
        times[3].push(both);
    }
    Ok(times.map(|mut times| {
        times.sort();
        times[times.len() / 2]
    }))
}

fn bench(cluster: &Cluster, work: &str, seconds: u32) -> Value {
    cluster.json(&format!(
        "bench {work} --keep --warm-up 1 --duration {seconds}"
    ))
}

fn rate(report: &Value) -> f64 {
    report["calls_per_second"].as_f64().unwrap_or(f64::NAN)
}

fn disk_mib_per_second() -> Outcome<f64> {
    const MIB: u32 = 1024;
    let (mut file, block, begun) = (tempfile::tempfile()?, vec![1; 1 << 20], Instant::now());
    (0..MIB).try_for_each(|_| file.write_all(&block))?;
    file.sync_all()?;
    Ok(f64::from(MIB) / begun.elapsed().as_secs_f64())
}
