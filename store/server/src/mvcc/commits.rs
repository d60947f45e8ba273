//! Commits whose timestamps this store chooses.
//!
//! A transaction that commits in one phase or asynchronously gets no commit timestamp from
//! placement. Instead, the leader of its keys chooses one just before it proposes the command. Two
//! rules must then hold. First, a reader that did not see the commit must have read at an earlier
//! timestamp, so the chosen timestamp is above every read timestamp this store has seen. Second, a
//! later reader at or above the chosen timestamp must see the commit, so it waits for the command's
//! outcome before taking its snapshot.
//!
//! [`OpenCommits`] makes each side atomic. A reader raises the latest timestamp and finds the open
//! commits on its keys. A commit registers its keys and gets a timestamp above the latest. The
//! second to arrive therefore always sees the first. A commit is deregistered once its command is
//! applied or can no longer be applied, regardless of the client's deadline.
//!
//! Reads served by an earlier leader, possibly on another store, are not tracked here.
//! [`super::timestamps`] accounts for them.
//!
//! All of this state is in memory and is safe to lose. If a store goes down, the log decides its
//! commits, and the next leader applies them before it serves a read.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_machine::mvcc::KeyRange;
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::GroupId;
use tinykv_transaction::Timestamp;
use tokio::sync::watch;

/// The commits in flight, and the latest timestamp that this store has seen.
#[derive(Debug, Default)]
pub(crate) struct OpenCommits(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    latest: Timestamp,
    /// Open commits by region, key and commit number, since one key may have several.
    open: BTreeMap<(GroupId, Bytes, u64), CommitEntry>,
    last_number: u64,
}

#[derive(Debug)]
struct CommitEntry {
    timestamp: Timestamp,
    /// Created by the first reader that waits. Dropping it wakes all waiting readers.
    decided: Option<watch::Sender<()>>,
}

/// The keys that a reader accesses.
#[derive(Clone, Debug)]
pub(crate) enum ReadKeys {
    /// A list of keys.
    Keys(Vec<Bytes>),
    /// All keys of a range.
    Range(KeyRange),
}

/// A registered commit. Dropping it deregisters the commit.
#[derive(Debug)]
pub(crate) struct OpenCommit {
    commits: Arc<OpenCommits>,
    region: GroupId,
    keys: Vec<Bytes>,
    number: u64,
    timestamp: Timestamp,
}

/// The pending outcome of a commit that a reader must wait for.
#[derive(Debug)]
pub(crate) struct PendingOutcome(watch::Receiver<()>);

impl OpenCommits {
    /// Returns the latest timestamp that this store has seen.
    pub(crate) fn latest(&self) -> Timestamp {
        self.0.lock().latest
    }

    /// Ensures that timestamps chosen from now on are later than `drawn`, which must have been
    /// allocated by placement. Never pass a computed timestamp: each would build on the previous
    /// one, and commits would outrun the timestamps of readers.
    pub(crate) fn observe_timestamp(&self, drawn: Timestamp) {
        let mut state = self.0.lock();
        state.latest = state.latest.max(drawn);
    }

    /// Registers a read at `version`. Returns the commits that the reader must wait for before it
    /// takes its snapshot.
    pub(crate) fn register_read(
        &self,
        region: GroupId,
        version: Timestamp,
        wanted: &ReadKeys,
    ) -> Vec<PendingOutcome> {
        let mut state = self.0.lock();
        if !planted(Mutant::ReadersUnnoticed) {
            state.latest = state.latest.max(version);
        }
        let mut fates = Vec::new();
        if planted(Mutant::OpenCommitOverlooked) {
            return fates;
        }
        // All keys of a commit are deregistered together, so one channel per commit is enough.
        let mut channels = BTreeMap::new();
        let mut look = |first, last| {
            let open = state.open.range_mut((first, last));
            for ((_, _, number), open) in open.filter(|(_, open)| open.timestamp <= version) {
                let subscribe = || open.decided.get_or_insert_default().subscribe();
                fates.push(PendingOutcome(
                    channels.entry(*number).or_insert_with(subscribe).clone(),
                ));
            }
        };
        match wanted {
            ReadKeys::Keys(keys) => {
                for key in keys {
                    let first = Bound::Included((region, key.clone(), 0));
                    look(first, Bound::Included((region, key.clone(), u64::MAX)));
                }
            }
            ReadKeys::Range(KeyRange { lower, upper }) => {
                let last = if upper.is_empty() {
                    (GroupId(region.0 + 1), Bytes::new(), 0)
                } else {
                    (region, upper.clone(), 0)
                };
                let first = (region, lower.clone(), 0);
                if first < last {
                    look(Bound::Included(first), Bound::Excluded(last));
                }
            }
        }
        fates
    }

    /// Registers a commit of `keys` and chooses its timestamp, which is at least `earliest`.
    pub(crate) fn register_commit(
        self: &Arc<Self>,
        region: GroupId,
        keys: Vec<Bytes>,
        earliest: Timestamp,
    ) -> OpenCommit {
        let mut state = self.0.lock();
        let timestamp = if planted(Mutant::CommitOneTooLate) {
            state.latest.max(earliest).next()
        } else {
            state.latest.next().max(earliest)
        };
        state.last_number += 1;
        let number = state.last_number;
        for key in &keys {
            let open = CommitEntry {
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
    /// Returns the chosen commit timestamp.
    pub(crate) fn timestamp(&self) -> Timestamp {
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

impl PendingOutcome {
    /// Waits until the commit's outcome is known and its writes are readable.
    pub(crate) async fn wait(mut self) {
        // Nothing is ever sent; the sender is dropped with the commit.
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

    fn range(lower: &'static str, upper: &'static str) -> ReadKeys {
        let (lower, upper) = (Bytes::from_static(lower.as_bytes()), upper.into());
        ReadKeys::Range(KeyRange { lower, upper })
    }

    #[test]
    fn a_commit_timestamp_exceeds_all_earlier_read_timestamps() {
        let commits = Arc::new(OpenCommits::default());
        commits.observe_timestamp(Timestamp(5));
        assert_eq!(
            commits
                .register_commit(REGION, keys(&["a"]), Timestamp(3))
                .timestamp(),
            Timestamp(6)
        );
        let found = commits.register_read(REGION, Timestamp(9), &ReadKeys::Keys(keys(&["a"])));
        assert!(found.is_empty(), "it has left");
        let commit = commits.register_commit(REGION, keys(&["a"]), Timestamp(3));
        assert_eq!(commit.timestamp(), Timestamp(10));
        let later = commits.register_commit(REGION, keys(&["a"]), Timestamp(20));
        assert_eq!(later.timestamp(), Timestamp(20));
        assert_eq!(commits.latest(), Timestamp(9), "chosen ones do not count");
    }

    #[test]
    fn a_later_reader_waits_only_for_commits_on_its_keys() {
        let commits = Arc::new(OpenCommits::default());
        let commit = commits.register_commit(REGION, keys(&["b", "d"]), Timestamp(10));
        let waits = |version, wanted| {
            commits
                .register_read(REGION, Timestamp(version), &wanted)
                .len()
        };
        assert_eq!(waits(9, range("", "")), 0);
        assert_eq!(waits(10, range("", "")), 2);
        assert_eq!(waits(10, range("c", "")), 1);
        assert_eq!(waits(10, range("c", "d")), 0);
        assert_eq!(waits(10, range("d", "b")), 0);
        assert_eq!(waits(10, ReadKeys::Keys(keys(&["a", "b", "c"]))), 1);
        let elsewhere = commits.register_read(GroupId(8), Timestamp(10), &range("", ""));
        assert!(elsewhere.is_empty());

        let mut fates = commits.register_read(REGION, Timestamp(10), &range("a", "c"));
        let mut known = Box::pin(fates.pop().expect("one").wait());
        assert_eq!(known.as_mut().now_or_never(), None);
        drop(commit);
        assert_eq!(known.now_or_never(), Some(()));
        assert_eq!(waits(10, range("", "")), 0);
    }
}
