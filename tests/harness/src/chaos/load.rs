//! A client workload on contended keys, and the history of its operations.
//!
//! The clients switch to fresh keys every few seconds, so that each key's history stays short
//! enough to check. The keys are spread over several regions. Each part of the key space has
//! registers, a list and a counter. Half of the reads go to the nearest replica, and some of those
//! may be stale.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::{Error, RawClient, ReadFrom, Reason};
use tinykv_env::Prng;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use tinykv_checker::{Action, Operation, Outcome, Value};

use crate::Placements;

/// The prefix of the keys of all workloads.
pub(super) const PREFIX: &str = "c";
/// Number of parts that the key space is divided into.
pub(super) const PARTS: u64 = 6;
/// Number of registers in use in each part at any time.
const REGISTERS: u64 = 2;
/// Time after which the clients switch to fresh keys.
const KEY_GENERATION_TIME: Duration = Duration::from_secs(3);
/// Number of clients, each with its own routes and connections.
const CLIENTS: u64 = 3;
/// Maximum number of calls in flight per client.
const CALLS: u64 = 4;
/// Minimum interval between the starts of one caller's calls.
const PACE: Duration = Duration::from_millis(28);
/// Timeout of one call.
const DEADLINE: Duration = Duration::from_secs(2);
/// The bound of the reads that may be stale.
const STALENESS_MAX: Duration = Duration::from_millis(300);

/// The record of all calls and their outcomes.
#[derive(Debug)]
pub(super) struct History {
    begin: Instant,
    inner: Mutex<Inner>,
    /// Number of successful calls so far.
    succeeded: AtomicU64,
    /// Number of callers so far, in all loads.
    callers: AtomicU64,
}

#[derive(Debug, Default)]
struct Inner {
    operations: Vec<Operation>,
    /// Number of rejected calls, by reason.
    refusals: BTreeMap<&'static str, u64>,
}

impl History {
    pub(super) fn new() -> Arc<History> {
        Arc::new(History {
            begin: Instant::now(),
            inner: Mutex::default(),
            succeeded: AtomicU64::new(0),
            callers: AtomicU64::new(0),
        })
    }

    /// Returns the operations recorded so far, in no particular order.
    pub(super) fn operations(&self) -> Vec<Operation> {
        self.lock().operations.clone()
    }

    /// Returns the number of rejected calls so far, by reason.
    pub(super) fn refusals(&self) -> BTreeMap<&'static str, u64> {
        self.lock().refusals.clone()
    }

    /// Returns the number of successful calls so far.
    pub(super) fn succeeded(&self) -> u64 {
        self.succeeded.load(Ordering::Relaxed)
    }

    /// Returns the time as operations record it.
    pub(super) fn now(&self) -> u64 {
        self.begin.elapsed().as_nanos() as u64
    }

    /// Returns a number that no other caller has.
    fn new_caller(&self) -> u64 {
        self.callers.fetch_add(1, Ordering::Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Executes a call and records it.
    pub(super) async fn call(
        &self,
        client: &RawClient,
        number: u64,
        key: &str,
        action: Action,
    ) -> Outcome {
        self.call_from(ReadFrom::Leader, client, number, key, action)
            .await
    }

    /// Like `call`, but with the choice of a replica. A stale read is recorded as if it had begun earlier
    /// by its bound (C9).
    async fn call_from(
        &self,
        from: ReadFrom,
        client: &RawClient,
        number: u64,
        key: &str,
        action: Action,
    ) -> Outcome {
        let begin = match (from, &action) {
            (ReadFrom::NearestWithin(bound), Action::Get) => {
                self.now().saturating_sub(bound.as_nanos() as u64)
            }
            _ => self.now(),
        };
        let done = execute(&client.reading_from(from), key, &action).await;
        let end = self.now();
        let outcome = match &done {
            Ok(outcome) => outcome.clone(),
            Err(Error::DefinitelyNot { .. }) => Outcome::DefinitelyNot,
            Err(Error::Undetermined { .. }) => Outcome::Unknown,
        };
        let mut inner = self.lock();
        match done {
            Ok(_) => {
                self.succeeded.fetch_add(1, Ordering::Relaxed);
            }
            Err(Error::DefinitelyNot { reason, .. }) => {
                *inner.refusals.entry(name_of(&reason)).or_default() += 1;
            }
            Err(Error::Undetermined { .. }) => {}
        }
        inner.operations.push(Operation {
            client: number,
            key: key.to_owned(),
            action,
            outcome: outcome.clone(),
            begin,
            end,
            at_once: None,
        });
        outcome
    }
}

async fn execute(client: &RawClient, key: &str, action: &Action) -> Result<Outcome, Error> {
    let key = key.to_owned();
    Ok(match action {
        Action::Get => Outcome::Found(client.get(key).await?.map(text)),
        Action::Put(value) => client
            .put(key, value.clone())
            .await
            .map(|()| Outcome::Done)?,
        Action::Delete => client.delete(key).await.map(|()| Outcome::Done)?,
        Action::CompareAndSwap { expected, new } => {
            let expected = expected.clone().map(Bytes::from);
            let swap = client.compare_and_swap(key, expected, new.clone()).await?;
            Outcome::Swapped {
                swapped: swap.swapped,
                previous: swap.previous.map(text),
            }
        }
        Action::Append(element) => Outcome::Appended(client.append(key, element.clone()).await?),
        Action::Increment(delta) => Outcome::Sum(client.increment(key, *delta).await?),
    })
}

/// Converts a value lossily, so that bytes that no client wrote still appear in the history.
fn text(value: Bytes) -> Value {
    String::from_utf8_lossy(&value).into_owned()
}

fn name_of(reason: &Reason) -> &'static str {
    match reason {
        Reason::DiskFull { .. } => DISK_FULL,
        Reason::Busy { .. } => "busy",
        Reason::NoLeader => "no_leader",
        Reason::RegionNotFound { .. } => "region_not_found",
        Reason::NotNow { .. } => "not_now",
        Reason::StoreUnreachable { .. } => "store_unreachable",
        Reason::PlacementUnreachable { .. } | Reason::PlacementNoLeader { .. } => "placement",
        Reason::Unknown { .. } => "unknown_to_placement",
        Reason::NoTime { .. } => "no_time",
        Reason::Invalid(_) | Reason::BadRequest { .. } => "invalid",
        Reason::Conflict(_) => "conflict",
        Reason::Refused { .. } => "refused",
    }
}

/// The key in [`History::refusals`] for calls rejected because of a full disk.
pub(super) const DISK_FULL: &str = "disk_full";

/// Returns a key in `part` that the workload does not use.
pub(super) fn probe_key(part: u64) -> String {
    format!("c{part}~probe")
}

/// Returns the start keys of all parts except the first, which has no lower bound.
pub(super) fn split_keys() -> Vec<String> {
    (1..PARTS).map(|part| format!("c{part}")).collect()
}

/// Returns a split key in `part` that separates the keys used so far from future ones.
pub(super) fn current_split_key(history: &History, part: u64) -> String {
    format!("c{part}-{:06}", key_generation(history) + 1)
}

fn key_generation(history: &History) -> u64 {
    history.begin.elapsed().as_secs() / KEY_GENERATION_TIME.as_secs()
}

/// The running workload. Dropping it aborts the clients.
#[derive(Debug)]
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
    history: Arc<History>,
}

impl Load {
    /// Starts the clients.
    pub(super) fn start(
        placements: &Placements,
        history: &Arc<History>,
        random: &mut Prng,
    ) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for _ in 0..CLIENTS {
            let raw = placements.raw_client(DEADLINE);
            for _ in 0..CALLS {
                let caller = Caller {
                    client: raw.clone(),
                    number: history.new_caller(),
                    history: Arc::clone(history),
                    stop: Arc::clone(&stop),
                    random: random.fork(),
                    written: 0,
                    seen: BTreeMap::new(),
                };
                tasks.spawn(caller.work());
            }
        }
        Load {
            stop,
            tasks,
            history: Arc::clone(history),
        }
    }

    /// Stops the clients and waits for the calls in flight.
    pub(super) async fn finish(mut self) -> Result<(), String> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Stops the clients. Then reads every key once more, so that the history shows whether the last
    /// acknowledged write survived.
    ///
    /// # Errors
    /// A key cannot be read.
    pub(super) async fn stop(self, placements: &Placements) -> Result<(), String> {
        let history = Arc::clone(&self.history);
        self.finish().await?;
        let mut keys: Vec<String> = history.operations().into_iter().map(|o| o.key).collect();
        keys.sort_unstable();
        keys.dedup();
        let client = placements.raw_client(LAST_DEADLINE);
        // The other workloads still run, so one read after the other could take a minute.
        let mut readers = Vec::new();
        for part in keys.chunks(keys.len().div_ceil(LAST_READERS).max(1)) {
            readers.push(read_each(&history, &client, part));
        }
        futures::future::try_join_all(readers).await?;
        Ok(())
    }
}

async fn read_each(history: &History, client: &RawClient, keys: &[String]) -> Result<(), String> {
    let number = history.new_caller();
    for key in keys {
        if history.call(client, number, key, Action::Get).await == Outcome::DefinitelyNot {
            return Err(format!("{key} cannot be read within {LAST_DEADLINE:?}"));
        }
    }
    Ok(())
}

/// Number of tasks that share the final reads.
const LAST_READERS: usize = 16;

/// Timeout of the final read of a key.
const LAST_DEADLINE: Duration = Duration::from_secs(30);

/// A task that makes one call at a time.
struct Caller {
    client: RawClient,
    number: u64,
    history: Arc<History>,
    stop: Arc<AtomicBool>,
    random: Prng,
    /// Number of values generated so far.
    written: u64,
    /// The last value seen for each key of the current era.
    seen: BTreeMap<String, Option<Value>>,
}

impl Caller {
    async fn work(mut self) {
        let mut pace = interval(PACE);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_era = 0;
        while !self.stop.load(Ordering::Relaxed) {
            pace.tick().await;
            let era = key_generation(&self.history);
            if era != last_era {
                self.seen.clear();
                last_era = era;
            }
            let (key, action) = self.random_operation(era);
            let from = match self.random.below(8) {
                0 => ReadFrom::NearestWithin(STALENESS_MAX),
                1..4 => ReadFrom::Nearest,
                _ => ReadFrom::Leader,
            };
            let outcome = self
                .history
                .call_from(from, &self.client, self.number, &key, action.clone())
                .await;
            self.remember(key, &action, outcome);
        }
    }

    fn random_operation(&mut self, era: u64) -> (String, Action) {
        let part = self.random.below(PARTS);
        let kind = self.random.below(10);
        let slot = match kind {
            0 => "list".to_owned(),
            1 => "sum".to_owned(),
            _ => format!("r{}", self.random.below(REGISTERS)),
        };
        let key = format!("c{part}-{era:06}-{slot}");
        let dice = self.random.below(100);
        let action = match (kind, dice) {
            (_, 0..35) => Action::Get,
            (0, _) => Action::Append(format!("{};", self.value())),
            // Deltas are large and random, so that a sum identifies the increments it includes.
            (1, _) => Action::Increment(self.random.between(1, 1 << 40) as i64),
            (_, 35..40) => Action::Delete,
            (_, 40..70) => Action::Put(self.value()),
            _ => Action::CompareAndSwap {
                expected: self.seen.get(&key).cloned().flatten(),
                new: self.value(),
            },
        };
        (key, action)
    }

    /// Returns a value that is unique across all callers.
    fn value(&mut self) -> Value {
        self.written += 1;
        format!("v{}.{}", self.number, self.written)
    }

    fn remember(&mut self, key: String, action: &Action, outcome: Outcome) {
        let holds = match (action, outcome) {
            (_, Outcome::Found(found)) => found,
            (Action::Put(value), Outcome::Done) => Some(value.clone()),
            (Action::Delete, Outcome::Done) => None,
            (Action::CompareAndSwap { new, .. }, Outcome::Swapped { swapped, previous }) => {
                if swapped {
                    Some(new.clone())
                } else {
                    previous
                }
            }
            _ => return,
        };
        self.seen.insert(key, holds);
    }
}
