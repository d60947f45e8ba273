//! A store that keeps little and forgets nothing: what the protocol asks of stores, in its simplest form.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::super::Refusal;
use crate::transaction::Timestamp;
use crate::transaction::lock_status::{Fate, Lock};

/// The life of every lock, in milliseconds from the start of its transaction.
pub(super) const TTL_MS: u64 = 300;

/// A key with all that happened to it.
#[derive(Clone, Debug, Default)]
struct Cell {
    lock: Option<Locked>,
    /// Values by their commit, with the transactions that wrote them.
    versions: BTreeMap<Timestamp, (Timestamp, i64)>,
    rolled_back: BTreeSet<Timestamp>,
}

#[derive(Clone, Debug)]
struct Locked {
    start: Timestamp,
    primary: Bytes,
    min_commit: Timestamp,
    value: i64,
}

/// All keys.
#[derive(Clone, Debug, Default)]
pub(super) struct Store {
    cells: BTreeMap<Bytes, Cell>,
}

impl Cell {
    fn committed(&self, start: Timestamp) -> Option<Timestamp> {
        let mut versions = self.versions.iter();
        let own = versions.find(|(_, (writer, _))| *writer == start);
        own.map(|(commit, _)| *commit)
    }

    fn own(&self, start: Timestamp) -> Option<&Locked> {
        self.lock.as_ref().filter(|lock| lock.start == start)
    }

    fn commit(&mut self, start: Timestamp, at: Timestamp) {
        if self.own(start).is_some()
            && let Some(lock) = self.lock.take()
        {
            self.versions.insert(at, (start, lock.value));
        }
    }

    fn roll_back(&mut self, start: Timestamp) {
        if self.own(start).is_some() {
            self.lock = None;
        }
        if self.committed(start).is_none() {
            self.rolled_back.insert(start);
        }
    }
}

impl Locked {
    fn told(&self, key: &Bytes) -> Lock {
        Lock {
            key: key.clone(),
            primary: self.primary.clone(),
            start: self.start,
            ttl_ms: TTL_MS,
            is_pessimistic: false,
        }
    }
}

impl Store {
    fn cell(&mut self, key: &Bytes) -> &mut Cell {
        self.cells.entry(key.clone()).or_default()
    }

    /// All of these keys are locked, or none.
    pub(super) fn lock(
        &mut self,
        start: Timestamp,
        primary: &Bytes,
        writes: &[(Bytes, i64)],
    ) -> Vec<Refusal> {
        let check = |(key, _): &(Bytes, i64)| {
            let cell = self.cells.get(key)?;
            let last = cell.versions.last_key_value().map(|(commit, _)| *commit);
            if cell.rolled_back.contains(&start) {
                return Some(Refusal::RolledBack);
            }
            if cell.own(start).is_some() || cell.committed(start).is_some() {
                return None;
            }
            match &cell.lock {
                Some(lock) => Some(Refusal::Locked(lock.told(key))),
                None if last > Some(start) => Some(Refusal::Conflict(key.clone())),
                None => None,
            }
        };
        let refusals: Vec<Refusal> = writes.iter().filter_map(check).collect();
        if refusals.is_empty() {
            for (key, value) in writes {
                let cell = self.cell(key);
                if cell.lock.is_none() && cell.committed(start).is_none() {
                    cell.lock = Some(Locked {
                        start,
                        primary: primary.clone(),
                        min_commit: start.next(),
                        value: *value,
                    });
                }
            }
        }
        refusals
    }

    pub(super) fn commit(
        &mut self,
        start: Timestamp,
        at: Timestamp,
        key: &Bytes,
    ) -> Result<Timestamp, Refusal> {
        let cell = self.cell(key);
        match cell.own(start) {
            Some(lock) if lock.min_commit > at => Err(Refusal::TooEarly),
            Some(_) => {
                cell.commit(start, at);
                Ok(at)
            }
            None => cell
                .committed(start)
                .ok_or(Refusal::Other("no lock".to_owned())),
        }
    }

    pub(super) fn fate(
        &mut self,
        lock: &Lock,
        caller: Timestamp,
        now: Timestamp,
        ends_missing: bool,
    ) -> Fate {
        let cell = self.cell(&lock.primary);
        if let Some(own) = cell.own(lock.start) {
            if own.told(&lock.primary).is_expired(now) {
                cell.roll_back(lock.start);
                return Fate::RolledBack;
            }
            let lock = cell.lock.as_mut().expect("it is the own one");
            if caller >= lock.min_commit && caller != Timestamp::MAX {
                lock.min_commit = caller.next().max(now);
            }
            let is_later = caller != Timestamp::ZERO && lock.min_commit > caller;
            return Fate::Open { is_later };
        }
        if let Some(commit) = cell.committed(lock.start) {
            return Fate::Committed(commit);
        }
        if !cell.rolled_back.contains(&lock.start) && !ends_missing {
            return Fate::Missing;
        }
        cell.roll_back(lock.start);
        Fate::RolledBack
    }

    /// Does to a key what the primary key has decided.
    pub(super) fn finish(&mut self, start: Timestamp, commit: Option<Timestamp>, key: &Bytes) {
        match commit {
            Some(commit) => self.cell(key).commit(start, commit),
            None => self.cell(key).roll_back(start),
        }
    }

    /// The value of a key at a time, with these locks passed over and those read through.
    pub(super) fn read(
        &self,
        key: &Bytes,
        version: Timestamp,
        passed: &[Timestamp],
        committed: &[Timestamp],
    ) -> Result<i64, Lock> {
        let Some(cell) = self.cells.get(key) else {
            return Ok(0);
        };
        if let Some(lock) = &cell.lock
            && lock.start <= version
            && lock.min_commit <= version
            && !passed.contains(&lock.start)
        {
            return if committed.contains(&lock.start) {
                Ok(lock.value)
            } else {
                Err(lock.told(key))
            };
        }
        let last = cell.versions.range(..=version).next_back();
        Ok(last.map_or(0, |(_, (_, value))| *value))
    }
}
