//! Runs an unmodified job queue while regions split between its keys and their leaders are killed (U2).
//!
//! Every acknowledged job must complete, and none may reach a worker twice. The application uses the
//! first store, which is never killed: a broken connection can lose a popped job on Redis too.

mod driver;

use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tokio::process::Command;
use tokio::time::Instant;

use super::{replicated_cluster, wait};
use crate::health::{store_of, wait_until_healthy};
use crate::operator::{region_of, split, transfer_leader};
use crate::{Cluster, Node};
use driver::Driver;

/// Timeout of a split, a transfer or a restart.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);

/// A library for job queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum JobQueue {
    /// BullMQ, from the directory in `TINYKV_TEST_NODE_MODULES`
    Bullmq,
    /// Celery, from the Python in `TINYKV_TEST_PYTHON`
    Celery,
}

/// The results of [`jobs`].
#[derive(Debug, Serialize)]
pub struct JobsReport {
    /// The library.
    pub queue: JobQueue,
    /// Number of jobs that were acknowledged, handed out once and completed.
    pub jobs: usize,
    /// Number of splits between the queue's keys.
    pub splits: usize,
    /// Number of times that the leader of all the queue's regions was killed.
    pub kills: usize,
    /// The rate while jobs were pending, including the pauses of fail-overs.
    pub jobs_per_second: u64,
    /// The rate in each round's half without a kill. The first precedes all splits.
    pub jobs_per_second_between_kills: Vec<u64>,
}

impl JobQueue {
    /// Returns whether the library can be loaded.
    pub async fn is_installed(self) -> bool {
        let mut probe = self.interpreter(match self {
            JobQueue::Bullmq => "require.resolve('bullmq'), require.resolve('ioredis')",
            JobQueue::Celery => "import celery, redis",
        });
        probe.output().await.is_ok_and(|it| it.status.success())
    }

    /// Returns the program that adds and processes jobs on a server, as its standard input asks.
    pub fn driver(self, address: &str) -> Command {
        let mut command = self.interpreter(match self {
            JobQueue::Bullmq => include_str!("jobs/bullmq_jobs.cjs"),
            JobQueue::Celery => include_str!("jobs/celery_jobs.py"),
        });
        command
            .arg(address)
            .args((self == JobQueue::Bullmq).then_some("-"));
        command
    }

    pub(super) fn interpreter(self, source: &str) -> Command {
        let python = std::env::var("TINYKV_TEST_PYTHON");
        let (program, flag) = match self {
            JobQueue::Bullmq => ("node", "-e"),
            JobQueue::Celery => (python.as_deref().unwrap_or("python3"), "-c"),
        };
        let modules = std::env::var("TINYKV_TEST_NODE_MODULES").unwrap_or_default();
        let mut command = Command::new(program);
        command.env("NODE_PATH", modules).args([flag, source]);
        command
    }

    /// Returns the split keys. Each separates keys that one script, transaction or pop uses together,
    /// or the keys of different jobs.
    fn split_keys(self) -> [&'static str; 3] {
        match self {
            JobQueue::Bullmq => ["bull:jobs:m", "bull:jobs:a", "bull:jobs:15"],
            JobQueue::Celery => ["unacked_index", "celery\u{6}", "celery-task-meta-8"],
        }
    }

    /// Returns at least one key in each region of the queue.
    fn region_keys(self) -> impl Iterator<Item = &'static str> {
        let lowest: &[&str] = match self {
            JobQueue::Bullmq => &["bull:jobs:"],
            JobQueue::Celery => &["celery", "unacked"],
        };
        lowest.iter().copied().chain(self.split_keys())
    }
}

/// Processes `count` jobs in rounds. In the first half of the second to fourth round a region splits.
/// In the second half of every round the store that leads the queue's regions is killed.
///
/// # Errors
/// A job is lost or repeated, the library reports an error, or a step times out.
pub async fn jobs(
    binary: &Path,
    queue: JobQueue,
    count: usize,
    rounds: usize,
) -> Result<JobsReport, String> {
    if rounds == 0 || count / rounds < 8 {
        return Err("there must be at least one round, and 8 jobs for each".to_owned());
    }
    let mut cluster = replicated_cluster(binary).await?;
    // Placement must undo neither the transfers nor the splits.
    cluster.ctl_ok(&["config", "set", "leader_settle_ms", "86400000"]);
    cluster.ctl_ok(&["config", "set", "merge_limit", "0"]);
    let report = Box::pin(run(&mut cluster, queue, count, rounds)).await;
    report.map_err(|problem| format!("{queue:?}: {problem}\n{}", cluster.logs()))
}

async fn run(
    cluster: &mut Cluster,
    queue: JobQueue,
    count: usize,
    rounds: usize,
) -> Result<JobsReport, String> {
    let placements = cluster.placements();
    let mut driver = Driver::start(queue.driver(&cluster.resp()[0])).await?;
    let size = |half: usize| (half + 1) * count / (2 * rounds) - half * count / (2 * rounds);
    let (mut busy, mut rates, mut splits) = (Duration::ZERO, Vec::new(), 0);
    for round in 0..rounds {
        let key = round
            .checked_sub(1)
            .and_then(|it| queue.split_keys().get(it).copied());
        let splitting = split(&placements, key.as_slice(), STEP_TIMEOUT);
        let batch = run_batch(&mut driver, size(2 * round), || Ok(()));
        let (time, ()) = tokio::try_join!(batch, splitting)?;
        splits += usize::from(key.is_some());
        rates.push(rate(size(2 * round), time));

        let leader = Node::Store(1 + round % 2);
        make_leader(cluster, queue, leader).await?;
        let kill = || cluster.kill(leader);
        busy += time + run_batch(&mut driver, size(2 * round + 1), kill).await?;
        cluster.start(leader).map_err(|error| error.to_string())?;
        wait_until_healthy(cluster.address(leader), STEP_TIMEOUT).await?;
    }
    Ok(JobsReport {
        queue,
        jobs: driver.finish().await?,
        splits,
        kills: rounds,
        jobs_per_second: rate(count, busy),
        jobs_per_second_between_kills: rates,
    })
}

/// Processes jobs, and calls `fault` when a quarter of them has started. Returns the duration.
async fn run_batch(
    driver: &mut Driver,
    size: usize,
    fault: impl FnOnce() -> std::io::Result<()>,
) -> Result<Duration, String> {
    let start = Instant::now();
    driver.add(size).await?;
    driver.until_waiting(size - size / 4).await?;
    fault().map_err(|error| error.to_string())?;
    driver.until_completed().await?;
    Ok(start.elapsed())
}

/// Transfers leaderships until one overview shows that `node` leads all regions of the queue.
async fn make_leader(cluster: &mut Cluster, queue: JobQueue, node: Node) -> Result<(), String> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    while Instant::now() < deadline {
        let whole = wait(cluster).await?;
        let mut ids = whole
            .stores
            .iter()
            .filter_map(|it| Some(it.store.as_ref()?.id));
        let store = ids.find(|id| store_of(cluster, &whole, *id) == Some(node));
        let store = store.ok_or(format!("placement does not know {node:?}"))?;
        let leader = |key| Some(region_of(&whole, key)?.leader?.store_id);
        match queue.region_keys().find(|key| leader(*key) != Some(store)) {
            Some(key) => transfer_leader(&cluster.placements(), key, store, STEP_TIMEOUT).await?,
            None => return Ok(()),
        }
    }
    Err(format!(
        "{node:?} does not keep the lead of the queue's regions"
    ))
}

fn rate(jobs: usize, time: Duration) -> u64 {
    (jobs as f64 / time.as_secs_f64()).round() as u64
}
