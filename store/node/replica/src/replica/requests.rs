//! The pending requests of one group. Each is removed exactly once, to be answered.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, LogIndex, ReadId, Term};

use crate::outcome::WaiterId;
use crate::region::RegionEpoch;

/// The waiter of a proposed command.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingProposal {
    pub(super) waiter: WaiterId,
    pub(super) deadline: Duration,
}

/// A read that waits for its index.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingRead {
    pub(super) waiter: WaiterId,
    pub(super) epoch: Option<RegionEpoch>,
    pub(super) deadline: Duration,
}

/// All pending requests of a group. Bounded by [`crate::ShardConfig::waiters_max`].
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// Proposals by log position. One index may appear with two terms, because a locally
    /// overwritten proposal waits until some entry is committed at its index.
    proposed: BTreeMap<(LogIndex, Term), PendingProposal>,
    /// The reads that arrived in this run. They share one read index request.
    reads_new: Vec<PendingRead>,
    reads_requested: BTreeMap<ReadId, Vec<PendingRead>>,
    reads_confirmed: BTreeMap<LogIndex, Vec<PendingRead>>,
    last_read: ReadId,
}

impl Requests {
    pub(super) fn has_reads(&self) -> bool {
        !self.reads_new.is_empty()
            || !self.reads_requested.is_empty()
            || !self.reads_confirmed.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        if !self.has_reads() {
            return self.proposed.len();
        }
        let reads = self
            .reads_requested
            .values()
            .chain(self.reads_confirmed.values());
        self.proposed.len() + self.reads_new.len() + reads.map(Vec::len).sum::<usize>()
    }

    pub(super) fn waiters(&self) -> impl Iterator<Item = WaiterId> {
        let reads = self
            .reads_requested
            .values()
            .chain(self.reads_confirmed.values());
        let reads = reads.flatten().chain(&self.reads_new).map(|it| it.waiter);
        self.proposed.values().map(|it| it.waiter).chain(reads)
    }

    pub(super) fn add_proposed(&mut self, entry: EntryId, proposed: PendingProposal) {
        let previous = self.proposed.insert((entry.index, entry.term), proposed);
        assert!(previous.is_none(), "entry {entry} was proposed twice");
    }

    /// Removes the waiters decided by an applied entry. Returns the entry's own waiter and the
    /// waiters that it superseded.
    pub(super) fn take_applied(
        &mut self,
        entry: EntryId,
    ) -> (Option<PendingProposal>, Vec<PendingProposal>) {
        let mut own = None;
        let mut superseded = Vec::new();
        while let Some(first) = self.proposed.first_entry() {
            let (index, term) = *first.key();
            // No entry of an earlier term can follow a committed one.
            if index > entry.index && term >= entry.term {
                break;
            }
            let proposed = first.remove();
            let is_same_term = term == entry.term || planted(Mutant::IndexWithoutTerm);
            if index == entry.index && is_same_term {
                own = Some(proposed);
            } else {
                superseded.push(proposed);
            }
        }
        (own, superseded)
    }

    /// Removes and returns all proposals up to `upto`, which a snapshot has skipped.
    pub(super) fn take_skipped(&mut self, upto: LogIndex) -> Vec<PendingProposal> {
        let keep = self.proposed.split_off(&(upto.next(), Term(0)));
        std::mem::replace(&mut self.proposed, keep)
            .into_values()
            .collect()
    }

    pub(super) fn add_read(&mut self, read: PendingRead) {
        self.reads_new.push(read);
    }

    /// Removes this run's reads, if any, and returns them with a new read id.
    pub(super) fn take_new_reads(&mut self) -> Option<(ReadId, Vec<PendingRead>)> {
        if self.reads_new.is_empty() {
            return None;
        }
        self.last_read = ReadId(self.last_read.0 + 1);
        Some((self.last_read, std::mem::take(&mut self.reads_new)))
    }

    pub(super) fn on_reads_requested(&mut self, id: ReadId, reads: Vec<PendingRead>) {
        self.reads_requested.insert(id, reads);
    }

    pub(super) fn on_reads_confirmed(&mut self, id: ReadId, index: LogIndex) {
        if let Some(reads) = self.reads_requested.remove(&id) {
            self.reads_confirmed.entry(index).or_default().extend(reads);
        }
    }

    pub(super) fn take_failed_reads(&mut self, id: ReadId) -> Vec<PendingRead> {
        self.reads_requested.remove(&id).unwrap_or_default()
    }

    /// Removes and returns the reads that can be served at index `applied`.
    pub(super) fn take_ready_reads(&mut self, applied: LogIndex) -> Vec<(LogIndex, PendingRead)> {
        let keep = self.reads_confirmed.split_off(&applied.next());
        let ready = std::mem::replace(&mut self.reads_confirmed, keep);
        let each = |(index, reads): (LogIndex, Vec<PendingRead>)| {
            reads.into_iter().map(move |read| (index, read))
        };
        ready.into_iter().flat_map(each).collect()
    }

    /// Removes and returns the requests whose deadline has passed.
    pub(super) fn take_expired(
        &mut self,
        now: Duration,
    ) -> (Vec<PendingProposal>, Vec<PendingRead>) {
        let mut proposed = Vec::new();
        self.proposed.retain(|_, waiting| {
            let keep = waiting.deadline > now;
            if !keep {
                proposed.push(*waiting);
            }
            keep
        });
        let mut reads = Vec::new();
        let lists = self
            .reads_requested
            .values_mut()
            .chain(self.reads_confirmed.values_mut());
        for list in lists.chain([&mut self.reads_new]) {
            list.retain(|waiting| {
                let keep = waiting.deadline > now;
                if !keep {
                    reads.push(*waiting);
                }
                keep
            });
        }
        self.reads_confirmed.retain(|_, list| !list.is_empty());
        (proposed, reads)
    }

    /// Removes and returns all reads.
    pub(super) fn take_reads(&mut self) -> Vec<PendingRead> {
        let mut reads = std::mem::take(&mut self.reads_new);
        let asked = std::mem::take(&mut self.reads_requested);
        reads.extend(asked.into_values().flatten());
        let confirmed = std::mem::take(&mut self.reads_confirmed);
        reads.extend(confirmed.into_values().flatten());
        reads
    }

    /// Removes and returns all requests.
    pub(super) fn take_all(&mut self) -> (Vec<PendingProposal>, Vec<PendingRead>) {
        let proposed = std::mem::take(&mut self.proposed).into_values().collect();
        (proposed, self.take_reads())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_of_a_later_term_supersedes_all_earlier_proposals() {
        let id = |index, term| EntryId {
            index: LogIndex(index),
            term: Term(term),
        };
        let mut requests = Requests::default();
        for index in 5..9 {
            requests.add_proposed(
                id(index, 2),
                PendingProposal {
                    waiter: WaiterId(index),
                    deadline: Duration::MAX,
                },
            );
        }
        let decided = [id(5, 2), id(6, 3)].map(|entry| {
            let (own, superseded) = requests.take_applied(entry);
            (own.is_some(), superseded.len())
        });
        assert_eq!(decided, [(true, 0), (false, 3)]);
    }
}
