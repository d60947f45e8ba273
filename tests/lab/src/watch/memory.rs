//! Measures the memory that one store spends on many watchers, each of its own key.
//!
//! The first watcher stops reading, and its key is then flooded with writes. A control run makes the
//! same writes with journals but without watchers, so that the memtables of both runs grow alike.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tinykv_client::watch::Watch;
use tinykv_client::{Bytes, RawClient};
use tinykv_harness::operator::split_in_batches;
use tinykv_harness::{Cluster, Node};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Failure;
use super::setup::{self, LIMIT, flood, receive};
use crate::processes::memory_bytes;

/// Number of watchers.
pub(crate) const WATCHERS: u64 = 10_000;
/// Size of the flood: twice the allowed memory, and below the size limit of a journal.
const FLOOD_MIB: u64 = 200;
/// The values that are written in turn to the key of every watcher that reads.
const ROUNDS: [&str; 3] = ["before the flood", "after the flood", "last"];
/// Time for the store's allocator to return freed memory, before each measurement.
const ALLOCATOR_WAIT: Duration = Duration::from_secs(3);

/// The results of both runs.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    watchers: u64,
    regions: u64,
    /// Number of gRPC connections to the store.
    connections: u64,
    /// Number of changes that the reading watchers received.
    changes: usize,
    flood_mib: u64,
    control_mib: ResidentMemory,
    watched_mib: ResidentMemory,
    /// The difference between the runs.
    pub(crate) extra_mib: ResidentMemory,
}

/// The store's resident memory without file-mapped pages, in MiB.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct ResidentMemory {
    pub(crate) before_flood: i64,
    pub(crate) after_flood: i64,
}

/// Makes both runs, and fails unless every watcher receives exactly its changes.
pub(crate) async fn measure(binary: &Path, regions: u64) -> Result<Report, Failure> {
    let control_mib = {
        let (cluster, client) = start(binary, regions).await?;
        drop(client.watch(Watch::prefix("")).await?);
        write_and_measure(&cluster, &client, 0).await?
    };

    let (cluster, client) = start(binary, regions).await?;
    let mut stalled = client.watch(Watch::key(key(0))).await?;
    // The timeout leaves a read in progress, whose page is not collected.
    let _ = timeout(Duration::from_millis(100), stalled.next()).await;
    let mut readers = JoinSet::new();
    for number in 1..WATCHERS {
        let mut watcher = client.watch(Watch::key(key(number))).await?;
        let values = ROUNDS.map(|round| value(number, round));
        readers.spawn(async move { receive(&mut watcher, values).await });
    }
    let watched_mib = write_and_measure(&cluster, &client, WATCHERS - 1).await?;
    let connections = cluster.metric("tinykv_grpc_connections").await?;
    write_round(&client, ROUNDS[2]).await?;
    let mut changes = 0;
    while let Some(received) = readers.join_next().await {
        received??;
        changes += ROUNDS.len();
    }
    receive(&mut stalled, flood(FLOOD_MIB)).await?;
    Ok(Report {
        watchers: WATCHERS,
        regions,
        connections,
        changes,
        flood_mib: FLOOD_MIB,
        control_mib,
        watched_mib,
        extra_mib: ResidentMemory {
            before_flood: watched_mib.before_flood - control_mib.before_flood,
            after_flood: watched_mib.after_flood - control_mib.after_flood,
        },
    })
}

async fn start(binary: &Path, regions: u64) -> Result<(Cluster, RawClient), Failure> {
    let (cluster, client) = setup::start(binary, 1, &["--memory", "1GiB"]).await?;
    let borders = (1..regions).map(|region| key(region * WATCHERS / regions));
    split_in_batches(&cluster.placements(), &Vec::from_iter(borders), LIMIT).await?;
    Ok((cluster, client))
}

/// Measures before and after the flood, each time while the store holds `waiting` reads.
async fn write_and_measure(
    cluster: &Cluster,
    client: &RawClient,
    waiting: u64,
) -> Result<ResidentMemory, Failure> {
    let store = cluster.process_id(Node::Store(0)).expect("it was started");
    let resident_after = async |round| -> Result<i64, Failure> {
        write_round(client, round).await?;
        cluster
            .until_metric("tinykv_engine_immutable_memtables", ..=0)
            .await?;
        sleep(ALLOCATOR_WAIT).await;
        cluster
            .until_metric("tinykv_feed_watchers", waiting..)
            .await?;
        Ok((memory_bytes(store)? >> 20) as i64)
    };
    let before_flood = resident_after(ROUNDS[0]).await?;
    for value in flood(FLOOD_MIB) {
        client.put(key(0), value).await?;
    }
    Ok(ResidentMemory {
        before_flood,
        after_flood: resident_after(ROUNDS[1]).await?,
    })
}

async fn write_round(client: &RawClient, round: &str) -> Result<(), Failure> {
    let pairs = (1..WATCHERS).map(|number| (key(number), value(number, round)));
    Ok(client.batch_put(pairs.collect()).await?)
}

fn key(number: u64) -> Bytes {
    format!("key{number:05}").into()
}

fn value(number: u64, round: &str) -> Bytes {
    format!("{number:05}{round:>95}").into()
}
