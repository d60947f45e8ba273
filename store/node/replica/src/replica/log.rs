//! Log retention: decides how far a peer may compact its log.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, LogIndex, PeerId, PeerStatus};

use crate::config::ShardConfig;

/// Bytes between two marks of the size index.
const MARK_INTERVAL_BYTES: u64 = 64 << 10;

/// A peer that is catching up after a snapshot may lag by this many times
/// [`ShardConfig::log_bytes_max`]. Compacting sooner would force another snapshot, during which the
/// log would grow by the same amount again.
const CATCH_UP_FACTOR: u64 = 12;

/// A region's size raises the allowed lag to at most this many times
/// [`ShardConfig::log_bytes_silent_max`].
const REGION_FACTOR_MAX: u64 = 32;

/// A peer that responds, but takes no entries for this long, is *stalled*. Its disk is probably full.
const STALL_TIME: Duration = Duration::from_secs(5);

/// The size up to which a region's snapshot is cheap, however few entries it replaces.
const SMALL_REGION_BYTES: u64 = 512 << 10;

/// The bounds and approximate size of the local log.
#[derive(Debug)]
pub(super) struct LogExtent {
    /// The log starts after this entry.
    pub(super) truncated: EntryId,
    /// The last index that the LSM has made durable.
    pub(super) flushed: LogIndex,
    /// A leader has reported that no peer needs the entries up to this index. Followers keep the
    /// later ones, because they may become leader.
    pub(super) leader_keeps_after: LogIndex,
    /// Bytes appended since the process started, and the number of those bytes that were compacted.
    appended_bytes: u64,
    cut_bytes: u64,
    /// Log indexes with the value of `appended_bytes` after their append, one every [`MARK_INTERVAL_BYTES`].
    marks: VecDeque<(LogIndex, u64)>,
    /// On a leader, the peers that are receiving a snapshot or still lag far behind after one, with
    /// the snapshot's last index.
    pub(super) catching_up: BTreeMap<PeerId, LogIndex>,
    /// On a leader, the index that silent peers were assumed to have at its election.
    pub(super) led_from: LogIndex,
    /// The index after which the shell was last asked to retain flushed entries.
    pub(super) retained_after: Option<LogIndex>,
    /// The region's largest size while entries were retained. A peer that skips a split needs a
    /// snapshot of each part.
    peak_region_bytes: u64,
    /// On a leader that retains entries, the slowest peer's index and the time since which it stands.
    pub(super) slowest: Option<(LogIndex, Duration)>,
}

impl LogExtent {
    pub(super) fn new(truncated: EntryId) -> LogExtent {
        LogExtent {
            truncated,
            flushed: LogIndex(0),
            leader_keeps_after: LogIndex(0),
            appended_bytes: 0,
            cut_bytes: 0,
            marks: VecDeque::new(),
            catching_up: BTreeMap::new(),
            led_from: truncated.index,
            retained_after: None,
            peak_region_bytes: 0,
            slowest: None,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.appended_bytes - self.cut_bytes
    }

    pub(super) fn on_append(&mut self, last: LogIndex, bytes: usize) {
        while self.marks.back().is_some_and(|(index, _)| *index >= last) {
            self.marks.pop_back();
        }
        self.appended_bytes += bytes as u64;
        let marked = self
            .marks
            .back()
            .map_or(self.cut_bytes, |(_, bytes)| *bytes);
        if self.appended_bytes - marked >= MARK_INTERVAL_BYTES {
            self.marks.push_back((last, self.appended_bytes));
        }
    }

    pub(super) fn on_cut(&mut self, upto: EntryId, last: LogIndex) {
        self.truncated = upto;
        while let Some((index, bytes)) = self.marks.front().copied() {
            if index > upto.index {
                break;
            }
            self.cut_bytes = bytes;
            self.marks.pop_front();
        }
        if upto.index >= last {
            self.cut_bytes = self.appended_bytes;
            self.marks.clear();
        }
    }

    /// Returns the index up to which the log can be compacted, if it has advanced. It is the
    /// minimum of the flushed index, `applied` and the `floor` that other peers need.
    pub(super) fn compaction_index(&self, applied: LogIndex, floor: LogIndex) -> Option<LogIndex> {
        let flushed = if planted(Mutant::LogCutToApplied) {
            applied
        } else {
            self.flushed
        };
        let upto = flushed.min(applied).min(floor);
        (upto > self.truncated.index).then_some(upto)
    }

    /// Records the slowest peer's index. Returns `true` once for each [`STALL_TIME`] in which it has not
    /// advanced.
    pub(super) fn detect_stall(&mut self, index: LogIndex, now: Duration) -> bool {
        let standing = self.slowest.filter(|(before, _)| *before == index);
        let since = standing.map_or(now, |(_, since)| since);
        let is_stalled = now >= since + STALL_TIME;
        self.slowest = Some((index, if is_stalled { now } else { since }));
        is_stalled
    }

    /// Returns a leader's compaction limit: the last index that all peers have, ignoring peers that
    /// lag too far. The allowed lag is smaller for unresponsive peers, and far larger for peers
    /// catching up after a snapshot. It is at least the region's size, up to which entries cost less
    /// than a snapshot.
    ///
    /// A peer that is stalled at `stalled_at` is also ignored if its snapshot would be small. The
    /// deletes that shrank the region can reach a full disk in no other way (L12).
    pub(super) fn leader_floor(
        &mut self,
        peers: &BTreeMap<PeerId, PeerStatus>,
        stalled_at: Option<LogIndex>,
        config: &ShardConfig,
        region_bytes: &dyn Fn() -> u64,
    ) -> LogIndex {
        let mut floor = LogIndex(u64::MAX);
        if self.retained_after.is_none() {
            self.peak_region_bytes = 0;
        }
        for (id, peer) in peers {
            let snapshot = self.catching_up.remove(id);
            let has = peer.matched.max(snapshot.unwrap_or(self.led_from));
            let lacks = self.bytes_after(has);
            let is_stalled = peer.active && snapshot.is_none() && stalled_at >= Some(has);
            if is_stalled && region_bytes() <= lacks.max(SMALL_REGION_BYTES) {
                continue;
            }
            let patience = match snapshot {
                Some(_) => config.log_bytes_max * CATCH_UP_FACTOR,
                None if peer.active => config.log_bytes_max,
                None => config.log_bytes_silent_max,
            };
            if lacks > patience {
                if has < self.truncated.index {
                    continue;
                }
                self.peak_region_bytes = self.peak_region_bytes.max(region_bytes());
                if lacks
                    > self.peak_region_bytes.min(
                        config
                            .log_bytes_silent_max
                            .saturating_mul(REGION_FACTOR_MAX),
                    )
                {
                    continue;
                }
            }
            floor = floor.min(has);
            let is_behind =
                |index: &_| peer.matched < *index || lacks > config.log_bytes_silent_max;
            self.catching_up
                .extend(snapshot.filter(is_behind).map(|index| (*id, index)));
        }
        self.catching_up.retain(|id, _| peers.contains_key(id));
        floor
    }

    /// Estimates the bytes of the entries after `matched`, up to `commit`.
    pub(super) fn bytes_between(&self, matched: LogIndex, commit: LogIndex) -> u64 {
        let by_marks = self
            .bytes_after(matched)
            .saturating_sub(self.bytes_after(commit));
        // A lag between two adjacent marks is estimated from the mean size of an entry.
        let entries_after = |index: LogIndex| commit.0.saturating_sub(index.0);
        let mean = self
            .bytes()
            .div_ceil(entries_after(self.truncated.index).max(1));
        by_marks.max(
            mean.saturating_mul(entries_after(matched))
                .min(MARK_INTERVAL_BYTES),
        )
    }

    /// Returns the bytes of the entries after an index, rounded up to a mark.
    fn bytes_after(&self, index: LogIndex) -> u64 {
        let marks_before = self.marks.partition_point(|(at, _)| *at <= index);
        match marks_before.checked_sub(1) {
            Some(last) => self.appended_bytes - self.marks[last].1,
            None => self.bytes(),
        }
    }
}

#[cfg(test)]
mod tests;
