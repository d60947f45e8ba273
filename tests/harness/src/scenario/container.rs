//! Runs stores in memory-limited containers while clients write more data than fits in memory.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use serde::Serialize;
use tinykv_client::{RawClient, Scan};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::group::ControlGroup;
use crate::load::{Load, client};
use crate::{Cluster, Node, Usage};

use super::overload::{CallKind, Offer, Rates, Target};
use super::start;

/// Length of a large value, in bytes.
const LARGE_VALUE_BYTES: usize = 1 << 20;
/// Number of clients that write large values and scan them.
const CLIENTS: u64 = 8;
/// Number of large values per client. They total twice the memory of a 128 MiB store.
const KEYS: u64 = 32;
/// Number of clients of each kind of overload, and of those beside them that never read their replies.
const OVERLOAD_CLIENTS: usize = 300;
const SLOW_READERS: usize = 48;
/// Duration of each kind of overload.
const OVERLOAD_TIME: Duration = Duration::from_secs(8);
/// Timeout for the workload.
const TIME_MAX: Duration = Duration::from_mins(10);

/// The results of the container scenario.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ContainerReport {
    /// Number of acknowledged small writes.
    pub acknowledged: u64,
    /// Number of keys read back and verified.
    pub keys: usize,
    /// Number of large values written.
    pub large_writes: u64,
    /// Total bytes returned by scans of large values.
    pub scanned_bytes: u64,
    /// Number of failed writes and scans of large values.
    pub refused: u64,
    /// The results of each kind of overload.
    pub overloads: Vec<(CallKind, Rates)>,
    /// The peak resident memory of each store.
    pub resident_peak_bytes: Vec<u64>,
}

/// Writes `records` small records into three stores with `limit` bytes of memory each, while other
/// clients write and scan large values. Then overloads them with each kind of call, beside slow readers.
///
/// # Errors
/// The outer result is [`Err`] if a control group cannot be created. The inner result is an error
/// if a process exited or an acknowledged write is missing.
pub async fn container(
    binary: &Path,
    limit: u64,
    records: u64,
    writers: usize,
) -> io::Result<Result<ContainerReport, String>> {
    // The groups are declared first to outlive the cluster, whose processes belong to them.
    let groups = (0..3)
        .map(|number| ControlGroup::with_memory(&format!("tinykv-store-{number}"), limit))
        .collect::<io::Result<Vec<ControlGroup>>>()?;
    let mut cluster = Cluster::new(binary, 1, groups.len())?;
    for (number, group) in groups.iter().enumerate() {
        cluster.site(Node::Store(number)).control_group = Some(group.procs_file());
    }
    Ok(load(cluster, records, writers).await)
}

async fn load(cluster: Cluster, records: u64, writers: usize) -> Result<ContainerReport, String> {
    let mut cluster = start(cluster).await?;
    let client = client(&cluster.placements(), Duration::from_secs(10)).await?;
    let counts = Arc::new(Counts::default());
    let mut heavy = JoinSet::new();
    for number in 0..CLIENTS {
        heavy.spawn(write_and_scan_large(
            client.clone(),
            number,
            Arc::clone(&counts),
        ));
    }
    let small = Load::start(&client, writers, records.div_ceil(writers as u64), true, 1);
    let ledger = timeout(TIME_MAX, small.finish()).await;
    heavy.shutdown().await;
    check_running(&mut cluster)?;
    let overloads = overload(&mut cluster).await?;
    let ledger = ledger.map_err(|_| format!("writes go on for ever\n{}", cluster.logs()))?;
    let keys = ledger.verify(&client).await;
    let keys = keys.map_err(|problem| format!("{problem}\n{}", cluster.logs()))?;
    let mut report = ContainerReport {
        acknowledged: ledger.acknowledged,
        keys,
        large_writes: counts.written.load(Ordering::Relaxed),
        scanned_bytes: counts.scanned_bytes.load(Ordering::Relaxed),
        refused: counts.refused.load(Ordering::Relaxed),
        overloads,
        resident_peak_bytes: Vec::new(),
    };
    for store in (0..cluster.stores().len()).map(Node::Store) {
        let usage = cluster.process_id(store).map(Usage::of).transpose();
        let usage = usage.map_err(|error| error.to_string())?;
        report
            .resident_peak_bytes
            .extend(usage.map(|usage| usage.resident_peak_bytes));
    }
    Ok(report)
}

async fn overload(cluster: &mut Cluster) -> Result<Vec<(CallKind, Rates)>, String> {
    let (target, mut results) = (Target::fill(cluster).await?, Vec::new());
    for &kind in CallKind::value_variants() {
        let _slow = target
            .open_slow_readers(SLOW_READERS)
            .map_err(|error| error.to_string())?;
        let offer = Offer {
            kind,
            clients: OVERLOAD_CLIENTS,
            rate: f64::INFINITY,
            time: OVERLOAD_TIME,
        };
        let rates = offer.run(&target).await.map_err(|error| error.to_string());
        let rates = check_running(cluster).and(rates);
        results.push((
            kind,
            rates.map_err(|problem| format!("{kind:?}: {problem}"))?,
        ));
    }
    Ok(results)
}

fn check_running(cluster: &mut Cluster) -> Result<(), String> {
    for node in cluster.nodes() {
        if let Some(status) = cluster.poll_exit(node).map_err(|error| error.to_string())? {
            return Err(format!("{node:?} ended: {status}\n{}", cluster.logs()));
        }
    }
    Ok(())
}

#[derive(Debug, Default)]
struct Counts {
    written: AtomicU64,
    scanned_bytes: AtomicU64,
    refused: AtomicU64,
}

/// Writes and scans large values in an endless loop.
async fn write_and_scan_large(client: RawClient, number: u64, counts: Arc<Counts>) {
    let value = Bytes::from(vec![b'0' + number as u8; LARGE_VALUE_BYTES]);
    loop {
        for key in 0..KEYS {
            let key = format!("large-{number}-{key:03}");
            let counter = match client.put(key, value.clone()).await {
                Ok(()) => &counts.written,
                Err(_) => &counts.refused,
            };
            counter.fetch_add(1, Ordering::Relaxed);
        }
        let mut scan = client.scan(Scan::prefix(format!("large-{number}-")));
        loop {
            match scan.next().await {
                Ok(Some((_, value))) => {
                    let bytes = value.len() as u64;
                    counts.scanned_bytes.fetch_add(bytes, Ordering::Relaxed);
                }
                Ok(None) => break,
                Err(_) => {
                    counts.refused.fetch_add(1, Ordering::Relaxed);
                    break;
                }
            }
        }
    }
}
