//! The loads whose cost is measured: `tinykv-ctl bench`, and [Redis commands](super::redis).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::{Options, RawClient};
use tinykv_harness::Cluster;
use tinykv_harness::bench::{self, Bench, Progress};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{KEYS, Outcome};

/// Size of a value, in bytes: the default of `bench`.
pub(super) const VALUE_BYTES: usize = 100;

/// A running load.
pub(super) enum Load {
    Bench(Box<Bench>),
    Tasks {
        /// A task for each caller. It ends only if it fails.
        tasks: JoinSet<io::Result<()>>,
        /// Number of replies since the last second ended.
        calls: Arc<AtomicU64>,
    },
}

impl Load {
    /// Starts `tinykv-ctl bench` with a workload and its flags.
    pub(super) fn bench(cluster: &Cluster, workload: &str) -> io::Result<Load> {
        Ok(Load::Bench(Box::new(Bench::start(cluster, workload)?)))
    }

    /// Waits for the end of the next second of load.
    pub(super) async fn next_second(&mut self) -> io::Result<Progress> {
        match self {
            Load::Bench(bench) => bench.next_second().await,
            Load::Tasks { tasks, calls } => {
                let failure = timeout(Duration::from_secs(1), tasks.join_next()).await;
                if let Ok(Some(ended)) = failure {
                    ended??;
                }
                let calls = calls.swap(0, Ordering::Relaxed);
                Ok(Progress { calls, errors: 0 })
            }
        }
    }

    pub(super) async fn stop(self) -> io::Result<()> {
        match self {
            Load::Bench(bench) => bench.stop().await?,
            Load::Tasks { mut tasks, .. } => tasks.shutdown().await,
        }
        Ok(())
    }
}

/// Writes all keys, as `bench` does before it reads them.
pub(super) async fn fill(cluster: &Cluster) -> Outcome<()> {
    const BATCH: u64 = 1_000;
    let client = RawClient::new(&cluster.placements(), Options::default());
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    for first in (0..KEYS).step_by(BATCH as usize) {
        let pairs = (first..first + BATCH).map(|number| (bench::key(number).into(), value.clone()));
        client.batch_put(pairs.collect()).await?;
    }
    Ok(())
}
