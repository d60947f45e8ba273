//! Adds a fourth store and drains one of the original three under load. The drained store's data
//! moves and it becomes a tombstone. Clients may see higher latency, but no errors.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;
use tinykv_client::RawClient;
use tinykv_proto::placement::OverviewResponse;
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

use crate::Placements;
use crate::health::{overview, store_of, wait_until_replicated};
use crate::load::client;
use crate::records::{key, value};
use crate::tally::{IntervalStats, Tally, in_ms};
use crate::{Cluster, Node};

use super::REPLICATION_TIMEOUT;
use super::growth::fill;

/// Timeout of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Duration of the measurements before the join and after the drain.
const BASELINE_DURATION: Duration = Duration::from_secs(20);
/// Timeout for rebalancing onto the new store, and for draining the old one.
const MOVE_TIMEOUT: Duration = Duration::from_mins(5);
/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of records per batch in the initial load.
const BATCH: u64 = 200;
/// Store arguments that keep regions small, so that there are many to move.
const ARGUMENTS: [&str; 2] = ["--region-split-size", "16MiB"];

/// The clients' statistics for one phase.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PhaseStats {
    /// Statistics of the reads.
    pub reads: IntervalStats,
    /// Statistics of the writes.
    pub writes: IntervalStats,
}

/// The results of the drain scenario.
#[derive(Clone, Debug, Default, Serialize)]
pub struct DrainReport {
    /// Number of records stored.
    pub records: u64,
    /// Number of regions at the end.
    pub regions: u64,
    /// Number of peers on the new store after rebalancing.
    pub share_of_new: u32,
    /// Time from the start of the new store until rebalancing finished, in milliseconds.
    pub joined_ms: u64,
    /// Number of peers on the old store when its drain began.
    pub peers_of_old: u32,
    /// Time from the drain request until the store became a tombstone, in milliseconds.
    pub drained_ms: u64,
    /// Exit code of the drained store's process.
    pub exit_code: Option<i32>,
    /// Client statistics with the original three stores.
    pub before: PhaseStats,
    /// Client statistics during rebalancing onto the new store.
    pub joining: PhaseStats,
    /// Client statistics while the old store is drained.
    pub draining: PhaseStats,
    /// Client statistics with the three remaining stores.
    pub after: PhaseStats,
}

/// Loads `records` records, then adds one store and drains another while `workers` workers read and
/// write.
///
/// # Errors
/// A call failed, or rebalancing or draining did not finish in time.
pub async fn drain(binary: &Path, records: u64, workers: usize) -> Result<DrainReport, String> {
    let planned = Cluster::new(binary, 1, 4).map_err(|error| error.to_string())?;
    let mut cluster = planned.with_store_arguments(&ARGUMENTS);
    let done = run(&mut cluster, records, workers).await;
    done.map_err(|problem| format!("{problem}\n{}", cluster.logs()))
}

async fn run(cluster: &mut Cluster, records: u64, workers: usize) -> Result<DrainReport, String> {
    const NEW_STORE: Node = Node::Store(3);
    let placements = cluster.placements();
    for node in cluster
        .nodes()
        .into_iter()
        .filter(|node| *node != NEW_STORE)
    {
        cluster.start(node).map_err(|error| error.to_string())?;
    }
    wait_until_replicated(&placements, 3, REPLICATION_TIMEOUT).await?;
    let client = client(&placements, CALL_TIMEOUT).await?;
    fill(&client, records, BATCH, workers).await?;
    let mut report = DrainReport {
        records,
        ..DrainReport::default()
    };
    let load = MixedLoad::start(&client, records, workers);
    load.take();
    sleep(BASELINE_DURATION).await;
    report.before = load.take();

    let begin = Instant::now();
    cluster
        .start(NEW_STORE)
        .map_err(|error| error.to_string())?;
    let shared = |whole: &OverviewResponse| {
        let peers: Vec<u32> = whole.stores.iter().map(|store| store.regions).collect();
        let most = peers.iter().max().copied().unwrap_or(0);
        peers.len() == 4 && peers.iter().all(|count| count + 2 >= most)
    };
    let whole = until(&placements, "the new store has its share", shared).await?;
    report.joined_ms = in_ms(begin.elapsed());
    report.share_of_new = whole.stores.last().map_or(0, |store| store.regions);
    report.joining = load.take();

    let old = whole.stores.first().ok_or("there is no store")?;
    let id = old.store.as_ref().map_or(0, |store| store.id);
    let node = store_of(cluster, &whole, id).ok_or("the first store is not ours")?;
    report.peers_of_old = old.regions;
    let begin = Instant::now();
    drain_store(cluster, id).await?;
    let gone = |whole: &OverviewResponse| {
        let mut stores = whole.stores.iter();
        stores.any(|status| {
            let is_it = status.store.as_ref().is_some_and(|store| store.id == id);
            is_it && status.state == "tombstone"
        })
    };
    let whole = until(&placements, "the drained store is a tombstone", gone).await?;
    report.drained_ms = in_ms(begin.elapsed());
    report.draining = load.take();
    let status = cluster.wait_for_exit(node).await;
    report.exit_code = status.map_err(|error| error.to_string())?.code();

    sleep(BASELINE_DURATION).await;
    report.after = load.take();
    report.regions = whole.regions_total;
    load.stop().await?;
    Ok(report)
}

/// Runs `tinykv-ctl store drain ID --wait`, as an operator would.
async fn drain_store(cluster: &Cluster, id: u64) -> Result<(), String> {
    let mut command = Command::new(cluster.binary());
    command
        .args(["store", "drain", &id.to_string(), "--wait", "-u"])
        .arg(cluster.placements().join(","))
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = command.output().await.map_err(|error| error.to_string())?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!(
            "store drain --wait ended with {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        ))
    }
}

async fn until(
    placements: &Placements,
    what: &str,
    there: impl Fn(&OverviewResponse) -> bool,
) -> Result<OverviewResponse, String> {
    let deadline = Instant::now() + MOVE_TIMEOUT;
    let mut look = interval(POLL_INTERVAL);
    loop {
        look.tick().await;
        let whole = overview(placements).await;
        if let Some(whole) = whole.filter(|whole| there(whole)) {
            return Ok(whole);
        }
        if Instant::now() >= deadline {
            return Err(format!("not after {MOVE_TIMEOUT:?}: {what}"));
        }
    }
}

/// A workload of alternating writes and reads, none of which may fail.
struct MixedLoad {
    stop: Arc<AtomicBool>,
    reads: Arc<Tally>,
    writes: Arc<Tally>,
    tasks: JoinSet<Result<(), String>>,
}

impl MixedLoad {
    fn start(client: &RawClient, records: u64, workers: usize) -> MixedLoad {
        let mut load = MixedLoad {
            stop: Arc::default(),
            reads: Arc::default(),
            writes: Arc::default(),
            tasks: JoinSet::new(),
        };
        let next = Arc::new(AtomicU64::new(0));
        for _ in 0..workers {
            let (client, next, stop) = (client.clone(), Arc::clone(&next), Arc::clone(&load.stop));
            let (reads, writes) = (Arc::clone(&load.reads), Arc::clone(&load.writes));
            load.tasks.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let number = next.fetch_add(1, Ordering::Relaxed) % records;
                    let begin = Instant::now();
                    let put = client.put(key(number), value(number)).await;
                    put.map_err(|error| format!("a put failed: {error}"))?;
                    writes.record(begin, 1);
                    let begin = Instant::now();
                    let got = client.get(key(number)).await;
                    let got = got.map_err(|error| format!("a get failed: {error}"))?;
                    reads.record(begin, 1);
                    if got != Some(value(number)) {
                        return Err(format!("record {number} holds {got:?}"));
                    }
                }
                Ok(())
            });
        }
        load
    }

    fn take(&self) -> PhaseStats {
        PhaseStats {
            reads: self.reads.take(),
            writes: self.writes.take(),
        }
    }

    async fn stop(mut self) -> Result<(), String> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.map_err(|error| error.to_string())??;
        }
        Ok(())
    }
}
