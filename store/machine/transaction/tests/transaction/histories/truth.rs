//! Compares the results that clients received with what actually happened.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_keys::engine::{self, Kind};
use tinykv_transaction::record::{Change, Newest, Past};
use tinykv_transaction::{Timestamp, Write};

/// A value as it was read: `None` if there was none.
pub(super) type Read = Option<Bytes>;

/// The results that clients received, and the transactions' actual outcomes.
#[derive(Default)]
pub(super) struct Truth {
    /// By key, the commits of values, by time.
    values: BTreeMap<Bytes, BTreeMap<Timestamp, Read>>,
    /// By key, all commits and whose they are.
    commits: BTreeMap<Bytes, BTreeMap<Timestamp, Timestamp>>,
    /// By transaction, what became of it on each key; zero: rolled back.
    pub(super) fates: BTreeMap<Timestamp, BTreeMap<Bytes, Timestamp>>,
    /// Up to where a transaction has seen its keys.
    pub(super) seen: BTreeMap<Timestamp, Timestamp>,
    /// The values that transactions wrote. Keys that were only locked have no entry.
    pub(super) written: BTreeMap<(Timestamp, Bytes), Read>,
    /// Reads: key, timestamp and what was there.
    pub(super) reads: Vec<(Bytes, Timestamp, Read)>,
    /// The commits acknowledged to clients, by transaction.
    pub(super) acknowledged: BTreeMap<Timestamp, Timestamp>,
    /// The latest of them.
    pub(super) acknowledged_max: Timestamp,
    /// The newest commit reported to any client, by key.
    pub(super) told: BTreeMap<Bytes, Timestamp>,
    /// The transactions reported to their clients as failed.
    pub(super) failed: Vec<Timestamp>,
}

impl Truth {
    /// Records that a client has learned of a commit.
    pub(super) fn tell(&mut self, key: &Bytes, commit: Timestamp) {
        let told = self.told.entry(key.clone()).or_default();
        *told = commit.max(*told);
        self.acknowledged_max = self.acknowledged_max.max(commit);
    }

    /// Notes what a write makes true.
    pub(super) fn note(&mut self, start: Timestamp, write: &Write) -> Result<(), String> {
        let Write::Put { key, value } = write else {
            return Ok(());
        };
        match Kind::of(key) {
            Some(Kind::Newest) => {
                let newest = Newest::decode(value).expect("just written");
                let version = newest.version.filter(|version| version.start == start);
                if let Some(version) = version.filter(|_| newest.touched == Timestamp::ZERO) {
                    let user_key = Bytes::copy_from_slice(engine::user_key(key).expect("a key"));
                    let wrote = &self.written[&(start, user_key.clone())];
                    let value = wrote.clone().filter(|_| version.change != Change::Delete);
                    let values = self.values.entry(user_key.clone()).or_default();
                    values.insert(version.commit, value);
                    self.note_fate(start, user_key, version.commit)?;
                }
            }
            Some(Kind::Past) => {
                let (user_key, of) = engine::user_key_and_start(key).expect("just written");
                let user_key = Bytes::from(user_key);
                match Past::decode(value).expect("just written") {
                    Past::RolledBack => {
                        let fates = self.fates.entry(Timestamp(of)).or_default();
                        fates.entry(user_key).or_default();
                    }
                    Past::LockOnly { commit } => self.note_fate(start, user_key, commit)?,
                    Past::Replaced { .. } => {}
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn note_fate(&mut self, start: Timestamp, key: Bytes, commit: Timestamp) -> Result<(), String> {
        let commits = self.commits.entry(key.clone()).or_default();
        if commits
            .last_key_value()
            .is_some_and(|(last, _)| *last >= commit)
        {
            return Err(format!(
                "{start} commits {key:?} at {commit}, before others"
            ));
        }
        commits.insert(commit, start);
        let fates = self.fates.entry(start).or_default();
        if let Some(before) = fates.insert(key.clone(), commit)
            && before != commit
        {
            return Err(format!("{start} ends twice on {key:?}: {before}, {commit}"));
        }
        Ok(())
    }

    pub(super) fn check(&self) -> Result<(), String> {
        for (key, at, read) in &self.reads {
            let values = self.values.get(key);
            let newest = values.and_then(|values| values.range(..=*at).next_back());
            let value = newest.and_then(|(_, value)| value.clone());
            if value != *read {
                let commit = newest.map(|(commit, _)| commit);
                return Err(format!(
                    "a read of {key:?} at {at} missed the commit at {commit:?}"
                ));
            }
        }
        for (key, commits) in &self.commits {
            for (commit, start) in commits {
                let seen = self.seen.get(start).map_or(*start, |seen| *start.max(seen));
                let unseen = commits.range(seen.next()..*commit).next();
                if let Some((other, by)) = unseen {
                    return Err(format!(
                        "{start} overwrote {key:?} of {by} at {other} unseen"
                    ));
                }
            }
        }
        for (start, fates) in &self.fates {
            let fate = fates.values().next().copied().unwrap_or_default();
            if fates.values().any(|other| *other != fate) {
                return Err(format!("{start} came to pass in parts: {fates:?}"));
            }
            let told = self.acknowledged.get(start);
            if told.is_some_and(|told| *told != fate) {
                return Err(format!(
                    "{start} was acknowledged at {told:?}, and ended as {fate}"
                ));
            }
            if self.failed.contains(start) && fate != Timestamp::ZERO {
                return Err(format!(
                    "{start} was called failed, and committed at {fate}"
                ));
            }
        }
        Ok(())
    }
}
