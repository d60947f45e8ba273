//! Starts, fills and observes the stores of a measurement.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use tinykv_env::Prng;
use tinykv_harness::bench::{Bench, key};
use tinykv_harness::cost::{Counters, Threads};
use tinykv_harness::{Cluster, Node, load};
use tokio::time::{Instant, sleep};

use super::Outcome;

const BATCH_BYTES: usize = 512 << 10;

/// Records with the keys of `tinykv-ctl bench`.
pub(super) struct Records {
    pub(super) keys: u64,
    pub(super) value_bytes: usize,
    /// The bytes of which each value is a slice.
    pool: Bytes,
}

/// The stores' costs for one call.
pub(super) struct CallCost {
    pub(super) cpu_us: f64,
    pub(super) switches: f64,
    pub(super) reads: f64,
    pub(super) read_bytes: f64,
}

impl Records {
    /// Returns `mib` of records whose values cannot be compressed.
    pub(super) fn noise(mib: u64, value_bytes: usize) -> Records {
        let mut pool = vec![0; 4 << 20];
        Prng::new(1).fill(&mut pool);
        Records {
            keys: (mib << 20) / (key(0).len() + value_bytes) as u64,
            value_bytes,
            pool: pool.into(),
        }
    }

    /// Returns `mib` of records whose values compress like JSON.
    pub(super) fn text(mib: u64, value_bytes: usize) -> Records {
        let mut random = Prng::new(1);
        let row = |_| {
            format!(
                "(id:{},user:{:x},state:paid,at:2026-10-{:02}T00:00:00Z,note:{:x})",
                random.below(1 << 30),
                random.below(5_000),
                random.below(28),
                random.next_u64()
            )
        };
        Records {
            pool: Vec::from_iter((0..50_000).map(row)).concat().into(),
            ..Records::noise(mib, value_bytes)
        }
    }

    pub(super) fn value(&self, random: &mut Prng) -> Bytes {
        let at = random.below((self.pool.len() - self.value_bytes) as u64) as usize;
        self.pool.slice(at..at + self.value_bytes)
    }

    /// Puts all records in order, and waits for the compactions.
    pub(super) async fn fill(&self, cluster: &Cluster) -> Outcome {
        self.put(cluster, &mut (0..self.keys)).await
    }

    /// Puts a share of the records at random keys, and waits for the compactions.
    pub(super) async fn overwrite(&self, cluster: &Cluster, share: f64, seed: u64) -> Outcome {
        let mut random = Prng::new(seed);
        self.put(
            cluster,
            &mut (0..(self.keys as f64 * share) as u64).map(|_| random.below(self.keys)),
        )
        .await
    }

    async fn put(&self, cluster: &Cluster, numbers: &mut dyn Iterator<Item = u64>) -> Outcome {
        let (client, mut random) = (
            load::client(&cluster.placements(), Duration::from_mins(2)).await?,
            Prng::new(2),
        );
        let pairs = stream::iter(numbers).map(|it| (key(it).into(), self.value(&mut random)));
        let batches = pairs
            .chunks((BATCH_BYTES / self.value_bytes).min(512))
            .map(|it| client.batch_put(it));
        batches.buffered(4).try_collect::<()>().await?;
        settle(&processes(cluster)).await
    }
}

/// Starts the first `started` of `planned` stores. Regions are neither merged nor split by load.
pub(super) fn start(
    ctl: &Path,
    started: usize,
    planned: usize,
    flags: &[&str],
) -> Outcome<Cluster> {
    let flags = [flags, &["--region-split-qps=0", "--region-split-flow=0"]].concat();
    let mut cluster = Cluster::new(ctl, 1, planned)?.with_store_arguments(&flags);
    cluster.start_stores(started);
    cluster.json("config set merge_limit 0");
    Ok(cluster)
}

pub(super) fn processes(cluster: &Cluster) -> Vec<u32> {
    (0..cluster.stores().len())
        .filter_map(|it| cluster.process_id(Node::Store(it)))
        .collect()
}

/// Returns the sum of a field of `/proc/PID/io`.
pub(super) fn io(processes: &[u32], name: &str) -> Outcome<f64> {
    let field = |process| -> Outcome<f64> {
        let text = std::fs::read_to_string(format!("/proc/{process}/io"))?;
        Ok(text
            .lines()
            .find_map(|it| it.strip_prefix(name)?.strip_prefix(": "))
            .ok_or(name)?
            .parse()?)
    };
    processes.iter().map(field).sum()
}

/// Returns the bytes that the processes have written, without those of files that they removed before
/// the kernel had written them.
pub(super) fn written_bytes(processes: &[u32]) -> Outcome<f64> {
    Ok(io(processes, "write_bytes")? - io(processes, "cancelled_write_bytes")?)
}

/// Waits until the processes write less than 2 MB in two seconds.
pub(super) async fn settle(processes: &[u32]) -> Outcome {
    loop {
        let before = io(processes, "write_bytes")?;
        sleep(Duration::from_secs(2)).await;
        if io(processes, "write_bytes")? < before + 2e6 {
            return Ok(());
        }
    }
}

/// Returns one store's metric `tinykv_engine_NAME`.
pub(super) async fn metric(cluster: &Cluster, store: usize, name: &str) -> Outcome<f64> {
    let counters = Counters::fetch(&cluster.stores()[store..=store]).await?;
    Ok(counters
        .total(&format!("tinykv_engine_{name}"))
        .ok_or(name)?)
}

/// Returns the bytes that a store's flushes and compactions have written.
pub(super) async fn table_bytes(cluster: &Cluster, store: usize) -> Outcome<f64> {
    Ok(metric(cluster, store, "flush_bytes_total").await?
        + metric(cluster, store, "compaction_write_bytes_total").await?)
}

/// Runs `tinykv-ctl bench`, and measures five seconds after three.
pub(super) async fn call_cost(cluster: &Cluster, workload: &str) -> Outcome<CallCost> {
    let (mut bench, stores) = (Bench::start(cluster, workload)?, processes(cluster));
    for _ in 0..3 {
        bench.next_second().await?;
    }
    let (threads, begun, mut calls) = (Threads::read(&stores)?, Instant::now(), 0.0);
    let (reads, read_bytes) = (io(&stores, "syscr")?, io(&stores, "rchar")?);
    for _ in 0..5 {
        calls += bench.next_second().await?.calls as f64;
    }
    let (activity, rate) = (
        Threads::read(&stores)?.since(&threads),
        calls / begun.elapsed().as_secs_f64(),
    );
    let cost = CallCost {
        cpu_us: 1e6 * activity.cores() / rate,
        switches: activity.switches_per_second() / rate,
        reads: (io(&stores, "syscr")? - reads) / calls,
        read_bytes: (io(&stores, "rchar")? - read_bytes) / calls,
    };
    bench.stop().await?;
    Ok(cost)
}
