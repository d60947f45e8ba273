//! Checksums of replicas, for comparing the replicas of a region (F3).
//!
//! A check is an entry in the region's log, so every replica that applies it should compute its
//! checksum over the same state and data. The shard's thread only takes an engine snapshot. A pool
//! thread reads the snapshot in turns of 16 MiB and pauses between them, so that a check leaves
//! disk bandwidth for requests. The result is kept until the leader's store fetches it.
//!
//! The checksum covers the region's replicated state (range, epoch, peers and the state machine's
//! own state), then each key and value in order, with their lengths. It excludes data that replicas
//! may drop from disk at different times ([`StateMachine::is_content`]): values that have expired
//! according to the region's time.
//!
//! A store computes at most [`RUNNING_MAX`] checksums concurrently and rejects further checks. It
//! keeps the last [`RESULTS_MAX`] results. A restarted replica may apply the entry again and recompute
//! the checksum. No caller waits for that result, and it is stored like any other.
//!
//! [`StateMachine::is_content`]: tinykv_replica::StateMachine::is_content

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_lsm::{LsmError, Snapshot};
use tinykv_raft::{EntryId, GroupId};
use tinykv_replica::{ChecksumRequest, KeyRange, RegionState};
use tokio::sync::watch;

/// Maximum number of concurrent checksum jobs.
pub const RUNNING_MAX: usize = 4;
/// Maximum number of results that are kept.
pub const RESULTS_MAX: usize = 256;
/// Bytes of keys and values read in one turn.
const TURN_BYTES_MAX: u64 = 16 << 20;

/// The checksum of a replica's contents at a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaChecksum {
    /// The last entry that the replica had applied.
    pub entry: EntryId,
    /// CRC-32C of the region's state, then of all keys and values in order.
    pub crc32c: u32,
    /// Number of key-value pairs covered.
    pub pairs: u64,
    /// Total size of the covered keys and values, in bytes.
    pub bytes: u64,
}

/// The reason a checksum could not be computed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChecksumError {
    /// The store is too busy; see [`RUNNING_MAX`].
    #[error("the store is already computing {RUNNING_MAX} checksums")]
    Busy,
    /// The engine failed to read the replica.
    #[error("the replica cannot be read: {0}")]
    Unreadable(String),
}

/// A store's checksum results, by region and check id.
#[derive(Debug, Default)]
pub struct Checksums {
    results: Mutex<ResultTable>,
    updates: watch::Sender<()>,
}

type Key = (GroupId, u64);

#[derive(Debug, Default)]
struct ResultTable {
    running: usize,
    /// The result of each check; `None` while it is in progress.
    sums: BTreeMap<Key, Option<Result<ReplicaChecksum, ChecksumError>>>,
    /// The finished checks, oldest first.
    finished: VecDeque<Key>,
}

impl Checksums {
    /// Registers a check as in progress. Returns `false` if too many are running already.
    pub(crate) fn begin(&self, check: &ChecksumRequest) -> bool {
        let key = (check.group, check.id);
        let mut board = self.results.lock();
        if board.running < RUNNING_MAX {
            board.running += 1;
            board.sums.insert(key, None);
            return true;
        }
        board.finish(key, Err(ChecksumError::Busy));
        drop(board);
        self.updates.send_replace(());
        false
    }

    /// Publishes the result of a check.
    pub(crate) fn end(
        &self,
        check: &ChecksumRequest,
        result: Result<ReplicaChecksum, ChecksumError>,
    ) {
        let mut board = self.results.lock();
        board.running -= 1;
        board.finish((check.group, check.id), result);
        drop(board);
        self.updates.send_replace(());
    }

    /// Waits for the result of a check. The caller must set a timeout, because this never returns
    /// if the check is never applied here.
    pub async fn wait(&self, group: GroupId, check: u64) -> Result<ReplicaChecksum, ChecksumError> {
        let mut news = self.updates.subscribe();
        loop {
            news.borrow_and_update();
            if let Some(Some(result)) = self.results.lock().sums.get(&(group, check)) {
                return result.clone();
            }
            if news.changed().await.is_err() {
                // The sender is a part of `self`.
                unreachable!("the sender lives as long as the checksums do");
            }
        }
    }
}

impl ResultTable {
    fn finish(&mut self, key: Key, result: Result<ReplicaChecksum, ChecksumError>) {
        self.sums.insert(key, Some(result));
        self.finished.push_back(key);
        if self.finished.len() > RESULTS_MAX
            && let Some(oldest) = self.finished.pop_front()
        {
            self.sums.remove(&oldest);
        }
    }
}

/// A filter for the pairs that the checksum covers: [`tinykv_replica::StateMachine::is_content`].
type ContentFilter = fn(&RegionState, &[u8], &Bytes) -> bool;

/// A checksum computation that proceeds in turns.
pub(crate) struct ChecksumJob {
    snapshot: Snapshot,
    state: Arc<RegionState>,
    is_content: ContentFilter,
    /// The ranges that remain to be read.
    ranges: VecDeque<KeyRange>,
    sum: ReplicaChecksum,
}

impl ChecksumJob {
    pub(crate) fn new(
        check: &ChecksumRequest,
        snapshot: Snapshot,
        is_content: ContentFilter,
    ) -> ChecksumJob {
        ChecksumJob {
            snapshot,
            state: Arc::clone(&check.state),
            is_content,
            ranges: check.ranges.iter().cloned().collect(),
            sum: ReplicaChecksum {
                entry: check.entry,
                crc32c: crc_with_length(0, &check.state.encode()),
                pairs: 0,
                bytes: 0,
            },
        }
    }

    /// Reads one turn's worth of data. Returns the checksum once all ranges have been read.
    pub(crate) fn advance(&mut self) -> Result<Option<ReplicaChecksum>, LsmError> {
        self.advance_by(TURN_BYTES_MAX)
    }

    fn advance_by(&mut self, bytes_max: u64) -> Result<Option<ReplicaChecksum>, LsmError> {
        let mut read = 0;
        while let Some(range) = self.ranges.front_mut() {
            let mut iter = self.snapshot.iter_once(&range.start, &range.end)?;
            let is_at_end = loop {
                if !iter.next()? {
                    break true;
                }
                let (key, value) = (iter.key(), iter.value());
                read += (key.len() + value.len()) as u64;
                if (self.is_content)(&self.state, key, &value) {
                    let crc = crc_with_length(self.sum.crc32c, key);
                    self.sum.crc32c = crc_with_length(crc, &value);
                    self.sum.pairs += 1;
                    self.sum.bytes += (key.len() + value.len()) as u64;
                }
                if read >= bytes_max {
                    // Resume at the successor of this key.
                    range.start = Bytes::from([key, &[0]].concat());
                    break false;
                }
            };
            if !is_at_end {
                return Ok(None);
            }
            self.ranges.pop_front();
        }
        Ok(Some(self.sum))
    }
}

/// Adds `bytes` to a CRC with a length prefix, so that moving a byte between adjacent strings
/// changes the checksum.
fn crc_with_length(crc: u32, bytes: &[u8]) -> u32 {
    let length = (bytes.len() as u64).to_le_bytes();
    crc32c::crc32c_append(crc32c::crc32c_append(crc, &length), bytes)
}

#[cfg(test)]
mod tests;
