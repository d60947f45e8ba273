//! Commits whose timestamps this store chooses.
//!
//! A transaction that commits in one phase or asynchronously draws no commit timestamp: the leader of its
//! keys chooses one just before it proposes the command. Two things have to hold then. Whoever has read the
//! keys without seeing the commit must have read at an earlier timestamp, so a chosen timestamp lies above
//! every one that a reader has brought to this store. And whoever reads later, at the chosen timestamp or
//! above it, must see the commit, so such a reader waits until the fate of the command is known, and takes
//! its snapshot then.
//!
//! [`OpenCommits`] makes each of the two one step: a reader raises the latest timestamp and finds the open
//! commits of its keys; a commit enters its keys and gets a timestamp above the latest. Whoever comes second
//! meets the first. A commit leaves when its command was applied, or can't be any more; the deadline of the
//! client that asked for it plays no part.
//!
//! Readers whom an earlier leader has served, perhaps on another store, are not known here. They are taken
//! care of in [`crate::timestamps`].
//!
//! All of this is in memory, and may be lost at any moment: a commit whose store goes down is decided by the
//! log, and whoever leads next has applied it before it serves a reader.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::GroupId;
use tinykv_transaction::Timestamp;
use tokio::sync::watch;

use crate::versions::KeyRange;

/// Commits whose fate is open, and the latest timestamp that was brought to this store.
#[derive(Debug, Default)]
pub struct OpenCommits(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    latest: Timestamp,
    /// By region, key, and a number of their own: one key may have several.
    open: BTreeMap<(GroupId, Bytes, u64), Open>,
    last_number: u64,
}

#[derive(Debug)]
struct Open {
    timestamp: Timestamp,
    /// Made by the first reader that waits. Its end wakes them all.
    decided: Option<watch::Sender<()>>,
}

/// What a reader looks at.
#[derive(Clone, Debug)]
pub enum Wanted {
    /// Some keys.
    Keys(Vec<Bytes>),
    /// All keys of a range.
    Range(KeyRange),
}

/// A commit that was entered; it leaves when this is dropped.
#[derive(Debug)]
pub struct OpenCommit {
    commits: Arc<OpenCommits>,
    region: GroupId,
    keys: Vec<Bytes>,
    number: u64,
    timestamp: Timestamp,
}

/// The fate of a commit that a reader has to wait for.
#[derive(Debug)]
pub struct Fate(watch::Receiver<()>);

impl OpenCommits {
    /// The latest timestamp that was brought here.
    pub fn latest(&self) -> Timestamp {
        self.0.lock().latest
    }

    /// Timestamps that are chosen from now on are later than this one, which placement has given out. One
    /// that was computed must not be brought here: the next would be computed upon it, and so on, and
    /// commits would outrun the timestamps of readers.
    pub fn raise(&self, drawn: Timestamp) {
        let mut state = self.0.lock();
        state.latest = state.latest.max(drawn);
    }

    /// A reader at this version comes. Returns what it has to wait for before it takes its snapshot.
    pub fn read(&self, region: GroupId, version: Timestamp, wanted: &Wanted) -> Vec<Fate> {
        let mut state = self.0.lock();
        if !planted(Mutant::ReadersUnnoticed) {
            state.latest = state.latest.max(version);
        }
        let mut fates = Vec::new();
        if planted(Mutant::OpenCommitOverlooked) {
            return fates;
        }
        // The keys of a commit leave together, so one channel serves for all that are met.
        let mut channels = BTreeMap::new();
        let mut look = |first, last| {
            let open = state.open.range_mut((first, last));
            for ((_, _, number), open) in open.filter(|(_, open)| open.timestamp <= version) {
                let subscribe = || open.decided.get_or_insert_default().subscribe();
                fates.push(Fate(
                    channels.entry(*number).or_insert_with(subscribe).clone(),
                ));
            }
        };
        match wanted {
            Wanted::Keys(keys) => {
                for key in keys {
                    let first = Bound::Included((region, key.clone(), 0));
                    look(first, Bound::Included((region, key.clone(), u64::MAX)));
                }
            }
            Wanted::Range(KeyRange { lower, upper }) => {
                let last = match upper.is_empty() {
                    true => (GroupId(region.0 + 1), Bytes::new(), 0),
                    false => (region, upper.clone(), 0),
                };
                let first = (region, lower.clone(), 0);
                if first < last {
                    look(Bound::Included(first), Bound::Excluded(last));
                }
            }
        }
        fates
    }

    /// Enters a commit of some keys, and chooses its timestamp, `earliest` or later.
    pub fn enter(
        self: &Arc<Self>,
        region: GroupId,
        keys: Vec<Bytes>,
        earliest: Timestamp,
    ) -> OpenCommit {
        let mut state = self.0.lock();
        let timestamp = match planted(Mutant::CommitOneTooLate) {
            false => state.latest.next().max(earliest),
            true => state.latest.max(earliest).next(),
        };
        state.last_number += 1;
        let number = state.last_number;
        for key in &keys {
            let open = Open {
                timestamp,
                decided: None,
            };
            state.open.insert((region, key.clone(), number), open);
        }
        drop(state);
        OpenCommit {
            commits: Arc::clone(self),
            region,
            keys,
            number,
            timestamp,
        }
    }
}

impl OpenCommit {
    /// The timestamp that was chosen.
    pub fn timestamp(&self) -> Timestamp {
        self.timestamp
    }
}

impl Drop for OpenCommit {
    fn drop(&mut self) {
        let mut state = self.commits.0.lock();
        for key in self.keys.drain(..) {
            state.open.remove(&(self.region, key, self.number));
        }
    }
}

impl Fate {
    /// Waits until it is known, and what was written can be read.
    pub async fn known(mut self) {
        // Nothing is ever sent; the sender goes with the commit.
        while self.0.changed().await.is_ok() {}
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const REGION: GroupId = GroupId(7);

    fn keys(names: &[&'static str]) -> Vec<Bytes> {
        let bytes = |name: &&'static str| Bytes::from_static(name.as_bytes());
        names.iter().map(bytes).collect()
    }

    fn range(lower: &'static str, upper: &'static str) -> Wanted {
        let (lower, upper) = (Bytes::from_static(lower.as_bytes()), upper.into());
        Wanted::Range(KeyRange { lower, upper })
    }

    #[test]
    fn a_commit_is_later_than_every_reader_before_it() {
        let commits = Arc::new(OpenCommits::default());
        commits.raise(Timestamp(5));
        assert_eq!(
            commits
                .enter(REGION, keys(&["a"]), Timestamp(3))
                .timestamp(),
            Timestamp(6)
        );
        let found = commits.read(REGION, Timestamp(9), &Wanted::Keys(keys(&["a"])));
        assert!(found.is_empty(), "it has left");
        let commit = commits.enter(REGION, keys(&["a"]), Timestamp(3));
        assert_eq!(commit.timestamp(), Timestamp(10));
        let later = commits.enter(REGION, keys(&["a"]), Timestamp(20));
        assert_eq!(later.timestamp(), Timestamp(20));
        assert_eq!(commits.latest(), Timestamp(9), "chosen ones do not count");
    }

    #[test]
    fn a_later_reader_waits_for_the_commits_of_its_keys_alone() {
        let commits = Arc::new(OpenCommits::default());
        let commit = commits.enter(REGION, keys(&["b", "d"]), Timestamp(10));
        let waits = |version, wanted| commits.read(REGION, Timestamp(version), &wanted).len();
        assert_eq!(waits(9, range("", "")), 0);
        assert_eq!(waits(10, range("", "")), 2);
        assert_eq!(waits(10, range("c", "")), 1);
        assert_eq!(waits(10, range("c", "d")), 0);
        assert_eq!(waits(10, range("d", "b")), 0);
        assert_eq!(waits(10, Wanted::Keys(keys(&["a", "b", "c"]))), 1);
        let elsewhere = commits.read(GroupId(8), Timestamp(10), &range("", ""));
        assert!(elsewhere.is_empty());

        let mut fates = commits.read(REGION, Timestamp(10), &range("a", "c"));
        let mut known = Box::pin(fates.pop().expect("one").known());
        assert_eq!(known.as_mut().now_or_never(), None);
        drop(commit);
        assert_eq!(known.now_or_never(), Some(()));
        assert_eq!(waits(10, range("", "")), 0);
    }
}
