//! How much of the log this peer keeps, and for whom.

use std::collections::{BTreeMap, VecDeque};

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, LogIndex, PeerId, PeerStatus};

use crate::config::ShardConfig;

/// Bytes between two marks of the size index.
const MARK_BYTES: u64 = 64 << 10;

/// A peer that catches up after a snapshot may lack this many times [`ShardConfig::log_bytes_max`]. A cut would
/// make it need another snapshot, and as much is written during that one.
const CATCH_UP_FACTOR: u64 = 12;

/// What is known about the extent of the own log.
#[derive(Debug)]
pub(super) struct LogExtent {
    /// The log begins behind this entry.
    pub(super) truncated: EntryId,
    /// The LSM has made everything up to here durable.
    pub(super) flushed: LogIndex,
    /// The leader keeps its log behind this index; so do we, for we may have to lead.
    pub(super) leader_keeps_after: LogIndex,
    /// Bytes appended since the start of the process, and how many of them are cut off.
    appended_bytes: u64,
    cut_bytes: u64,
    /// `appended_bytes` when an index had been appended, every [`MARK_BYTES`].
    marks: VecDeque<(LogIndex, u64)>,
    /// As the leader: the peers that get a snapshot, or still lack much of what follows it, with its last index.
    pub(super) catching_up: BTreeMap<PeerId, LogIndex>,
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
        if self.appended_bytes - marked >= MARK_BYTES {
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

    /// Where to cut, given what is applied: as far as the LSM is durable, but not what others may
    /// still need, unless that is too much.
    pub(super) fn cut(&self, applied: LogIndex, floor: LogIndex) -> Option<LogIndex> {
        let flushed = match planted(Mutant::LogCutToApplied) {
            true => applied,
            false => self.flushed,
        };
        let upto = flushed.min(applied).min(floor);
        (upto > self.truncated.index).then_some(upto)
    }

    /// As a follower: what the leader keeps.
    pub(super) fn follower_floor(&self, config: &ShardConfig) -> LogIndex {
        if self.bytes() > config.log_bytes_max {
            return LogIndex(u64::MAX);
        }
        self.leader_keeps_after
    }

    /// As a leader: returns the last index that all peers have, but for those that lack too much. Silent peers may
    /// lack less, and those that catch up after a snapshot far more.
    pub(super) fn leader_floor(
        &mut self,
        peers: &BTreeMap<PeerId, PeerStatus>,
        config: &ShardConfig,
    ) -> LogIndex {
        let mut floor = LogIndex(u64::MAX);
        for (id, peer) in peers {
            let snapshot = self.catching_up.remove(id);
            let has = peer.matched.max(snapshot.unwrap_or_default());
            let lacks = self.bytes_after(has);
            let patience = match snapshot {
                Some(_) => config.log_bytes_max * CATCH_UP_FACTOR,
                None if peer.active => config.log_bytes_max,
                None => config.log_bytes_silent_max,
            };
            if lacks > patience {
                continue;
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
