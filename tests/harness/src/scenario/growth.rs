//! Fills one region with millions of keys, and verifies that it splits automatically and that the
//! resulting regions are balanced across the stores.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tinykv_client::RawClient;
use tinykv_proto::placement::OverviewResponse;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

use crate::Cluster;
use crate::Placements;
use crate::health::overview;
use crate::load::client;
use crate::records::{key, value};
use crate::tally::{IntervalStats, Tally, in_ms};

use super::replicated_cluster;

/// Timeout of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the cluster to become balanced after the last write.
const BALANCE_TIMEOUT: Duration = Duration::from_mins(5);
/// Interval between balance checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The largest relative deviation from the mean that counts as balanced.
const IMBALANCE_MAX: f64 = 0.1;
/// One in this many records is read back.
const READ_BACK_EVERY: u64 = 100;

/// The results of the load, and the cluster's state afterwards.
#[derive(Clone, Debug, Default, Serialize)]
pub struct GrowthReport {
    /// Number of records written, confirmed by a count afterwards.
    pub records: u64,
    /// Number of records read back and verified.
    pub read_back: u64,
    /// Statistics of the write batches.
    pub load: IntervalStats,
    /// Write throughput.
    pub records_per_second: u64,
    /// Number of regions before the load.
    pub regions_before: u64,
    /// Number of regions at the end.
    pub regions: u64,
    /// Time from the last write until leaders and sizes were balanced, in milliseconds.
    pub even_after_ms: u64,
    /// Number of regions led by each store.
    pub leaders: Vec<u32>,
    /// Number of peers on each store.
    pub peers: Vec<u32>,
    /// Total size of the regions on each store, in mebibytes.
    pub mebibytes: Vec<u64>,
    /// Total size of the regions that each store leads, in mebibytes.
    pub led_mebibytes: Vec<u64>,
}

/// Writes `records` records in batches from `writers` writers, then waits for the cluster to become
/// balanced.
///
/// # Errors
/// A call failed, a record is missing, or the cluster did not become balanced in time.
pub async fn growth(
    binary: &Path,
    records: u64,
    batch: u64,
    writers: usize,
) -> Result<GrowthReport, String> {
    let cluster = replicated_cluster(binary).await?;
    let done = run(&cluster, records, batch, writers).await;
    done.map_err(|problem| format!("{problem}\n{}", cluster.logs()))
}

async fn run(
    cluster: &Cluster,
    records: u64,
    batch: u64,
    writers: usize,
) -> Result<GrowthReport, String> {
    let placements = cluster.placements();
    let client = client(&placements, CALL_TIMEOUT).await?;
    let whole = overview(&placements).await;
    let mut report = GrowthReport {
        records,
        regions_before: whole.map_or(0, |whole| whole.regions_total),
        ..GrowthReport::default()
    };
    report.load = fill(&client, records, batch, writers).await?;
    report.records_per_second = (records as f64 / report.load.seconds) as u64;
    let loaded = Instant::now();
    wait_until_balanced(&placements, &mut report).await?;
    report.even_after_ms = in_ms(loaded.elapsed());
    let counted = client.count("", "").await;
    let counted = counted.map_err(|error| error.to_string())?;
    if counted != records {
        return Err(format!("{records} records were written, {counted} counted"));
    }
    report.read_back = read_back(&client, records).await?;
    Ok(report)
}

/// Writes every record once.
///
/// # Errors
/// A write failed. The first error is returned.
pub(super) async fn fill(
    client: &RawClient,
    records: u64,
    batch: u64,
    writers: usize,
) -> Result<IntervalStats, String> {
    let next = Arc::new(AtomicU64::new(0));
    let tally = Arc::new(Tally::new());
    let mut tasks: JoinSet<Result<(), String>> = JoinSet::new();
    for _ in 0..writers {
        let (client, next, tally) = (client.clone(), Arc::clone(&next), Arc::clone(&tally));
        tasks.spawn(async move {
            loop {
                let first = next.fetch_add(batch, Ordering::Relaxed);
                let numbers = first..records.min(first + batch);
                if numbers.is_empty() {
                    return Ok(());
                }
                let items = numbers.end - numbers.start;
                let pairs = numbers.map(|number| (key(number), value(number))).collect();
                let begin = Instant::now();
                let put = client.batch_put(pairs).await;
                put.map_err(|error| format!("a batch failed: {error}"))?;
                tally.record(begin, items);
            }
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended.map_err(|error| error.to_string())??;
    }
    Ok(tally.take())
}

async fn read_back(client: &RawClient, records: u64) -> Result<u64, String> {
    let numbers: Vec<u64> = (0..records).step_by(READ_BACK_EVERY as usize).collect();
    for chunk in numbers.chunks(500) {
        let keys: Vec<Bytes> = chunk.iter().map(|number| key(*number)).collect();
        let mut found = client
            .batch_get(keys)
            .await
            .map_err(|error| error.to_string())?;
        let mut expected: Vec<(Bytes, Bytes)> = chunk
            .iter()
            .map(|number| (key(*number), value(*number)))
            .collect();
        found.sort_unstable();
        expected.sort_unstable();
        if found != expected {
            return Err("a record holds what was not written to it".to_owned());
        }
    }
    Ok(numbers.len() as u64)
}

/// Waits until every region has a leader, and leader counts and sizes are balanced.
async fn wait_until_balanced(
    placements: &Placements,
    report: &mut GrowthReport,
) -> Result<(), String> {
    let deadline = Instant::now() + BALANCE_TIMEOUT;
    let mut look = interval(POLL_INTERVAL);
    loop {
        look.tick().await;
        if let Some(whole) = overview(placements).await {
            describe(&whole, report);
            let leaders = report.leaders.iter().map(|count| f64::from(*count));
            let sizes = report.mebibytes.iter().map(|size| *size as f64);
            let led = whole.regions.iter().all(|region| region.leader.is_some());
            if led && is_balanced(leaders) && is_balanced(sizes) {
                return Ok(());
            }
        }
        if Instant::now() >= deadline {
            return Err(format!("not even after {BALANCE_TIMEOUT:?}: {report:?}"));
        }
    }
}

/// Returns whether every value is within 10% of the mean, or within 1 if that is larger.
fn is_balanced(values: impl Iterator<Item = f64> + Clone) -> bool {
    let mean = values.clone().sum::<f64>() / values.clone().count().max(1) as f64;
    let allowed = (mean * IMBALANCE_MAX).max(1.0);
    values
        .into_iter()
        .all(|value| (value - mean).abs() <= allowed)
}

fn describe(whole: &OverviewResponse, report: &mut GrowthReport) {
    report.regions = whole.regions_total;
    report.leaders = whole.stores.iter().map(|store| store.leaders).collect();
    report.peers = whole.stores.iter().map(|store| store.regions).collect();
    let ids = whole
        .stores
        .iter()
        .map(|status| status.store.as_ref().map_or(0, |store| store.id));
    let sizes = |on: &dyn Fn(&tinykv_proto::placement::RegionStatus, u64) -> bool| {
        ids.clone()
            .map(|id| {
                let regions = whole.regions.iter().filter(|region| on(region, id));
                regions.map(|region| region.approximate_size).sum::<u64>() >> 20
            })
            .collect()
    };
    report.mebibytes = sizes(&|status, id| {
        let mut peers = status.region.iter().flat_map(|region| &region.peers);
        peers.any(|peer| peer.store_id == id)
    });
    report.led_mebibytes = sizes(&|status, id| {
        let leader = status.leader.as_ref();
        leader.is_some_and(|leader| leader.store_id == id)
    });
}

#[cfg(test)]
mod tests {
    use super::is_balanced;

    #[test]
    fn values_within_ten_percent_of_the_mean_are_balanced() {
        assert!(is_balanced([100.0, 91.0, 109.0].into_iter()));
        assert!(!is_balanced([100.0, 80.0, 120.0].into_iter()));
        // Integers cannot be distributed more evenly than this.
        assert!(is_balanced([2.0, 2.0, 3.0].into_iter()));
    }
}
