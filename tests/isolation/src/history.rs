//! What was read and committed, and whether it fits together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::lists;

/// See the module.
#[derive(Default)]
pub struct History(Mutex<State>);

#[derive(Default)]
struct State {
    transactions: Vec<Transaction>,
    reads: Vec<Read>,
    /// When transactions were committed, by their starts, as readers of their values were told.
    told: BTreeMap<u64, u64>,
    probes: Vec<&'static str>,
    /// Tellers that have gone home.
    left: usize,
    is_audited: bool,
}

/// What a client wanted to do as a whole.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// Its start, which is its name.
    pub start: u64,
    /// When the start was asked for.
    pub begun: Duration,
    /// What it read before it wrote.
    pub found: Vec<(String, Option<String>)>,
    /// The primary key first.
    pub writes: Vec<Write>,
    /// Its outcome, as far as it is known.
    pub fate: Fate,
    /// When its client knew that it was committed.
    pub known: Option<Duration>,
}

/// What a transaction does with a key.
#[derive(Clone, Debug)]
pub struct Write {
    /// The key.
    pub key: String,
    /// The change to the key.
    pub action: Action,
    /// As of when it saw the key, which nobody changed after that.
    pub seen: u64,
}

/// The kind of a [`Write`].
#[derive(Clone, Debug)]
pub enum Action {
    /// Writes the value.
    Put(String),
    /// The key must have had no value.
    Insert(String),
    /// Others must not change the key meanwhile.
    Lock,
}

/// What became of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Not decided yet.
    Open,
    /// Committed at this timestamp.
    Committed(u64),
    /// Rolled back.
    RolledBack,
    /// The stores do not know any more. If it was committed, somebody has read what it wrote, for who replaces a
    /// balance reads it before.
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

    /// A transaction wants to write. Returns its number.
    pub fn begin(&self, transaction: Transaction) -> usize {
        let mut state = self.state();
        state.transactions.push(transaction);
        state.transactions.len() - 1
    }

    /// The fate of a transaction is known; `known` is when its own client heard of the commit.
    pub fn decided(&self, number: usize, fate: Fate, known: Option<Duration>) {
        let transaction = &mut self.state().transactions[number];
        (transaction.fate, transaction.known) = (fate, known);
    }

    /// A transaction whose fate is not known.
    pub fn open_one(&self) -> Option<(usize, Transaction)> {
        let state = self.state();
        let mut transactions = state.transactions.iter().enumerate();
        let open = transactions.find(|(_, transaction)| transaction.fate == Fate::Open);
        open.map(|(number, transaction)| (number, transaction.clone()))
    }

    /// A key was read; `commit` is when the value was committed, if the reader was told.
    pub fn read(&self, key: &str, version: u64, value: Option<String>, commit: u64) {
        let key = key.to_owned();
        let mut state = self.state();
        if let Some(start) = value.as_deref().and_then(writer).filter(|_| commit != 0) {
            state.told.insert(start, commit);
        }
        state.reads.push(Read {
            key,
            version,
            value,
        });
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
    pub fn on_left(&self) {
        self.state().left += 1;
    }

    /// Returns the number of clients that have finished.
    pub fn left(&self) -> usize {
        self.state().left
    }

    /// Records that the final audit is complete.
    pub fn on_audited(&self) {
        self.state().is_audited = true;
    }

    /// Returns whether the final audit is complete.
    pub fn is_audited(&self) -> bool {
        self.state().is_audited
    }

    /// Every read saw the newest commit up to its version, no two writers of a key overlap, and who begins after a
    /// commit was acknowledged sees it. What lists say is checked without a look at timestamps.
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

/// What was committed, by keys and commit timestamps.
#[derive(Default)]
struct Versions<'a> {
    written: BTreeMap<&'a str, BTreeMap<u64, (&'a Transaction, &'a str)>>,
    locked: BTreeMap<&'a str, BTreeMap<u64, &'a Transaction>>,
}

impl State {
    /// When a transaction was committed, if it was.
    fn commit(&self, transaction: &Transaction) -> Option<u64> {
        match transaction.fate {
            Fate::Committed(commit) => Some(commit),
            Fate::Forgotten => self.told.get(&transaction.start).copied(),
            Fate::Open | Fate::RolledBack => None,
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

    /// Nobody has written or locked a key between the moment at which its writer saw it and the commit.
    fn check_updates(&self, versions: &Versions<'_>) -> Result<(), String> {
        for transaction in &self.transactions {
            let Some(commit) = self.commit(transaction) else {
                continue;
            };
            for write in &transaction.writes {
                let seen = match write.action {
                    Action::Put(_) | Action::Lock => write.seen,
                    // Nobody may have written it ever.
                    Action::Insert(_) => 0,
                };
                let written = versions.written.get(&write.key[..]);
                let written = written.and_then(|it| it.range(seen + 1..commit).next());
                let mut other = written.map(|(_, (other, _))| *other);
                if !matches!(write.action, Action::Lock) {
                    let locked = versions.locked.get(&write.key[..]);
                    let locked = locked.and_then(|it| it.range(write.seen + 1..commit).next());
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

    /// Whether two transactions have each changed what the other one had only read. Snapshot isolation allows it, so it
    /// has to happen, or nothing shows that a lock prevents it.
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

    /// Who begins after a commit was acknowledged has a later start.
    fn check_order(&self) -> Result<(), String> {
        let committed = self.transactions.iter().filter_map(|it| match it.fate {
            Fate::Committed(commit) => Some((it.known?, commit)),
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

/// The balance in a value, if that is one; behind it stands who wrote it.
pub fn balance(value: &str) -> Option<i64> {
    value.split('#').next()?.parse().ok()
}

/// Who wrote a value: the start of the transaction.
fn writer(value: &str) -> Option<u64> {
    let (_, writer) = value.split_once('#')?;
    writer.trim_end_matches('.').parse().ok()
}
