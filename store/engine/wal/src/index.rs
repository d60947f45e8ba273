//! The in-memory index of the log, shared by the writer and the readers.
//!
//! The writer calls `apply` after each batch, and recovery calls it while replaying the log from
//! its oldest segment. That segment is rarely the first one ever written, so a replay may encounter
//! a group's records before the carried record that holds its birth. The replay applies records in
//! log order, and [`Index::truncate_at_gaps`] reports inconsistencies at the end.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_raft::{EntryId, GroupId, GroupMap, LogIndex, Term, TermStart};

use crate::recovered::RecoveredGroup;
use crate::runs::{Run, Runs};
use crate::segment::Segment;
use crate::stored::{GroupState, StoredRecord};
use crate::{Extent, Position};

/// The state of all groups, and the positions of their entries.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// The segments in use, by number. The last one is being written.
    pub(crate) segments: BTreeMap<u32, SegmentUse>,
    /// The size of all segment files at the last maintenance, including spare ones.
    pub(crate) file_bytes: u64,
    /// The live groups.
    pub(crate) groups: GroupMap<Box<GroupLog>>,
    /// The tombstones that have not been forgotten.
    pub(crate) tombstones: BTreeMap<GroupId, Tombstone>,
    /// Everything before this position has been written to the files. Later data is still being
    /// written.
    pub(crate) written: Position,
    /// Everything before this position is durable.
    pub(crate) durable: Position,
    /// The newest segment in which a read has met damage, or 0. Maintenance retires all segments up
    /// to it.
    pub(crate) damaged_segment: u32,
}

/// A segment in use.
#[derive(Debug)]
pub(crate) struct SegmentUse {
    /// The segment's file. Readers hold a clone, which prevents recycling until it is dropped.
    pub(crate) segment: Arc<Segment>,
    /// The end of the segment's last frame, or its start if it has none.
    pub(crate) end: Position,
    /// Every group that may have live records in this segment, with the range of entry indexes that
    /// it wrote here.
    pub(crate) groups: GroupMap<Option<IndexRange>>,
}

/// An inclusive range of entry indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexRange {
    pub(crate) first: LogIndex,
    pub(crate) last: LogIndex,
}

/// The tombstone of a destroyed group.
#[derive(Debug)]
pub(crate) struct Tombstone {
    pub(crate) payload: Bytes,
    /// The segment that holds the tombstone's newest record.
    pub(crate) at: u32,
}

/// One group's state and the positions of its entries.
#[derive(Debug, Default)]
pub(crate) struct GroupLog {
    pub(crate) state: GroupState,
    /// The segment of the last record that holds the group's full state, which a replay from that
    /// segment recovers. It is 0 during a replay until such a record is found.
    pub(crate) state_at: u32,
    /// The group's position among those that the batch being checked has changed. It is left over
    /// from an earlier batch unless that position holds this group.
    pub(crate) checked_at: usize,
    /// The runs of entries, which have no gaps except during a replay.
    runs: Runs,
}

impl Index {
    /// Applies a record of `len` bytes at position `at` to the index.
    pub(crate) fn apply(&mut self, stored: &StoredRecord, at: Position, len: u32) {
        let id = stored.group();
        match stored {
            StoredRecord::Tombstone {
                payload, carried, ..
            } => {
                if !carried {
                    self.groups.remove(id);
                }
                let tombstone = Tombstone {
                    payload: payload.clone(),
                    at: at.segment(),
                };
                self.tombstones.insert(id, tombstone);
            }
            StoredRecord::ForgetTombstone { .. } => {
                self.tombstones.remove(&id);
            }
            StoredRecord::Birth {
                birth,
                hard_state,
                truncated,
                ..
            } => {
                let group = GroupLog {
                    state: GroupState {
                        birth: birth.clone(),
                        hard_state: *hard_state,
                        truncated: *truncated,
                        ..GroupState::default()
                    },
                    state_at: at.segment(),
                    ..GroupLog::default()
                };
                self.groups.insert(id, Box::new(group));
            }
            _ => self.groups.get_or_default(id).apply(stored, at, len),
        }
        if let Some(segment) = self.segments.get_mut(&at.segment()) {
            let range = segment.groups.get_or_default(id);
            if let StoredRecord::Entries { spans, .. } = stored
                && let (Some(first), Some(last)) = (spans.first(), spans.last())
            {
                *range = Some(IndexRange {
                    first: range.map_or(first.first, |range| range.first.min(first.first)),
                    last: range.map_or(last.last, |range| range.last.max(last.last)),
                });
            }
        }
    }

    /// See [`crate::WalReader::first_not_durable`].
    pub(crate) fn first_not_durable(
        &self,
        mut indexes: impl Iterator<Item = (GroupId, LogIndex)>,
    ) -> Option<(GroupId, LogIndex)> {
        indexes.find(|(group, wanted)| {
            let log = self.groups.get(*group);
            log.is_some_and(|log| *wanted > log.durable_index(self.durable))
        })
    }

    /// Returns the total size of the records that hold live entries, in bytes.
    pub(crate) fn entry_bytes(&self) -> u64 {
        self.groups.iter().map(|(_, log)| log.runs.bytes()).sum()
    }

    /// Truncates every group's log at its first gap, after a replay. Returns the groups that had a
    /// gap or no record of their birth.
    pub(crate) fn truncate_at_gaps(&mut self) -> Vec<GroupId> {
        let mut inconsistent = Vec::new();
        for (id, group) in self.groups.iter_mut() {
            let whole = group.truncate_at_gap();
            if !whole || group.state_at == 0 {
                inconsistent.push(id);
            }
        }
        inconsistent
    }

    /// Returns the groups in the form used by [`crate::Recovered`].
    pub(crate) fn recovered_groups(&self) -> BTreeMap<GroupId, RecoveredGroup> {
        let recovered = |log: &GroupLog| RecoveredGroup {
            birth: log.state.birth.clone(),
            hard_state: log.state.hard_state,
            truncated: log.state.truncated,
            terms: log.terms(),
            last: log.last(),
            installing: log.state.installing.clone(),
            installed: log.state.installed.clone(),
            damaged: log.state.damaged,
        };
        self.groups
            .iter()
            .map(|(id, log)| (id, recovered(log)))
            .collect()
    }
}

impl GroupLog {
    fn apply(&mut self, stored: &StoredRecord, at: Position, len: u32) {
        match stored {
            StoredRecord::Entries { spans, carried, .. } => {
                if let (Some(first), Some(last)) = (spans.first(), spans.last()) {
                    let end = if *carried {
                        last.last
                    } else {
                        LogIndex(u64::MAX)
                    };
                    self.runs.clear(first.first, end);
                }
                for span in spans.iter() {
                    let run = Run {
                        span: *span,
                        at,
                        len,
                        carried: *carried,
                    };
                    self.runs.insert(run);
                }
            }
            StoredRecord::HardState { hard_state, .. } => self.state.hard_state = *hard_state,
            StoredRecord::Truncated { upto, reset, .. } => self.truncate(*upto, *reset),
            StoredRecord::Installing {
                snapshot,
                payload,
                reset,
                ..
            } => {
                self.truncate(*snapshot, *reset);
                self.state.installing = Some((*snapshot, payload.clone()));
            }
            StoredRecord::Installed {
                snapshot, payload, ..
            } => {
                self.state.installing = None;
                self.state.installed = Some((*snapshot, payload.clone()));
            }
            StoredRecord::Carried { state, .. } => {
                self.state = state.clone();
                self.state_at = at.segment();
                self.runs.clear(LogIndex(0), state.truncated.index);
            }
            StoredRecord::Birth { .. }
            | StoredRecord::Tombstone { .. }
            | StoredRecord::ForgetTombstone { .. } => {
                unreachable!("births and deaths are entered by the index")
            }
        }
    }

    /// Returns the last entry, or the truncation point if the log is empty.
    pub(crate) fn last(&self) -> EntryId {
        match self.runs.last() {
            Some(run) => EntryId {
                term: run.span.term,
                index: run.span.last,
            },
            None => self.state.truncated,
        }
    }

    /// Returns the term of an index between the truncation point and the last entry, inclusive.
    pub(crate) fn term(&self, index: LogIndex) -> Option<Term> {
        if index == self.state.truncated.index {
            return Some(self.state.truncated.term);
        }
        let run = self.runs_from(index).next()?;
        (run.span.first <= index).then_some(run.span.term)
    }

    /// Returns the runs that hold `from` and later indexes, in order.
    pub(crate) fn runs_from(&self, from: LogIndex) -> impl Iterator<Item = &Run> {
        self.runs.iter_from(from)
    }

    /// Returns the runs whose records are in `segment`, in index order. `range` covers all indexes
    /// that the group ever wrote to that segment.
    pub(crate) fn runs_in(
        &self,
        segment: u32,
        range: Option<IndexRange>,
    ) -> impl Iterator<Item = &Run> {
        let nothing = IndexRange {
            first: LogIndex(u64::MAX),
            last: LogIndex(0),
        };
        let range = range.unwrap_or(nothing);
        self.runs_from(range.first)
            .take_while(move |run| run.span.first <= range.last)
            .filter(move |run| run.at.segment() == segment)
    }

    /// Returns the last durable index, given that everything before `durable` is durable.
    pub(crate) fn durable_index(&self, durable: Position) -> LogIndex {
        let mut last = self.last().index;
        for run in self.runs.iter().rev() {
            if run.carried || run.at < durable {
                break;
            }
            last = run.span.first.previous();
        }
        last
    }

    pub(crate) fn extent(&self, durable: Position) -> Extent {
        Extent {
            truncated: self.state.truncated,
            last: self.last(),
            durable: self.durable_index(durable),
            bytes: self.runs.bytes(),
        }
    }

    fn terms(&self) -> Vec<TermStart> {
        let mut terms: Vec<TermStart> = Vec::new();
        for run in self.runs.iter() {
            if terms.last().is_none_or(|start| start.term != run.span.term) {
                terms.push(TermStart {
                    term: run.span.term,
                    first: run.span.first,
                });
            }
        }
        terms
    }

    fn truncate(&mut self, upto: EntryId, reset: bool) {
        let last = if reset {
            LogIndex(u64::MAX)
        } else {
            upto.index
        };
        self.runs.clear(LogIndex(0), last);
        self.state.truncated = upto;
    }

    /// Truncates the log at the first missing index or decreasing term. Returns `true` if there was
    /// none.
    fn truncate_at_gap(&mut self) -> bool {
        let mut expected = self.state.truncated.index.next();
        let mut term = self.state.truncated.term;
        for run in self.runs.iter() {
            if run.span.first != expected || run.span.term < term {
                break;
            }
            expected = run.span.last.next();
            term = run.span.term;
        }
        let is_whole = self.runs.last().is_none_or(|run| run.span.first < expected);
        self.runs.clear(expected, LogIndex(u64::MAX));
        is_whole
    }
}
