//! Runs Redis transactions while stores are killed and regions are split. The history must be
//! linearizable, and the writes of each `EXEC` must be atomic.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::operator::split;
use crate::resp::{Answer, Connection, command};
use crate::{Cluster, Node};
use tinykv_checker::{Action, CheckStats, Operation, Outcome, check};

use super::replicated_cluster;

/// Number of concurrent clients.
const CLIENTS: u64 = 4;
/// Minimum number of transactions per client and round.
const TRANSACTIONS: u64 = 300;
/// The number of values and transaction numbers used between two faults, and the interval for
/// polling that count, respectively.
const PROGRESS_PER_FAULT: u64 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout for a split, and for the clients to make progress after a kill.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);

/// The results of the transactions scenario.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct TransactionsReport {
    /// Number of histories checked for linearizability, each with its own keys.
    pub histories: u64,
    /// Number of stores killed.
    pub kills: u64,
    /// Number of splits.
    pub splits: u64,
    /// Number of operations whose effect or result was reported to a client.
    pub succeeded: usize,
    /// Number of operations with an unknown outcome.
    pub unknown: usize,
}

/// Runs clients that use `MULTI`, `EXEC` and `WATCH` while stores are killed and regions are split,
/// and checks their history. Runs at least once, and repeats with new keys until `lasts` has
/// elapsed.
///
/// # Errors
/// The history is not linearizable, or the cluster stops making progress.
pub async fn transactions(binary: &Path, lasts: Duration) -> Result<TransactionsReport, String> {
    let mut cluster = replicated_cluster(binary).await?;
    let (mut report, begin) = (TransactionsReport::default(), Instant::now());
    while report.histories == 0 || begin.elapsed() < lasts {
        let done = round(&mut cluster, &mut report).await;
        let checked = done.map_err(|problem| format!("{problem}\n{}", cluster.logs()))?;
        report.histories += 1;
        report.succeeded += checked.succeeded;
        report.unknown += checked.unknown;
    }
    Ok(report)
}

async fn round(
    cluster: &mut Cluster,
    report: &mut TransactionsReport,
) -> Result<CheckStats, String> {
    let number = report.histories;
    let shared = Arc::new(Shared {
        began: Instant::now(),
        resp: cluster.resp().to_vec(),
        keys: ["a", "b", "c"].map(|name| format!("{{{number:04}}}{name}")),
        next: AtomicU64::new(1),
    });
    // The clients stop once the sender is dropped.
    let (disturbs, disturbed) = watch::channel(());
    let clients = (0..CLIENTS).map(|id| {
        let shared = Arc::clone(&shared);
        let disturbed = disturbed.clone();
        spawn_blocking(move || Client::new(&shared, disturbed, id).run())
    });
    let clients: Vec<_> = clients.collect();
    let done = inject_faults(cluster, &shared, report).await;
    drop(disturbs);
    let mut history = Vec::new();
    for client in clients {
        let ended = client.await.map_err(|error| error.to_string())?;
        history.extend(ended?);
    }
    done?;
    check(&history).map_err(|violation| violation.to_string())
}

/// Alternates between splitting regions and killing the stores in turn. The splits fall around the
/// clients' keys, never between them.
async fn inject_faults(
    cluster: &mut Cluster,
    shared: &Shared,
    report: &mut TransactionsReport,
) -> Result<(), String> {
    let number = report.histories;
    let cuts = [
        format!("{{{number:04}"),
        format!("{{{number:04}~"),
        format!("{{{number:04}}}"),
        format!("z{number:04}"),
    ];
    for (store, key) in cuts.iter().enumerate() {
        split(&cluster.placements(), &[key], STEP_TIMEOUT).await?;
        report.splits += 1;
        let victim = Node::Store(store % 3);
        cluster.kill(victim).map_err(|error| error.to_string())?;
        report.kills += 1;
        shared.wait_for_progress().await?;
        cluster.start(victim).map_err(|error| error.to_string())?;
        shared.wait_for_progress().await?;
    }
    Ok(())
}

/// State shared by all clients.
struct Shared {
    began: Instant,
    /// The Redis protocol addresses of the stores.
    resp: Vec<String>,
    /// Keys that are modified together. They stay in one region.
    keys: [String; 3],
    /// The next unique number, used for values and transactions.
    next: AtomicU64,
}

impl Shared {
    fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    fn next(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Waits until the clients have advanced `next` by `PROGRESS_PER_FAULT`.
    async fn wait_for_progress(&self) -> Result<(), String> {
        let wanted = self.next.load(Ordering::Relaxed) + PROGRESS_PER_FAULT;
        let deadline = Instant::now() + STEP_TIMEOUT;
        while self.next.load(Ordering::Relaxed) < wanted {
            if Instant::now() > deadline {
                return Err("the clients do not go on".to_owned());
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

struct Client<'a> {
    shared: &'a Shared,
    /// Closed once all faults have been injected.
    faults_done: watch::Receiver<()>,
    id: u64,
    /// Index of the store that was tried last.
    store: usize,
    connection: Option<Connection>,
    history: Vec<Operation>,
}

impl<'a> Client<'a> {
    fn new(shared: &'a Shared, disturbed: watch::Receiver<()>, id: u64) -> Client<'a> {
        Client {
            shared,
            faults_done: disturbed,
            id,
            store: id as usize,
            connection: None,
            history: Vec::new(),
        }
    }

    fn run(mut self) -> Result<Vec<Operation>, String> {
        let (keys, mut made) = (&self.shared.keys, 0);
        while made < TRANSACTIONS || self.faults_done.has_changed().is_ok() {
            if self.connection.is_none() {
                self.connection = Some(self.connect()?);
            }
            match (made + self.id) % 3 {
                0 => self.write_all()?,
                1 => self.read_all()?,
                _ => self.replace(&keys[(made / 3) as usize % keys.len()])?,
            }
            made += 1;
        }
        Ok(self.history)
    }

    /// Writes all keys in one transaction.
    fn write_all(&mut self) -> Result<(), String> {
        let value = format!("v{}", self.shared.next());
        let keys = self.shared.keys.each_ref().map(String::as_str);
        let sets = keys.map(|key| vec!["SET", key, &value]);
        let (begin, answer) = self.execute(&sets);
        let outcome = match answer {
            Ok(Answer::Array(_)) => Outcome::Done,
            other => failure_outcome(&other)?,
        };
        let puts = keys.map(|key| (key, Action::Put(value.clone()), outcome.clone()));
        self.record(begin, puts);
        Ok(())
    }

    /// Reads all keys in one transaction.
    fn read_all(&mut self) -> Result<(), String> {
        let keys = self.shared.keys.each_ref().map(String::as_str);
        let gets = keys.map(|key| vec!["GET", key]);
        let (begin, answer) = self.execute(&gets);
        let Ok(Answer::Array(values)) = answer else {
            return Ok(());
        };
        if values.len() != keys.len() {
            return Err(format!("{values:?} for {keys:?}"));
        }
        let gets = keys.into_iter().zip(values);
        let gets = gets.map(|(key, value)| (key, Action::Get, Outcome::Found(text(value))));
        self.record(begin, gets);
        Ok(())
    }

    /// Replaces the value of a key, unless another client changes it first.
    fn replace(&mut self, key: &str) -> Result<(), String> {
        let begin = self.shared.now();
        let watched = self.call(&["WATCH", key]);
        if !matches!(watched, Ok(Answer::Simple(_))) {
            return Ok(());
        }
        let Ok(found @ (Answer::Bulk(_) | Answer::Null)) = self.call(&["GET", key]) else {
            // Drop the connection, because its `WATCH` is still active.
            self.connection = None;
            return Ok(());
        };
        let expected = text(found);
        self.record(
            begin,
            [(key, Action::Get, Outcome::Found(expected.clone()))],
        );
        let new = format!("v{}", self.shared.next());
        let (begin, answer) = self.execute(&[vec!["SET", key, &new]]);
        let outcome = match answer {
            Ok(Answer::Array(_)) => Outcome::Swapped {
                swapped: true,
                previous: expected.clone(),
            },
            Ok(Answer::Null) => Outcome::DefinitelyNot,
            other => failure_outcome(&other)?,
        };
        self.record(
            begin,
            [(key, Action::CompareAndSwap { expected, new }, outcome)],
        );
        Ok(())
    }

    /// Sends commands as one transaction. Returns the start time and the reply to `EXEC`.
    fn execute(&mut self, commands: &[Vec<&str>]) -> (u64, io::Result<Answer>) {
        let begin = self.shared.now();
        let mut bytes = command(&[b"MULTI"]);
        for words in commands {
            let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            bytes.extend(command(&words));
        }
        bytes.extend(command(&[b"EXEC"]));
        let answer = self.exchange(&bytes, commands.len() + 2);
        (begin, answer)
    }

    fn call(&mut self, words: &[&str]) -> io::Result<Answer> {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        self.exchange(&command(&words), 1)
    }

    /// Sends `bytes`, reads `answers` replies, and returns the last one.
    fn exchange(&mut self, bytes: &[u8], answers: usize) -> io::Result<Answer> {
        let connection = self.connection.take();
        let mut connection = connection.ok_or(io::ErrorKind::NotConnected)?;
        connection.send(bytes)?;
        let mut last = Answer::Null;
        for _ in 0..answers {
            last = connection.read()?;
        }
        self.connection = Some(connection);
        Ok(last)
    }

    /// Connects to the next store that accepts a connection.
    fn connect(&mut self) -> Result<Connection, String> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            self.store = (self.store + 1) % self.shared.resp.len();
            if let Ok(connection) = Connection::open(&self.shared.resp[self.store]) {
                return Ok(connection);
            }
            std::thread::yield_now();
        }
        Err("no store takes a connection".to_owned())
    }

    /// Records operations that took effect atomically.
    fn record<'k>(
        &mut self,
        begin: u64,
        operations: impl IntoIterator<Item = (&'k str, Action, Outcome)>,
    ) {
        let (end, number) = (self.shared.now(), self.shared.next());
        for (key, action, outcome) in operations {
            self.history.push(Operation {
                client: self.id,
                key: key.to_owned(),
                action,
                outcome,
                begin,
                end,
                at_once: Some(number),
            });
        }
    }
}

/// Classifies the outcome of a write that got an error or no reply.
fn failure_outcome(answer: &io::Result<Answer>) -> Result<Outcome, String> {
    match answer {
        Ok(answer) if answer.is_error("TRYAGAIN ") => Ok(Outcome::DefinitelyNot),
        Ok(answer) if answer.is_error("UNDETERMINED ") => Ok(Outcome::Unknown),
        Ok(other) => Err(format!("{other:?} for a transaction")),
        Err(_) => Ok(Outcome::Unknown),
    }
}

fn text(answer: Answer) -> Option<String> {
    match answer {
        Answer::Bulk(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
        _ => None,
    }
}
