//! The cost of a backup to writers, the size of a second one, and the speed of clone and restore.

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use serde_json::Value;
use tinykv_client::{Bytes, Options, RawClient};
use tinykv_env::Prng;
use tinykv_tests::cluster::{Cluster, Usage, role_binary, scenario};
use tinykv_tests::program;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Measures backups of three stores. Needs five times the data as free space in TMPDIR.
#[derive(Debug, Parser)]
struct Args {
    /// MiB of values, which have 1 KiB each and compress to half
    #[arg(long, default_value_t = 10_240)]
    mib: u64,
}

fn main() -> ExitCode {
    program::run(async {
        Box::pin(run(Args::parse().mib))
            .await
            .map_err(|error| error.to_string())
    })
}

async fn run(mib: u64) -> Outcome<()> {
    let (cluster, place) = (start(3).await?, tempfile::tempdir()?);
    let client = RawClient::new(
        &cluster.placements(),
        Options {
            deadline: Duration::from_secs(120),
        },
    );
    let create = format!("backup create {}", place.path().display());
    fill(&client, mib).await;
    await_rest(&cluster).await?;

    let before = write_rate(&cluster, 8, || true);
    let (begun, _) = (Instant::now(), cluster.json(&create));
    let during = write_rate(&cluster, usize::MAX, || {
        cluster.json("backup schedule")["completed_age_ms"].is_null()
    });
    let (took, after) = (begun.elapsed(), write_rate(&cluster, 8, || true));
    println!(
        "puts a second: {before:.0} before, {during:.0} during the backup of {took:.0?}, {after:.0} after"
    );
    println!("during / without: {:.3}", during / before.midpoint(after));

    let first = cluster.json(&format!("backup list {}", place.path().display()))[0].clone();
    let changed = (number(&first["regions"]) / 100.0).ceil() as u64;
    for region in 0..changed {
        cluster.json(&format!(
            "put {} changed",
            key((2 * region + 1) * mib * 512 / changed)
        ));
    }
    let second = cluster.json(&format!("{create} --one-moment --wait"));
    let share = 100.0 * number(&second["written_bytes"]) / number(&first["written_bytes"]);
    println!("after changes to {changed} regions {share:.1} % are written: {second}");

    let (begun, _) = (Instant::now(), cluster.json("clone create trial"));
    println!("a clone runs after {:.1?}", begun.elapsed());
    sleep(Duration::from_secs(20)).await;
    let (shared, own) = table_mib(&cluster)?;
    println!("20 s later it shares {shared} MiB of tables and has {own} MiB of its own");
    drop(cluster);
    for stores in [3, 1] {
        let (target, begun) = (start(stores).await?, Instant::now());
        let rate = mib as f64
            / number(&target.json(&format!("restore {}", place.path().display()))["seconds"]);
        println!(
            "restore into {stores} stores: {rate:.0} MiB/s each; {:.0?} with the check before",
            begun.elapsed()
        );
    }
    Ok(())
}

async fn start(stores: usize) -> Outcome<Cluster> {
    let planned = Cluster::new(&role_binary()?, 1, stores)?;
    // Splits by load would change the writers' rate by themselves.
    let planned = planned.with_store_arguments(&[
        "--memory",
        "2GiB",
        "--region-split-qps",
        "0",
        "--region-split-flow",
        "0",
    ]);
    Ok(scenario::start(planned).await?)
}

async fn fill(client: &RawClient, mib: u64) {
    let (mut calls, mut random) = (JoinSet::new(), Prng::new(1));
    let mut value = || {
        Bytes::from(
            (0..64)
                .flat_map(|_| random.next_u64().to_le_bytes())
                .collect::<Vec<_>>()
                .repeat(2),
        )
    };
    for batch in 0..mib {
        let (client, pairs) = (
            client.clone(),
            (0..1024)
                .map(|at| (key(batch * 1024 + at).into(), value()))
                .collect::<Vec<_>>(),
        );
        calls.spawn(async move { while client.batch_put(pairs.clone()).await.is_err() {} });
        if calls.len() == 4 {
            calls.join_next().await;
        }
    }
    calls.join_all().await;
}

/// Waits until compactions and splits are over.
async fn await_rest(cluster: &Cluster) -> Outcome<()> {
    let ids: Vec<u32> = cluster
        .nodes()
        .into_iter()
        .filter_map(|node| cluster.process_id(node))
        .collect();
    let cpu = || {
        ids.iter()
            .map(|id| Ok(Usage::of(*id)?.cpu))
            .sum::<Outcome<Duration>>()
    };
    loop {
        let before = cpu()?;
        sleep(Duration::from_secs(5)).await;
        if cpu()? < before + Duration::from_secs(1) {
            return Ok(());
        }
    }
}

/// The mean of runs of five seconds with 64 callers.
fn write_rate(cluster: &Cluster, runs_max: usize, goes_on: impl Fn() -> bool) -> f64 {
    let run =
        |_| number(&cluster.json("bench put --warm-up 0 --duration 5 --keep")["calls_per_second"]);
    let rates: Vec<f64> = (0..runs_max).take_while(|_| goes_on()).map(run).collect();
    println!("{rates:.0?}");
    rates.iter().sum::<f64>() / rates.len() as f64
}

/// The tables of the clone that have a second name, and the others.
fn table_mib(cluster: &Cluster) -> Outcome<(u64, u64)> {
    let mut bytes = [0, 0];
    for node in cluster.nodes() {
        for file in cluster
            .data_dir(node)
            .join("clones/trial/data/engine/lsm")
            .read_dir()?
            .flatten()
            .flat_map(|it| it.metadata())
        {
            bytes[usize::from(std::os::unix::fs::MetadataExt::nlink(&file) == 1)] += file.len();
        }
    }
    Ok((bytes[0] >> 20, bytes[1] >> 20))
}

fn key(number: u64) -> String {
    format!("data/{number:012}")
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or(f64::NAN)
}
