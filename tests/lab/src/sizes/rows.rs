//! The measurements of outages, moves, reads, overwrites and imports.

use std::path::Path;
use std::time::Duration;

use tinykv_env::Prng;
use tinykv_harness::bench::{Bench, key};
use tinykv_harness::{Cluster, Node, Usage, health, operator, scenario};
use tokio::time::{Instant, sleep};

use super::stores::{
    Records, call_cost, metric, processes, settle, start, table_bytes, written_bytes,
};
use super::{Outcome, Report};

const MIB: f64 = 1_048_576.0;

pub(super) async fn outage(
    ctl: &Path,
    missed_mib: u64,
    mib: u64,
    split_size: &str,
    report: &mut Report,
) -> Outcome {
    let mut cluster = start(
        ctl,
        3,
        3,
        &["--memory=1GiB", "--region-split-size", split_size],
    )?;
    let (records, absent) = (Records::noise(mib, 1_024), Node::Store(2));
    let snapshots = |cluster: &Cluster| {
        cluster
            .log_tail(absent, usize::MAX)
            .matches("received a snapshot")
            .count()
    };
    records.fill(&cluster).await?;
    scenario::wait(&mut cluster).await?;
    scenario::stop(&mut cluster, absent).await?;
    let before = snapshots(&cluster);
    records
        .overwrite(&cluster, missed_mib as f64 / mib as f64, 1)
        .await?;
    let begun = Instant::now();
    cluster.start(absent)?;
    sleep(Duration::from_secs(4)).await;
    settle(&processes(&cluster)).await?;
    let overview =
        health::wait_until_replicated(&cluster.placements(), 3, Duration::from_mins(10)).await?;
    let applied = metric(&cluster, 2, "bytes_in_total").await? / MIB;
    println!(
        "  {} regions; {applied:.0} MiB applied and compacted after {:.0?}",
        overview.regions_total,
        begun.elapsed()
    );
    report.limit("snapshots", (snapshots(&cluster) - before) as f64, 0.0);
    report.limit(
        "MiB missed / MiB applied",
        missed_mib as f64 / applied,
        1.05,
    );
    Ok(())
}

pub(super) async fn moves(ctl: &Path, report: &mut Report) -> Outcome {
    let (mut cluster, records) = (
        start(ctl, 1, 2, &["--memory=256MiB"])?,
        Records::text(800, 1_024),
    );
    cluster.json("config set replica_count 1");
    // The fill leaves regions hot, and they would move back as they cool.
    cluster.json("config set hot_limit 0");
    records.fill(&cluster).await?;
    let mut bench = Bench::start(
        &cluster,
        &format!(
            "ycsb-a --distribution uniform --keys {} --value-size 1024 --rate 100",
            records.keys
        ),
    )?;
    bench.next_second().await?;
    let (before, cpu, stored) = (
        table_bytes(&cluster, 0).await?,
        cpu_seconds(&cluster)?,
        metric(&cluster, 0, "level_bytes").await?,
    );
    cluster.start(Node::Store(1))?;
    move_every_second_region(&cluster, records.keys).await?;
    cluster.poll_until(&["operator", "list"], |it| it.trim() == "[]");
    bench.stop().await?;
    settle(&processes(&cluster)).await?;
    let moved = metric(&cluster, 1, "level_bytes").await?;
    if moved < stored / 8.0 {
        return Err(format!("only {moved} of {stored} bytes have moved").into());
    }
    let rewritten = [
        table_bytes(&cluster, 0).await? - before,
        table_bytes(&cluster, 1).await?,
    ]
    .map(|it| it / moved);
    println!(
        "  {:.0} of {:.0} MiB moved, with {:.0} ms of CPU time each; rewritten by sender and receiver: {rewritten:.2?}",
        moved / MIB,
        stored / MIB,
        1e3 * (cpu_seconds(&cluster)? - cpu) * MIB / moved
    );
    report.limit(
        "table bytes for a moved byte, with the copy",
        1.0 + rewritten[0] + rewritten[1],
        1.5,
    );
    Ok(())
}

/// Leaves each moved region's neighbours on the first store, which is the worst case.
async fn move_every_second_region(cluster: &Cluster, keys: u64) -> Outcome {
    let (placements, limit) = (cluster.placements(), Duration::from_mins(2));
    cluster.poll_until(&["store", "list"], |it| it.matches("\"up\"").count() == 2);
    let stores = cluster.json("store list");
    let (from, to) = stores[0]["id"]
        .as_u64()
        .zip(stores[1]["id"].as_u64())
        .ok_or("a store has no id")?;
    let overview = health::overview(&placements)
        .await
        .ok_or("placement does not respond")?;
    let mut samples = Vec::from_iter((0..100).map(|it| key(keys * it / 100)));
    samples.dedup_by_key(|it| operator::region_of(&overview, it));
    for key in samples.iter().skip(1).step_by(2) {
        operator::move_peer(&placements, key, from, to, limit).await?;
    }
    Ok(())
}

pub(super) async fn reads(ctl: &Path, report: &mut Report) -> Outcome {
    let (cluster, records) = (
        start(ctl, 1, 1, &["--memory=96MiB"])?,
        Records::noise(250, 100),
    );
    records.fill(&cluster).await?;
    records.overwrite(&cluster, 0.05, 1).await?;
    let get = call_cost(&cluster, &format!("get --keys {}", records.keys)).await?;
    report.limit("reads for a get", get.reads, 1.2);
    report.limit("KB read for a get", get.read_bytes / 1e3, 6.0);
    drop(cluster);
    let (cluster, records) = (
        start(ctl, 1, 1, &["--memory=512MiB"])?,
        Records::noise(30, 100),
    );
    records.fill(&cluster).await?;
    let scan = call_cost(
        &cluster,
        &format!("scan --callers 16 --keys {}", records.keys),
    )
    .await?;
    report.limit("switches for a cached scan", scan.switches, 0.3);
    println!(
        "  CPU time: {:.0} µs for a get, {:.0} µs for a scan of 50",
        get.cpu_us, scan.cpu_us
    );
    Ok(())
}

/// Fills a store, overwrites a `share` of it, and measures the overwriting of as much again.
pub(super) async fn overwrite(
    ctl: &Path,
    memory: &str,
    mib: u64,
    value_bytes: usize,
    share: f64,
) -> Outcome {
    let (cluster, records) = (
        start(ctl, 1, 1, &["--memory", memory])?,
        Records::noise(mib, value_bytes),
    );
    let (bytes, store) = (mib as f64 * MIB, processes(&cluster));
    records.fill(&cluster).await?;
    println!(
        "  table bytes for a byte of a sorted fill: {:.2}",
        table_bytes(&cluster, 0).await? / bytes
    );
    records.overwrite(&cluster, share, 1).await?;
    let before = (table_bytes(&cluster, 0).await?, written_bytes(&store)?);
    records.overwrite(&cluster, share, 2).await?;
    println!(
        "  for an overwritten byte: {:.2} bytes, {:.2} of them tables; space {:.2}",
        (written_bytes(&store)? - before.1) / bytes / share,
        (table_bytes(&cluster, 0).await? - before.0) / bytes / share,
        metric(&cluster, 0, "level_bytes").await? / bytes
    );
    Ok(())
}

pub(super) async fn import(ctl: &Path) -> Outcome {
    let (records, dir, mut random) = (Records::text(123, 100), tempfile::tempdir()?, Prng::new(1));
    let [file, backup] =
        ["records.tsv", "backup"].map(|it| dir.path().join(it).display().to_string());
    let line = |number| {
        [
            key(number).as_bytes(),
            b"\t",
            &records.value(&mut random),
            b"\n",
        ]
        .concat()
    };
    std::fs::write(&file, Vec::from_iter((0..records.keys).flat_map(line)))?;
    let mut puts = None;
    for command in [
        &["puts"][..],
        &["import", &file, "--header=no"],
        &["restore", &backup],
    ] {
        let cluster = start(ctl, 3, 3, &["--memory=256MiB"])?;
        let before = cpu_seconds(&cluster)?;
        if puts.is_none() {
            records.fill(&cluster).await?;
        } else {
            cluster.ctl_ok(command);
            settle(&processes(&cluster)).await?;
        }
        let us = 1e6 * (cpu_seconds(&cluster)? - before) / records.keys as f64;
        if puts.is_none() {
            cluster.ctl_ok(&["backup", "create", &backup, "--wait"]);
        }
        println!(
            "  {}: {us:.1} µs for a record on three stores, {:.2} of puts",
            command[0],
            us / *puts.get_or_insert(us)
        );
    }
    Ok(())
}

fn cpu_seconds(cluster: &Cluster) -> Outcome<f64> {
    processes(cluster)
        .into_iter()
        .map(|it| Ok(Usage::of(it)?.cpu.as_secs_f64()))
        .sum()
}
