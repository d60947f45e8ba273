//! A history of reads and commits, and a checker that verifies it against snapshot isolation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::lists;

/// The reads and transactions of all clients in a run.
#[derive(Default)]
pub struct History(Mutex<State>);

#[derive(Default)]
struct State {
    transactions: Vec<Transaction>,
    reads: Vec<Read>,
    /// Commit timestamps that stores reported to readers, by the writer's start timestamp.
    reported_commits: BTreeMap<u64, u64>,
    probes: Vec<&'static str>,
    /// Number of clients that have finished.
    finished_clients: usize,
    is_audited: bool,
}

/// A transaction as recorded by its client.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// The start timestamp, which identifies the transaction.
    pub start: u64,
    /// The time at which the client requested the start timestamp.
    pub begun: Duration,
    /// The keys and values that the transaction read before writing.
    pub found: Vec<(String, Option<String>)>,
    /// The transaction's writes, starting with the primary key.
    pub writes: Vec<Write>,
    /// The transaction's outcome, as far as it is known.
    pub status: TransactionStatus,
    /// The time at which the client learned of the commit.
    pub acknowledged_at: Option<Duration>,
}

/// A transaction's write to, or lock on, one key.
#[derive(Clone, Debug)]
pub struct Write {
    /// The key.
    pub key: String,
    /// The change to the key.
    pub action: Action,
    /// The timestamp at which the transaction read the key. No other transaction may change the key
    /// between this timestamp and the commit.
    pub read_ts: u64,
}

/// The kind of a [`Write`].
#[derive(Clone, Debug)]
pub enum Action {
    /// Writes the value.
    Put(String),
    /// Writes the value, provided that the key has none.
    Insert(String),
    /// Prevents other transactions from changing the key until the commit.
    Lock,
}

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStatus {
    /// Not decided yet.
    Open,
    /// Committed at this timestamp.
    Committed(u64),
    /// Rolled back.
    RolledBack,
    /// The stores have discarded the outcome. If the transaction committed, the history contains a
    /// read of its write, because a client reads a balance before replacing it.
    Forgotten,
}

#[derive(Debug)]
struct Read {
    key: String,
    version: u64,
    value: Option<String>,
}

impl History {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a transaction before it writes, and returns its number.
    pub fn begin(&self, transaction: Transaction) -> usize {
        let mut state = self.state();
        state.transactions.push(transaction);
        state.transactions.len() - 1
    }

    /// Records a transaction's outcome. `known` is the time at which its own client learned of the
    /// commit.
    pub fn record_outcome(&self, number: usize, fate: TransactionStatus, known: Option<Duration>) {
        let transaction = &mut self.state().transactions[number];
        (transaction.status, transaction.acknowledged_at) = (fate, known);
    }

    /// Returns an undecided transaction and its number, if there is one.
    pub fn find_undecided(&self) -> Option<(usize, Transaction)> {
        let state = self.state();
        let mut transactions = state.transactions.iter().enumerate();
        let open =
            transactions.find(|(_, transaction)| transaction.status == TransactionStatus::Open);
        open.map(|(number, transaction)| (number, transaction.clone()))
    }

    /// Records a read. `commit` is the value's commit timestamp, or 0 if the store did not report
    /// it.
    pub fn read(&self, key: &str, version: u64, value: Option<String>, commit: u64) {
        let key = key.to_owned();
        let mut state = self.state();
        if let Some(start) = value.as_deref().and_then(writer).filter(|_| commit != 0) {
            state.reported_commits.insert(start, commit);
        }
        state.reads.push(Read {
            key,
            version,
            value,
        });
    }

    /// Records that a store reported the commit of the transaction that began at `start`.
    pub fn on_commit_seen(&self, start: u64, commit: u64) {
        self.state().reported_commits.insert(start, commit);
    }

    /// Records that a rare situation occurred.
    pub fn probe(&self, name: &'static str) {
        self.state().probes.push(name);
    }

    /// Returns the recorded situations and clears them.
    pub fn take_probes(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.state().probes)
    }

    /// Records that a client has finished.
    pub fn on_client_finished(&self) {
        self.state().finished_clients += 1;
    }

    /// Returns the number of clients that have finished.
    pub fn finished_clients(&self) -> usize {
        self.state().finished_clients
    }

    /// Records that the final audit is complete.
    pub fn on_audited(&self) {
        self.state().is_audited = true;
    }

    /// Returns whether the final audit is complete.
    pub fn is_audited(&self) -> bool {
        self.state().is_audited
    }

    /// Checks the history against snapshot isolation.
    ///
    /// Every read must see the newest commit up to its version, and no two writers of a key may
    /// overlap. A transaction that begins after a commit was acknowledged must see that commit.
    /// Lists are also checked by their values alone, without timestamps.
    pub fn check(&self) -> Result<(), String> {
        let state = self.state();
        let versions = state.versions()?;
        state.check_updates(&versions)?;
        for read in &state.reads {
            let of_key = versions.written.get(&read.key[..]);
            let newest = of_key.and_then(|of_key| of_key.range(..=read.version).next_back());
            let wanted = newest.map(|(_, (_, value))| *value);
            if read.value.as_deref() != wanted {
                return Err(format!(
                    "T1: {read:?} should have seen {wanted:?}, of {newest:?}"
                ));
            }
        }
        let last = versions
            .written
            .values()
            .filter_map(|of_key| of_key.values().next_back());
        let sum: i64 = last.filter_map(|(_, value)| balance(value)).sum();
        if sum != 0 {
            return Err(format!("T2: the balances add up to {sum}"));
        }
        state.check_order()?;
        lists::check(&state.transactions)?;
        let has_skew = state.has_skew(&versions);
        drop(versions);
        drop(state);
        if has_skew {
            self.probe("write_skew");
        }
        Ok(())
    }
}

/// Committed writes and locks, by key and commit timestamp.
#[derive(Default)]
struct Versions<'a> {
    written: BTreeMap<&'a str, BTreeMap<u64, (&'a Transaction, &'a str)>>,
    locked: BTreeMap<&'a str, BTreeMap<u64, &'a Transaction>>,
}

impl State {
    /// Returns the transaction's commit timestamp, if it committed.
    fn commit(&self, transaction: &Transaction) -> Option<u64> {
        match transaction.status {
            TransactionStatus::Committed(commit) => Some(commit),
            TransactionStatus::Forgotten => self.reported_commits.get(&transaction.start).copied(),
            TransactionStatus::Open | TransactionStatus::RolledBack => None,
        }
    }

    fn versions(&self) -> Result<Versions<'_>, String> {
        let mut versions = Versions::default();
        for transaction in &self.transactions {
            let Some(commit) = self.commit(transaction) else {
                continue;
            };
            for Write { key, action, .. } in &transaction.writes {
                let (Action::Put(value) | Action::Insert(value)) = action else {
                    let locked = versions.locked.entry(key).or_default();
                    locked.insert(commit, transaction);
                    continue;
                };
                let of_key = versions.written.entry(key).or_default();
                if let Some((other, _)) = of_key.insert(commit, (transaction, value)) {
                    return Err(format!(
                        "T1: {other:?} and {transaction:?} wrote {key} at the same time"
                    ));
                }
            }
        }
        Ok(versions)
    }

    /// Checks that no other transaction wrote or locked a key between its writer's read and commit.
    fn check_updates(&self, versions: &Versions<'_>) -> Result<(), String> {
        for transaction in &self.transactions {
            let Some(commit) = self.commit(transaction) else {
                continue;
            };
            for write in &transaction.writes {
                let seen = match write.action {
                    Action::Put(_) | Action::Lock => write.read_ts,
                    // An insert conflicts with any earlier write of the key.
                    Action::Insert(_) => 0,
                };
                let written = versions.written.get(&write.key[..]);
                let written = written.and_then(|it| it.range(seen + 1..commit).next());
                let mut other = written.map(|(_, (other, _))| *other);
                if !matches!(write.action, Action::Lock) {
                    let locked = versions.locked.get(&write.key[..]);
                    let locked = locked.and_then(|it| it.range(write.read_ts + 1..commit).next());
                    other = other.or(locked.map(|(_, other)| *other));
                }
                if let Some(other) = other {
                    let key = &write.key;
                    return Err(format!(
                        "T1: {other:?} had {key} while {transaction:?} went on"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns whether the history contains write skew: two transactions that each changed a key
    /// that the other only read.
    ///
    /// Snapshot isolation allows write skew. It must occur in some runs, or they would not show
    /// that a lock prevents it.
    fn has_skew(&self, versions: &Versions<'_>) -> bool {
        let overtaken = |transaction: &Transaction| {
            self.commit(transaction)?;
            let is_written = |key: &str| transaction.writes.iter().any(|write| write.key == key);
            let found = transaction.found.iter().map(|(key, _)| &key[..]);
            let only_read = found.filter(|key| !is_written(key));
            let changed = only_read.filter_map(|key| versions.written.get(key));
            let mut next = changed.filter_map(|it| it.range(transaction.start + 1..).next());
            next.next()
                .map(|(_, (other, _))| (transaction.start, other.start))
        };
        let pairs: BTreeSet<(u64, u64)> = self.transactions.iter().filter_map(overtaken).collect();
        pairs
            .iter()
            .any(|(one, other)| pairs.contains(&(*other, *one)))
    }

    /// Checks that a transaction begun after a commit was acknowledged does not start before that
    /// commit's timestamp.
    fn check_order(&self) -> Result<(), String> {
        let committed = self.transactions.iter().filter_map(|it| match it.status {
            TransactionStatus::Committed(commit) => Some((it.acknowledged_at?, commit)),
            _ => None,
        });
        let mut committed: Vec<(Duration, u64)> = committed.collect();
        committed.sort_unstable();
        for transaction in &self.transactions {
            let before = committed.partition_point(|(known, _)| *known < transaction.begun);
            let latest = committed[..before].iter().map(|(_, commit)| *commit).max();
            if latest.is_some_and(|latest| latest > transaction.start) {
                return Err(format!(
                    "C5: a commit at {latest:?} was acknowledged before {transaction:?} began"
                ));
            }
        }
        Ok(())
    }
}

/// Parses the balance from a value of the form `balance#writer`.
pub fn balance(value: &str) -> Option<i64> {
    value.split('#').next()?.parse().ok()
}

/// Returns the start timestamp of the transaction that wrote a value.
fn writer(value: &str) -> Option<u64> {
    let (_, writer) = value.split_once('#')?;
    writer.trim_end_matches('.').parse().ok()
}
