//! The core's view of the log: the start of each term, a tail of entries in memory, and the commit
//! and apply positions. The driver fetches older entries.
//!
//! `truncated.index <= applied <= handed <= commit <= last.index` always holds, except that
//! `applied` stays behind `truncated` while a snapshot is being installed.

use std::collections::VecDeque;

use crate::config::Initial;
use crate::types::{Entry, EntryId, LogIndex, Term, TermStart};

/// The log's metadata and its in-memory tail.
#[derive(Debug)]
pub(crate) struct Log {
    /// The last entry removed from the front of the log; 0@0 if none was removed.
    truncated: EntryId,
    /// The runs of same-term entries after `truncated`, ascending in term and index.
    terms: Vec<TermStart>,
    /// The last entry; `truncated` if the log is empty.
    last: EntryId,
    /// The newest entries, without a gap, ending at `last`.
    tail: VecDeque<Entry>,
    /// The total size of the entries in `tail`.
    tail_bytes: usize,
    /// The highest index known to be committed. Never decreases.
    commit: LogIndex,
    /// The highest index passed to the driver for apply. Never decreases.
    applying: LogIndex,
    /// The highest applied index. Never decreases.
    applied: LogIndex,
}

impl Log {
    pub(crate) fn new(initial: &Initial) -> Log {
        let mut log = Log {
            truncated: initial.truncated,
            terms: initial.terms.clone(),
            last: initial.last,
            tail: VecDeque::new(),
            tail_bytes: 0,
            commit: initial
                .hard_state
                .commit
                .max(initial.applied)
                .min(initial.last.index),
            applying: initial.applied,
            applied: initial.applied,
        };
        log.check_runs();
        assert!(
            log.truncated.index <= log.applied && log.applied <= log.last.index,
            "applied {} is not within the log from {} to {}",
            log.applied,
            log.truncated,
            log.last
        );
        let mut expected = log.last.index.0.wrapping_sub(initial.tail.len() as u64);
        for entry in &initial.tail {
            expected = expected.wrapping_add(1);
            assert!(
                entry.id.index.0 == expected && log.term(entry.id.index) == Some(entry.id.term),
                "entry {} of the tail does not fit the log up to {}",
                entry.id,
                log.last
            );
            log.tail_bytes += entry.size();
            log.tail.push_back(entry.clone());
        }
        log
    }

    fn check_runs(&self) {
        let mut previous = TermStart {
            term: self.truncated.term,
            first: self.truncated.index,
        };
        for (position, run) in self.terms.iter().enumerate() {
            let follows = if position == 0 {
                run.first == self.truncated.index.next() && run.term >= previous.term
            } else {
                run.first > previous.first && run.term > previous.term
            };
            assert!(follows, "run {run:?} does not follow {previous:?}");
            previous = *run;
        }
        let ends_well = match self.terms.last() {
            None => self.last == self.truncated,
            Some(run) => run.first <= self.last.index && run.term == self.last.term,
        };
        assert!(
            ends_well,
            "the last entry {} does not end the run {previous:?}",
            self.last
        );
    }

    pub(crate) fn truncated(&self) -> EntryId {
        self.truncated
    }

    pub(crate) fn last(&self) -> EntryId {
        self.last
    }

    pub(crate) fn commit(&self) -> LogIndex {
        self.commit
    }

    pub(crate) fn applying(&self) -> LogIndex {
        self.applying
    }

    pub(crate) fn applied(&self) -> LogIndex {
        self.applied
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.tail_bytes
    }

    /// Returns the first index in memory, or one past the last index if the tail is empty.
    pub(crate) fn first_index_in_memory(&self) -> LogIndex {
        LogIndex(self.last.index.0 + 1 - self.tail.len() as u64)
    }

    /// Returns the term of the entry at `index`, or `None` before `truncated` and after the last
    /// entry.
    pub(crate) fn term(&self, index: LogIndex) -> Option<Term> {
        if index == self.truncated.index {
            return Some(self.truncated.term);
        }
        if index < self.truncated.index || index > self.last.index {
            return None;
        }
        let run = self.terms.partition_point(|run| run.first <= index);
        let run = self.terms.get(run.checked_sub(1)?)?;
        Some(run.term)
    }

    /// Returns the id of the entry at `index`, which must be in the log or be `truncated`.
    pub(crate) fn id(&self, index: LogIndex) -> EntryId {
        let term = self.term(index);
        assert!(
            term.is_some(),
            "{index} is not within {} and {}",
            self.truncated,
            self.last
        );
        EntryId {
            term: term.unwrap_or_default(),
            index,
        }
    }

    /// Returns the last entry at or before `index` whose term is at most `term`. Two logs that
    /// differ at `index` may still agree there. An index before `truncated` is returned unchecked,
    /// with `term`.
    pub(crate) fn last_of_term(&self, index: LogIndex, term: Term) -> EntryId {
        let mut index = index.min(self.last.index);
        while let Some(own) = self.term(index) {
            if own <= term {
                return EntryId { term: own, index };
            }
            let run = self.terms.partition_point(|run| run.first <= index);
            let first = run
                .checked_sub(1)
                .map_or(self.truncated.index, |run| self.terms[run].first);
            if index == LogIndex(0) {
                break;
            }
            index = first.min(index).previous();
        }
        EntryId { term, index }
    }

    /// Appends one entry to the end of the log.
    pub(crate) fn push(&mut self, entry: Entry) {
        assert!(
            entry.id.index == self.last.index.next() && entry.id.term >= self.last.term,
            "entry {} does not follow {}",
            entry.id,
            self.last
        );
        if self.terms.is_empty() || entry.id.term > self.last.term {
            self.terms.push(TermStart {
                term: entry.id.term,
                first: entry.id.index,
            });
        }
        self.last = entry.id;
        self.tail_bytes += entry.size();
        self.tail.push_back(entry);
    }

    /// Removes the entry at `from` and all entries after it.
    pub(crate) fn drop_from(&mut self, from: LogIndex) {
        assert!(
            from > self.commit,
            "cutting at {from} drops what is committed to {}",
            self.commit
        );
        while self.tail.back().is_some_and(|entry| entry.id.index >= from) {
            let entry = self.tail.pop_back();
            self.tail_bytes -= entry.map_or(0, |entry| entry.size());
        }
        self.last = self.id(from.previous());
        self.terms.retain(|run| run.first < from);
    }

    /// Returns the entries `from..=upto` from memory, limited to `bytes_max` but at least one. The
    /// result is empty if the range is empty or `from` is not in memory.
    pub(crate) fn entries(&self, from: LogIndex, upto: LogIndex, bytes_max: usize) -> Vec<Entry> {
        let first = self.first_index_in_memory();
        if from < first || from > upto {
            return Vec::new();
        }
        let start = usize::try_from(from.0 - first.0).expect("fits memory");
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in self.tail.range(start.min(self.tail.len())..) {
            bytes += entry.size();
            if entry.id.index > upto || (bytes > bytes_max && !entries.is_empty()) {
                break;
            }
            entries.push(entry.clone());
        }
        entries
    }

    /// Returns those of the entries `from..=upto` that are in memory.
    pub(crate) fn in_memory(&self, from: LogIndex, upto: LogIndex) -> impl Iterator<Item = &Entry> {
        let first = self.first_index_in_memory();
        let position = |index: LogIndex| {
            let offset = usize::try_from(index.0.saturating_sub(first.0)).unwrap_or(usize::MAX);
            offset.min(self.tail.len())
        };
        let start = position(from);
        self.tail.range(start..position(upto.next()).max(start))
    }

    /// Returns the total size of the in-memory entries in `from..=upto`.
    pub(crate) fn bytes_between(&self, from: LogIndex, upto: LogIndex) -> usize {
        self.in_memory(from, upto).map(Entry::size).sum()
    }

    /// Raises the commit index. A lower value has no effect.
    pub(crate) fn raise_commit(&mut self, commit: LogIndex) {
        assert!(
            commit <= self.last.index,
            "commit {commit} lies behind the last {}",
            self.last
        );
        self.commit = self.commit.max(commit);
    }

    /// Records that the entries up to `index` were passed to the driver for apply.
    pub(crate) fn set_applying(&mut self, index: LogIndex) {
        assert!(
            self.applying <= index && index <= self.commit,
            "handing out {index} after {} of {}",
            self.applying,
            self.commit
        );
        self.applying = index;
    }

    /// Records that the state machine has applied the entries up to `index`.
    pub(crate) fn set_applied(&mut self, index: LogIndex) {
        assert!(
            self.applied <= index && index <= self.applying,
            "applied {index} after {} although {} was handed out",
            self.applied,
            self.applying
        );
        self.applied = index;
    }

    /// Evicts entries until the tail fits in `bytes_max`. Entries that are not yet durable or not
    /// yet passed to the driver are kept.
    pub(crate) fn evict(&mut self, durable: LogIndex, bytes_max: usize) {
        let upto = durable.min(self.applying);
        while self.tail_bytes > bytes_max {
            match self.tail.front() {
                Some(entry) if entry.id.index <= upto => self.tail_bytes -= entry.size(),
                _ => break,
            }
            self.tail.pop_front();
        }
    }

    /// Records that the log on disk was compacted and starts after `upto`.
    pub(crate) fn compact(&mut self, upto: LogIndex) {
        if upto <= self.truncated.index {
            return;
        }
        assert!(
            upto <= self.applied,
            "cut at {upto}, applied {}",
            self.applied
        );
        self.truncated = self.id(upto);
        while self
            .tail
            .front()
            .is_some_and(|entry| entry.id.index <= upto)
        {
            let entry = self.tail.pop_front();
            self.tail_bytes -= entry.map_or(0, |entry| entry.size());
        }
        let keep = self.terms.partition_point(|run| run.first <= upto.next());
        self.terms.drain(..keep.saturating_sub(1));
        match self.terms.first_mut() {
            Some(run) if upto < self.last.index => run.first = run.first.max(upto.next()),
            _ => self.terms.clear(),
        }
        self.check_runs();
    }

    /// Replaces the log with a snapshot that ends at `last`. `applied` advances when the snapshot
    /// is installed.
    pub(crate) fn restore(&mut self, last: EntryId) {
        assert!(
            last.index > self.commit,
            "snapshot at {last} is behind commit {}",
            self.commit
        );
        self.truncated = last;
        self.last = last;
        self.terms.clear();
        self.tail.clear();
        self.tail_bytes = 0;
        self.commit = last.index;
        self.applying = last.index;
    }
}

#[cfg(test)]
mod tests;
