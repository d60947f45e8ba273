//! Measures the effect of a backup on writers, the size of an incremental backup, and the speed of
//! clone and restore. Also measures how the data size affects read throughput.

use std::error::Error;
use std::ops::Range;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use serde_json::Value;
use tinykv_backup::Job;
use tinykv_client::placement::Link;
use tinykv_client::{Bytes, Options, RawClient};
use tinykv_env::Prng;
use tinykv_harness::{Cluster, Usage, scenario};
use tinykv_proto::backup::StartRequest;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::program;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Duration of one write measurement, with or without a backup. It is long enough for a busy store
/// to write many backup files.
const WRITE_DURATION: Duration = Duration::from_secs(15);

/// Duration of the warm-up and of a read measurement.
const SHORT_DURATION: Duration = Duration::from_secs(5);

/// Measures backups of three stores. Needs free space in TMPDIR of three times the data size.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Total size of the values, in MiB; each is 1 KiB and compresses to half
    #[arg(long, default_value_t = 10_240)]
    mib: u64,
    /// Stop after measuring gets from a hundredth of the data and from all of it
    #[arg(long)]
    only_gets: bool,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(async { Box::pin(run(args)).await.map_err(|error| error.to_string()) })
}

async fn run(args: Args) -> Outcome<()> {
    let (cluster, place) = (start(3).await?, tempfile::tempdir()?);
    let client = RawClient::new(
        &cluster.placements(),
        Options {
            deadline: Duration::from_mins(2),
        },
    );
    let mib = args.mib;
    fill_and_read(&cluster, &client, mib).await?;
    if args.only_gets {
        return Ok(());
    }
    let create = format!("backup create {} --timeout 3600", place.path().display());
    println!(
        "puts during a backup / without: {:.3}",
        slowdown(&cluster, &client).await?
    );

    let (begun, first) = (Instant::now(), cluster.json(&format!("{create} --wait")));
    println!(
        "without writers a backup takes {:.0?}: {first}",
        begun.elapsed()
    );
    let changed = (number(&first["regions"]) / 100.0).round().max(1.0) as u64;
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
            / number(
                &target.json(&format!(
                    "restore {} --timeout 3600",
                    place.path().display()
                ))["seconds"],
            );
        println!(
            "restore into {stores} stores: {rate:.0} MiB/s each; {:.0?} with the check before",
            begun.elapsed()
        );
    }
    Ok(())
}

/// Writes the data in two parts, and prints the rate of gets after each.
async fn fill_and_read(cluster: &Cluster, client: &RawClient, mib: u64) -> Outcome<()> {
    for part in [0..mib / 100, mib / 100..mib] {
        let begun = Instant::now();
        fill(client, part.clone()).await;
        let took = begun.elapsed();
        wait_until_idle(cluster).await?;
        let get = move |client: RawClient, random: u64| async move {
            client
                .get(key(random % (part.end * 1024).max(1)))
                .await
                .is_ok()
        };
        let (_cold, warm) = (
            rate(client, SHORT_DURATION, get).await,
            rate(client, SHORT_DURATION, get).await,
        );
        println!(
            "{} MiB after {took:.0?} of writing: {warm:.0} gets a second",
            part.end
        );
    }
    Ok(())
}

async fn start(stores: usize) -> Outcome<Cluster> {
    let planned = Cluster::new(&program::ctl()?, 1, stores)?;
    // Disable load-based splits, which would change the write rate on their own.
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

async fn fill(client: &RawClient, mib: Range<u64>) {
    let (mut calls, mut random) = (JoinSet::new(), Prng::new(mib.start));
    let mut value = || {
        Bytes::from(
            (0..64)
                .flat_map(|_| random.next_u64().to_le_bytes())
                .collect::<Vec<_>>()
                .repeat(2),
        )
    };
    for batch in mib {
        let (client, pairs) = (
            client.clone(),
            (0..1024)
                .map(|at| (key(batch * 1024 + at).into(), value()))
                .collect::<Vec<_>>(),
        );
        calls.spawn(async move { while client.batch_put(pairs.clone()).await.is_err() {} });
        if calls.len() == 8 {
            calls.join_next().await;
        }
    }
    calls.join_all().await;
}

/// Waits until CPU usage is low, which indicates that compactions and splits have finished.
async fn wait_until_idle(cluster: &Cluster) -> Outcome<()> {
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

/// Returns the ratio of put throughput during a backup to that without one. The two measurements
/// alternate, because a machine's speed drifts by more than a backup costs. The last backup is
/// cancelled at the end of its measurement.
async fn slowdown(cluster: &Cluster, client: &RawClient) -> Outcome<f64> {
    let put = |client: RawClient, random: u64| async move {
        client
            .put(
                format!("load/{}", random % 100_000),
                format!("{random:0100}"),
            )
            .await
            .is_ok()
    };
    let stores = Arc::new(tinykv_backup::Cluster::new(Link::new(
        &cluster.placements(),
        WRITE_DURATION,
    )));
    let (mut rates, mut mib_per_s) = ([Vec::new(), Vec::new()], Vec::new());
    rate(client, SHORT_DURATION, put).await;
    for has_backup in [false, true, true, false].repeat(2) {
        let place = tempfile::tempdir()?;
        rates[usize::from(has_backup)].push(tokio::select! {
            rate = rate(client, WRITE_DURATION, put) => rate,
            Err(error) = repeat_backups(&stores, place.path()), if has_backup => return Err(error),
        });
        if has_backup {
            let backups = place.path().read_dir()?.flatten();
            let files =
                backups.flat_map(|it| it.path().join("data").read_dir().into_iter().flatten());
            let sizes = files.flatten().flat_map(|it| it.metadata());
            let mib = sizes.map(|it| it.len()).sum::<u64>() >> 20;
            mib_per_s.push(mib / WRITE_DURATION.as_secs());
        }
    }
    println!("puts a second without a backup and with one: {rates:.0?}");
    println!("MiB a second that these backups wrote: {mib_per_s:?}");
    Ok(rates[1].iter().sum::<f64>() / rates[0].iter().sum::<f64>())
}

/// Makes one full backup after the other, each in a new directory below `parent`.
async fn repeat_backups(stores: &Arc<tinykv_backup::Cluster>, parent: &Path) -> Outcome<()> {
    for number in 0_u64.. {
        let request = StartRequest {
            url: parent.join(number.to_string()).display().to_string(),
            ..StartRequest::default()
        };
        let backup = Job::new(Arc::<tinykv_backup::Cluster>::clone(stores), &request).await?;
        backup.run().await?;
    }
    Ok(())
}

/// Returns the successful calls per second of 64 concurrent callers. Each call receives a random
/// number.
async fn rate<F: Future<Output = bool> + Send>(
    client: &RawClient,
    time: Duration,
    call: impl Fn(RawClient, u64) -> F + Copy + Send + 'static,
) -> f64 {
    let (mut callers, end) = (JoinSet::new(), Instant::now() + time);
    for _ in 0..64 {
        let (client, mut random) = (client.clone(), Prng::new(tinykv_backup::random_id()));
        callers.spawn(async move {
            let mut calls = 0;
            while Instant::now() < end {
                calls += u32::from(call(client.clone(), random.next_u64()).await);
            }
            f64::from(calls)
        });
    }
    callers.join_all().await.iter().sum::<f64>() / time.as_secs_f64()
}

/// Returns the sizes, in MiB, of the clone's hard-linked tables and of its unshared tables.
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
