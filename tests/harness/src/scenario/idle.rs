//! Measures thousands of idle regions: their resource usage, the latency of waking one, and their
//! recovery time after the leader's store is killed.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tinykv_client::RawClient;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::health::{overview, store_at, wait_until_replicated};
use crate::load::client;
use crate::operator::split_in_batches;
use crate::tally::{in_ms, percentile};
use crate::{Cluster, Usage};

use super::failover::busiest;
use super::replicated_cluster;

/// Timeout of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for the splits, and for the new regions to have leaders and all their replicas.
const SPLIT_TIMEOUT: Duration = Duration::from_mins(10);
/// Idle time before a measurement: twice the default of `--hibernate-after-s`.
const HIBERNATION_WAIT: Duration = Duration::from_mins(1);
/// Duration of the resource usage measurement.
const MEASUREMENT_TIME: Duration = Duration::from_mins(1);
/// Number of hibernating regions that are read, one at a time.
const FIRST_READS: usize = 200;
/// Maximum number of writes in flight after the kill.
const WRITES_AT_ONCE: usize = 256;

/// The measured cost of hibernating regions.
#[derive(Clone, Debug, Default, Serialize)]
pub struct IdleReport {
    /// Number of regions.
    pub regions: u64,
    /// Time from the first split request until all regions were fully replicated, in seconds.
    pub split_seconds: f64,
    /// Total CPU usage of all processes while idle, in percent of one core.
    pub cpu_percent: f64,
    /// Idle CPU usage of each process, placement first, in percent of one core.
    pub cpu_percent_each: Vec<f64>,
    /// Resident memory of each process, in mebibytes.
    pub resident_mebibytes: Vec<u64>,
    /// Median latency of the first read of a hibernating region, in microseconds.
    pub first_read_p50_us: u64,
    /// 99th percentile latency of the first read, in microseconds.
    pub first_read_p99_us: u64,
    /// Maximum latency of the first read, in microseconds.
    pub first_read_longest_us: u64,
    /// Number of regions that the killed store led.
    pub lost_leaders: u32,
    /// Median time from the kill until a region acknowledged a write, in milliseconds.
    pub writable_p50_ms: u64,
    /// 99th percentile of the time until a region acknowledged a write, in milliseconds.
    pub writable_p99_ms: u64,
    /// Time until the last region acknowledged a write, in milliseconds.
    pub writable_longest_ms: u64,
}

/// Splits the key space into `regions` regions, lets them hibernate, measures their cost, and then
/// kills a store.
///
/// # Errors
/// The splits did not complete, or a call failed.
pub async fn idle(binary: &Path, regions: u64) -> Result<IdleReport, String> {
    let mut cluster = replicated_cluster(binary).await?;
    let done = run(&mut cluster, regions).await;
    done.map_err(|problem| format!("{problem}\n{}", cluster.logs()))
}

async fn run(cluster: &mut Cluster, regions: u64) -> Result<IdleReport, String> {
    let placements = cluster.placements();
    let whole = overview(&placements).await;
    let there = whole.map_or(0, |whole| whole.regions_total);
    let keys: Vec<Bytes> = (1..=regions.saturating_sub(there)).map(key).collect();
    let begin = Instant::now();
    split_in_batches(&placements, &keys, SPLIT_TIMEOUT).await?;
    let whole = wait_until_replicated(&placements, cluster.stores().len(), SPLIT_TIMEOUT).await?;
    let mut report = IdleReport {
        regions: whole.regions_total,
        split_seconds: begin.elapsed().as_secs_f64(),
        ..IdleReport::default()
    };
    let client = client(&placements, CALL_TIMEOUT).await?;
    // Warm up the routes and connections.
    for key in &keys {
        let read = client.get(key.clone()).await;
        read.map_err(|error| error.to_string())?;
    }
    sleep(HIBERNATION_WAIT).await;
    cost(cluster, &mut report).await?;
    first_reads(&client, &keys, &mut report).await?;
    sleep(HIBERNATION_WAIT).await;
    kill(cluster, &client, &keys, &mut report).await?;
    Ok(report)
}

/// Measures the CPU and memory usage of the idle processes.
async fn cost(cluster: &Cluster, report: &mut IdleReport) -> Result<(), String> {
    let begin = Instant::now();
    let before = usages(cluster)?;
    sleep(MEASUREMENT_TIME).await;
    let (after, lasted) = (usages(cluster)?, begin.elapsed().as_secs_f64());
    report.cpu_percent_each = before
        .iter()
        .zip(&after)
        .map(|(before, after)| (after.cpu - before.cpu).as_secs_f64() / lasted * 100.0)
        .collect();
    report.cpu_percent = report.cpu_percent_each.iter().sum();
    report.resident_mebibytes = after
        .iter()
        .map(|usage| usage.resident_bytes >> 20)
        .collect();
    Ok(())
}

fn usages(cluster: &Cluster) -> Result<Vec<Usage>, String> {
    let ids = cluster
        .nodes()
        .into_iter()
        .filter_map(|node| cluster.process_id(node));
    ids.map(Usage::of)
        .collect::<Result<_, _>>()
        .map_err(|error| error.to_string())
}

async fn first_reads(
    client: &RawClient,
    keys: &[Bytes],
    report: &mut IdleReport,
) -> Result<(), String> {
    let mut took = Vec::new();
    for key in keys.iter().step_by((keys.len() / FIRST_READS).max(1)) {
        let begin = Instant::now();
        let read = client.get(key.clone()).await;
        read.map_err(|error| error.to_string())?;
        took.push(begin.elapsed().as_micros() as u64);
    }
    took.sort_unstable();
    report.first_read_p50_us = percentile(&took, 50);
    report.first_read_p99_us = percentile(&took, 99);
    report.first_read_longest_us = percentile(&took, 100);
    Ok(())
}

/// Kills the store that leads the most regions, and writes to every region until it acknowledges a
/// write.
async fn kill(
    cluster: &mut Cluster,
    client: &RawClient,
    keys: &[Bytes],
    report: &mut IdleReport,
) -> Result<(), String> {
    let whole = overview(&cluster.placements()).await;
    let whole = whole.ok_or("placement did not answer")?;
    let (id, address) = busiest(&whole).ok_or("no store leads anything")?;
    let node = store_at(cluster, &address).ok_or("the busiest store is not ours")?;
    let status = whole.stores.iter().find(|status| {
        let store = status.store.as_ref();
        store.is_some_and(|store| store.id == id)
    });
    report.lost_leaders = status.map_or(0, |status| status.leaders);
    let turns = Arc::new(Semaphore::new(WRITES_AT_ONCE));
    let begin = Instant::now();
    cluster.kill(node).map_err(|error| error.to_string())?;
    let mut writes = JoinSet::new();
    for key in keys {
        let (client, key, turns) = (client.clone(), key.clone(), Arc::clone(&turns));
        writes.spawn(async move {
            while begin.elapsed() < CALL_TIMEOUT {
                let turn = turns.acquire().await.map_err(|error| error.to_string())?;
                let put = client.put(key.clone(), "awake").await;
                drop(turn);
                // Retry a write with an unknown outcome, as an application would.
                if put.is_ok() {
                    return Ok(in_ms(begin.elapsed()));
                }
            }
            Err(format!("{key:?} was not written in {CALL_TIMEOUT:?}"))
        });
    }
    let mut took = Vec::new();
    while let Some(written) = writes.join_next().await {
        took.push(written.map_err(|error| error.to_string())??);
    }
    took.sort_unstable();
    report.writable_p50_ms = percentile(&took, 50);
    report.writable_p99_ms = percentile(&took, 99);
    report.writable_longest_ms = percentile(&took, 100);
    Ok(())
}

/// Returns the start key of a region.
fn key(number: u64) -> Bytes {
    Bytes::from(format!("i{number:06}"))
}
