//! Restarts every process of a cluster on named hosts with a new IP address, while it imports Debian's
//! package index and serves Rust and Redis clients and a change feed. No call may fail.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use futures::future::try_join_all;
use serde::Serialize;
use tinykv_client::watch::{ChangeKind, Watch, Watcher};
use tokio::io::AsyncWriteExt;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, interval, timeout};

use super::packages::{compare, ctl, wait_for_success};
use super::stop;
use crate::exact::{self, ExactLoad, ExactStats};
use crate::health::{wait_until_healthy, wait_until_replicated};
use crate::load::client;
use crate::network::{Host, Network};
use crate::operator::split;
use crate::packages::Packages;
use crate::resp::{Answer, Connection};
use crate::{Cluster, Node};

const MEMBERS: usize = 3;
const STORES: usize = 5;
/// Number of regions that the packages are split into.
const PARTS: usize = 8;
/// Number of concurrent writers of the Rust client.
const WRITERS: usize = 8;
/// Timeout of one call, which is the client's default.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one step of the scenario.
const STEP_TIMEOUT: Duration = Duration::from_mins(3);
/// The input of the import during one restart arrives in this many pieces, at this interval.
const PIECES: usize = 20;
const PIECE_INTERVAL: Duration = Duration::from_millis(50);

type Failure = Box<dyn Error + Send + Sync>;

/// The results of the restarts scenario.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RestartsReport {
    /// Number of records imported.
    pub records: usize,
    /// Number of bytes exported, which equal the input.
    pub exported_bytes: usize,
    /// For each process, the milliseconds from SIGTERM until it was ready again.
    pub restart_ms: Vec<u64>,
    /// The calls of the Rust clients.
    pub rust: ExactStats,
    /// Number of Redis commands, all answered correctly.
    pub redis_commands: u64,
    /// Number of changes that the feed delivered: one for each write of the Rust clients.
    pub changes: u64,
}

/// Runs three members and five stores in three zones, and restarts each once.
///
/// # Errors
/// A call failed, the export differs from the input, or a step did not complete.
pub async fn restarts(
    binary: &Path,
    network: &mut Network,
    packages: &Packages,
) -> Result<RestartsReport, String> {
    let mut cluster = network
        .cluster(binary, Host::Own, MEMBERS, STORES)
        .map_err(|error| error.to_string())?;
    let done = Box::pin(run(&mut cluster, network, packages)).await;
    done.map_err(|problem| format!("{problem}\n{}", cluster.logs()))
}

/// Stops a process with SIGTERM, starts it with a new IP address, and waits until it is ready.
///
/// # Errors
/// The process does not stop cleanly, or does not become ready.
pub async fn restart_with_new_ip(
    cluster: &mut Cluster,
    network: &mut Network,
    node: Node,
) -> Result<(), String> {
    stop(cluster, node).await?;
    let started = network
        .assign_new_ip(network.host_at(cluster.address(node)))
        .and_then(|()| cluster.start(node));
    started.map_err(|error| error.to_string())?;
    wait_until_healthy(cluster.address(node), STEP_TIMEOUT).await
}

async fn run(
    cluster: &mut Cluster,
    network: &mut Network,
    packages: &Packages,
) -> Result<RestartsReport, Failure> {
    cluster.start_all()?;
    let (placements, borders) = (cluster.placements(), packages.split_keys(PARTS));
    wait_until_replicated(&placements, STORES, STEP_TIMEOUT).await?;
    split(
        &placements,
        &Vec::from_iter(borders.iter().map(String::as_str)),
        STEP_TIMEOUT,
    )
    .await?;
    wait_until_replicated(&placements, STORES, STEP_TIMEOUT).await?;

    let writing = client(&placements, CALL_TIMEOUT).await?;
    let reading = client(&placements, CALL_TIMEOUT).await?;
    let mut feed = JoinSet::new();
    feed.spawn(count_puts(
        reading
            .watch(Watch::range(exact::key(0), exact::key(exact::KEYS)))
            .await?,
    ));
    let load = ExactLoad::start(&writing, &reading, WRITERS).await?;
    let mut redis: Vec<RedisLoad> = cluster
        .resp()
        .iter()
        .map(|it| RedisLoad::start(it))
        .collect();
    let mut import = ctl(cluster, &["import"])?;
    let mut input = import.stdin.take().ok_or("the import reads nothing")?;
    let mut report = RestartsReport {
        records: packages.len(),
        ..RestartsReport::default()
    };
    let lines = packages.tsv();
    let mut pieces = lines.chunks(lines.len().div_ceil(PIECES * (MEMBERS + STORES)));
    for node in cluster.nodes() {
        // A Redis connection ends with its store. The clients of the other stores stay connected.
        if let Node::Store(index) = node {
            report.redis_commands += redis.remove(index).stop().await?;
        }
        let feed_import = async {
            let mut pace = interval(PIECE_INTERVAL);
            for piece in pieces.by_ref().take(PIECES) {
                pace.tick().await;
                // `end` reports why an import has ended early.
                let _ = input.write_all(piece).await;
            }
        };
        let begin = Instant::now();
        let restart = async {
            restart_with_new_ip(cluster, network, node)
                .await
                .map(|()| begin.elapsed())
        };
        let ((), took) = tokio::join!(feed_import, restart);
        report.restart_ms.push(took?.as_millis() as u64);
        if let Node::Store(index) = node {
            redis.insert(index, RedisLoad::start(&cluster.resp()[index]));
        }
    }
    drop(input);
    wait_for_success(import, "import").await?;
    report.rust = load.stop().await?;
    for load in redis {
        report.redis_commands += load.stop().await?;
    }

    try_join_all((0..exact::KEYS).map(|number| writing.delete(exact::key(number)))).await?;
    report.changes = timeout(STEP_TIMEOUT, feed.join_next())
        .await?
        .ok_or("no feed was started")???;
    if report.changes != report.rust.writes {
        return Err(format!("the feed missed or repeated writes: {report:?}").into());
    }
    let file = cluster.log_dir().join("out.tsv");
    wait_for_success(
        ctl(cluster, &["export", "--file", &file.to_string_lossy()])?,
        "export",
    )
    .await?;
    let exported = std::fs::read(file)?;
    compare(&exported, &packages.expected_export())?;
    report.exported_bytes = exported.len();
    Ok(report)
}

/// Counts the writes of [`ExactLoad`] after the initial ones, until all its keys are deleted.
async fn count_puts(mut watcher: Watcher) -> Result<u64, Failure> {
    let (mut puts, mut deletes) = (0, 0);
    while deletes < exact::KEYS {
        for change in watcher.next().await?.changes {
            match change.kind {
                ChangeKind::Put { value, .. } => {
                    puts += u64::from(value != "0" && value.iter().all(u8::is_ascii_digit))
                }
                _ => deletes += 1,
            }
        }
    }
    Ok(puts)
}

/// One Redis connection, which writes to the first and the last region and removes its keys at the end.
struct RedisLoad {
    /// Dropping this ends the load.
    running: oneshot::Receiver<()>,
    task: JoinHandle<Result<u64, Failure>>,
}

impl RedisLoad {
    fn start(address: &str) -> RedisLoad {
        let (address, (wanted, running)) = (address.to_owned(), oneshot::channel());
        let task = tokio::task::spawn_blocking(move || {
            let mut connection = Connection::open(&address)?;
            let (mut commands, mut round) = (0, 0);
            let mut expect = |words: &[&str], expected: Answer| -> Result<(), Failure> {
                commands += 1;
                match connection.call(words)? {
                    answer if answer == expected => Ok(()),
                    answer => {
                        Err(format!("{words:?} returned {answer:?}, not {expected:?}").into())
                    }
                }
            };
            let [counter, first, last] = ["#", "!", "~"].map(|prefix| format!("{prefix}{address}"));
            while round == 0 || !wanted.is_closed() {
                round += 1;
                let value = round.to_string();
                expect(&["HINCRBY", &counter, "field", "1"], Answer::Integer(round))?;
                expect(&["MSET", &first, &value, &last, &value], Answer::ok())?;
                expect(&["SET", &first, &value], Answer::ok())?;
                expect(&["GET", &last], Answer::bulk(value))?;
            }
            expect(&["DEL", &counter, &first, &last], Answer::Integer(3))?;
            Ok(commands)
        });
        RedisLoad { running, task }
    }

    /// Returns the number of commands.
    async fn stop(self) -> Result<u64, Failure> {
        drop(self.running);
        self.task.await?
    }
}
