//! A workload in which every call must succeed and no read may be stale.
//!
//! Each worker owns its keys. It writes an increasing version to a key and must read back exactly
//! that version. A second client, with its own routes, reads the keys of all workers. It must never
//! see a version older than one acknowledged before the read began.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use serde::Serialize;
use tinykv_client::RawClient;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Statistics of the workload.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ExactStats {
    /// Number of writes, all acknowledged.
    pub writes: u64,
    /// Number of reads, none of them stale.
    pub reads: u64,
    /// Duration of the slowest call, in milliseconds.
    pub slowest_ms: u64,
}

/// Returns a key of the workload, from `k000` to `k199`. Regions can be split between these keys.
pub fn key(number: usize) -> String {
    format!("k{number:03}")
}

/// Number of keys in the workload.
pub const KEYS: usize = 200;

/// The running workload.
pub struct ExactLoad {
    stop: Arc<AtomicBool>,
    calls: Arc<AtomicU64>,
    tasks: JoinSet<Result<ExactStats, String>>,
}

impl ExactLoad {
    /// Starts the workers on `writing` and a reader on `reading`. Every key is first written and
    /// read once, so that both clients have cached all routes.
    ///
    /// # Errors
    /// An initial write or read fails.
    pub async fn start(
        writing: &RawClient,
        reading: &RawClient,
        workers: usize,
    ) -> Result<ExactLoad, String> {
        let floors: Arc<Vec<AtomicU64>> = Arc::new((0..KEYS).map(|_| AtomicU64::new(0)).collect());
        try_join_all((0..KEYS).map(async |number| {
            put(writing, number, 0).await?;
            get(reading, number).await
        }))
        .await?;
        let stop = Arc::new(AtomicBool::new(false));
        let calls = Arc::new(AtomicU64::new(0));
        let mut tasks = JoinSet::new();
        for worker in 0..workers {
            let own = (0..KEYS).filter(|number| number % workers == worker);
            let at_work = Worker {
                client: writing.clone(),
                acknowledged: Arc::clone(&floors),
                stop: Arc::clone(&stop),
                calls: Arc::clone(&calls),
                stats: ExactStats::default(),
            };
            tasks.spawn(at_work.work(own.collect()));
        }
        let reader = Worker {
            client: reading.clone(),
            acknowledged: floors,
            stop: Arc::clone(&stop),
            calls: Arc::clone(&calls),
            stats: ExactStats::default(),
        };
        tasks.spawn(reader.watch());
        Ok(ExactLoad { stop, calls, tasks })
    }

    /// Returns the number of calls completed so far.
    pub fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    /// Stops the workload and returns its statistics.
    ///
    /// # Errors
    /// A call failed or a read was stale. The first such error is returned.
    pub async fn stop(mut self) -> Result<ExactStats, String> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = ExactStats::default();
        while let Some(ended) = self.tasks.join_next().await {
            let seen = ended.map_err(|error| error.to_string())??;
            all.writes += seen.writes;
            all.reads += seen.reads;
            all.slowest_ms = all.slowest_ms.max(seen.slowest_ms);
        }
        Ok(all)
    }
}

/// One worker.
struct Worker {
    client: RawClient,
    /// The last acknowledged version of each key.
    acknowledged: Arc<Vec<AtomicU64>>,
    stop: Arc<AtomicBool>,
    calls: Arc<AtomicU64>,
    stats: ExactStats,
}

impl Worker {
    async fn work(mut self, own: Vec<usize>) -> Result<ExactStats, String> {
        let mut version = 0;
        while !self.stopped() {
            version += 1;
            for &number in &own {
                if self.stopped() {
                    break;
                }
                let begin = Instant::now();
                put(&self.client, number, version).await?;
                self.count(begin);
                self.stats.writes += 1;
                self.acknowledged[number].store(version, Ordering::SeqCst);
                let begin = Instant::now();
                let found = get(&self.client, number).await?;
                self.count(begin);
                self.stats.reads += 1;
                if found != version {
                    return Err(format!(
                        "stale read: {} holds version {found}, {version} was acknowledged",
                        key(number)
                    ));
                }
            }
        }
        Ok(self.stats)
    }

    async fn watch(mut self) -> Result<ExactStats, String> {
        let mut number = 0;
        while !self.stopped() {
            number = (number + 37) % KEYS;
            let floor = self.acknowledged[number].load(Ordering::SeqCst);
            let begin = Instant::now();
            let found = get(&self.client, number).await?;
            self.count(begin);
            self.stats.reads += 1;
            if found < floor {
                return Err(format!(
                    "stale read: {} holds version {found}, {floor} was acknowledged before",
                    key(number)
                ));
            }
        }
        Ok(self.stats)
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn count(&mut self, begin: Instant) {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let took: Duration = begin.elapsed();
        self.stats.slowest_ms = self.stats.slowest_ms.max(took.as_millis() as u64);
    }
}

async fn put(client: &RawClient, number: usize, version: u64) -> Result<(), String> {
    let put = client.put(key(number), version.to_string()).await;
    put.map_err(|error| format!("a put of {} failed: {error}", key(number)))
}

async fn get(client: &RawClient, number: usize) -> Result<u64, String> {
    let got = client.get(key(number)).await;
    let got = got.map_err(|error| format!("a get of {} failed: {error}", key(number)))?;
    let text = got.unwrap_or_default();
    let version = std::str::from_utf8(&text)
        .ok()
        .and_then(|text| text.parse().ok());
    version.ok_or_else(|| format!("{} holds {text:?}, which nobody wrote", key(number)))
}
