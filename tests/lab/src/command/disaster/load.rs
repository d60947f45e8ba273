//! The application of `lab disaster`, and the checks of its data on another cluster.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tinykv_client::{
    Bytes, Expiry, Options, RawClient, Scan, TransactionClient, TransactionError,
    TransactionOptions, WriteBatch,
};
use tinykv_env::OsEnv;
use tinykv_harness::Cluster;
use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::scenario::JobQueue;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Outcome;
use crate::program::require;

const PAUSE: Duration = Duration::from_millis(10);

const LONG_TTL: Duration = Duration::from_hours(1);
const SHORT_TTL: Duration = Duration::from_millis(200);

/// Returns the data of all jobs, after checking that each is in exactly one state.
const JOBS_SCRIPT: &str = "
    local ids, data = {}, {}
    for key, command in pairs{wait='LRANGE', active='LRANGE', prioritized='ZRANGE', delayed='ZRANGE', completed='ZRANGE'} do
        for _, id in ipairs(redis.call(command, 'bull:jobs:' .. key, 0, -1)) do
            assert(not ids[id], 'a job has two states')
            ids[id] = true
            data[#data + 1] = assert(redis.call('HGET', 'bull:jobs:' .. id, 'data'))
        end
    end
    assert(#data == tonumber(redis.call('GET', 'bull:jobs:id')), 'a job has no state')
    return data";

/// The clients of one cluster.
pub(super) struct Load {
    tasks: JoinSet<()>,
    history: Arc<Mutex<History>>,
}

/// The acknowledged writes of a load.
#[derive(Default)]
pub(super) struct History {
    /// The number of the load, which its keys contain.
    generation: u32,
    writes: Vec<Acknowledgement>,
    /// The number of raw writes that have failed.
    failures: u64,
}

#[derive(Debug)]
struct Acknowledgement {
    kind: Kind,
    id: String,
    /// Zero for a job.
    sent_ms: u64,
    at_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Transfer,
    Pair,
    Session,
    Job,
}

impl Load {
    pub(super) fn start(site: &Cluster, generation: u32) -> Load {
        let mut load = Load {
            tasks: JoinSet::new(),
            history: Arc::new(Mutex::new(History {
                generation,
                ..History::default()
            })),
        };
        for (worker, kind) in (0..).zip([Kind::Transfer, Kind::Pair, Kind::Session].repeat(2)) {
            let (raw, placements, history) = (
                raw_client(site),
                site.placements(),
                Arc::clone(&load.history),
            );
            load.tasks.spawn(async move {
                let bank = TransactionClient::connect(&placements, TransactionOptions::default())
                    .await
                    .expect("placement runs");
                for number in (worker..).step_by(7) {
                    let (id, sent_ms) = (format!("{generation}/{number}"), now_ms());
                    let batch = WriteBatch::new();
                    let is_written = match kind {
                        Kind::Transfer => Box::pin(transfer(&bank, number, &id)).await.is_ok(),
                        Kind::Pair => raw
                            .write(
                                batch
                                    .put(format!("pair/a/{id}"), "")
                                    .put(format!("pair/z/{id}"), ""),
                            )
                            .await
                            .is_ok(),
                        _ => raw
                            .write(
                                batch
                                    .put_with_ttl(format!("session/{id}"), "", LONG_TTL)
                                    .put_with_ttl(format!("token/{id}"), "", SHORT_TTL),
                            )
                            .await
                            .is_ok(),
                    };
                    if is_written {
                        lock(&history).writes.push(Acknowledgement {
                            kind,
                            id,
                            sent_ms,
                            at_ms: now_ms(),
                        });
                    } else if kind != Kind::Transfer {
                        lock(&history).failures += 1;
                    }
                    sleep(PAUSE).await;
                }
            });
        }
        load
    }

    /// Empties the queue, and runs its producers and workers until their first error.
    pub(super) fn start_queue(&mut self, site: &Cluster) -> Outcome<()> {
        let mut command = JobQueue::Bullmq.driver(&site.resp()[0]);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let (mut input, output) = child
            .stdin
            .take()
            .zip(child.stdout.take())
            .ok_or("the queue has no pipes")?;
        self.tasks.spawn(async move {
            let _runs_until_the_load_stops = child;
            while input.write_all(b"5\n").await.is_ok() {
                sleep(10 * PAUSE).await;
            }
        });
        let (mut lines, history) = (BufReader::new(output).lines(), Arc::clone(&self.history));
        self.tasks.spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                let id = line
                    .strip_prefix("added ")
                    .map(|number| format!("{{\"number\":{number}}}"));
                lock(&history).writes.extend(id.map(|id| Acknowledgement {
                    kind: Kind::Job,
                    id,
                    sent_ms: 0,
                    at_ms: now_ms(),
                }));
            }
        });
        Ok(())
    }

    pub(super) fn failures(&self) -> u64 {
        lock(&self.history).failures
    }

    /// Returns the time of the first acknowledgement, or 0.
    pub(super) fn first_ms(&self) -> u64 {
        lock(&self.history).writes.first().map_or(0, |it| it.at_ms)
    }

    pub(super) async fn stop(mut self) -> History {
        self.tasks.shutdown().await;
        std::mem::take(&mut lock(&self.history))
    }
}

impl History {
    pub(super) fn last_sent_ms(&self) -> u64 {
        self.writes.iter().map(|it| it.sent_ms).max().unwrap_or(0)
    }

    /// Checks that a cluster has only whole transactions, and all writes from before `time_ms`.
    pub(super) async fn check(&self, site: &Cluster, time_ms: u64) -> Outcome<String> {
        let bank =
            TransactionClient::connect(&site.placements(), TransactionOptions::default()).await?;
        let (raw, snapshot) = (raw_client(site), bank.snapshot().await?);
        let accounts = snapshot.scan(Scan::prefix("bank/")).collect().await?;
        require(
            accounts.len() == 10 && accounts.iter().map(|it| balance(&it.1)).sum::<i64>() == 0,
            "the balances add up",
        )?;
        let scan = |prefix: &str| Scan::prefix(format!("{prefix}{}/", self.generation));
        let ids = |prefix: &str, pairs: Vec<(Bytes, Bytes)>| {
            BTreeSet::from_iter(pairs.iter().map(|it| it.0[prefix.len()..].to_vec()))
        };
        let raw_ids = async |prefix: &str| {
            raw.scan(scan(prefix))
                .collect()
                .await
                .map(|it| ids(prefix, it))
        };
        let pairs = raw_ids("pair/a/").await?;
        require(
            pairs == raw_ids("pair/z/").await?,
            "raw transactions are whole",
        )?;
        sleep(SHORT_TTL).await;
        require(raw_ids("token/").await?.is_empty(), "keys expire")?;
        let mut counts = Vec::new();
        for (kind, found) in [
            (
                Kind::Transfer,
                ids("receipt/", snapshot.scan(scan("receipt/")).collect().await?),
            ),
            (Kind::Pair, pairs),
            (Kind::Session, raw_ids("session/").await?),
            (Kind::Job, jobs(site)?),
        ] {
            let due = Vec::from_iter(
                self.writes
                    .iter()
                    .filter(|it| it.kind == kind && it.at_ms < time_ms),
            );
            if let Some(missing) = due.iter().find(|it| !found.contains(it.id.as_bytes())) {
                return Err(format!("{missing:?} is missing").into());
            }
            let last = due
                .last()
                .filter(|it| it.at_ms + 10_000 > time_ms.min(self.last_sent_ms()));
            let last = last.ok_or(format!(
                "the writes of kind {kind:?} had ended before the disaster"
            ))?;
            if kind == Kind::Session {
                let expiry = raw.expiry(format!("session/{}", last.id)).await?;
                require(
                    matches!(expiry, Expiry::In(left) if left < LONG_TTL),
                    "keys keep their expiry",
                )?;
            }
            counts.push(format!("{} {kind:?}s", due.len()).to_lowercase());
        }
        Ok(format!("found all of {}", counts.join(", ")))
    }
}

async fn transfer(bank: &TransactionClient, number: u64, id: &str) -> Result<(), TransactionError> {
    let transaction = bank.begin().await?;
    for (account, amount) in [(number % 5, -1), (5 + number / 5 % 5, 1)] {
        let key = format!("bank/{account}");
        let before = balance(&transaction.get(key.clone()).await?.unwrap_or_default());
        transaction.put(key, (before + amount).to_string());
    }
    transaction.put(format!("receipt/{id}"), "1");
    transaction.commit().await.map(drop)
}

fn balance(value: &[u8]) -> i64 {
    String::from_utf8_lossy(value).parse().unwrap_or(0)
}

fn jobs(site: &Cluster) -> Outcome<BTreeSet<Vec<u8>>> {
    match Connection::open(&site.resp()[0])?.call(&["EVAL", JOBS_SCRIPT, "1", "bull:jobs:id"])? {
        Answer::Array(jobs) => Ok(jobs
            .into_iter()
            .filter_map(|it| {
                if let Answer::Bulk(data) = it {
                    Some(data)
                } else {
                    None
                }
            })
            .collect()),
        other => Err(format!("the queue is not whole: {other:?}").into()),
    }
}

pub(super) fn raw_client(site: &Cluster) -> RawClient {
    RawClient::new(
        &site.placements(),
        Options {
            deadline: Duration::from_secs(30),
        },
    )
}

pub(super) fn now_ms() -> u64 {
    OsEnv::shared().wall_clock().as_millis() as u64
}

fn lock(history: &Mutex<History>) -> MutexGuard<'_, History> {
    history.lock().unwrap_or_else(PoisonError::into_inner)
}
