//! The positions of one group's entries in the log.
//!
//! Runs are nearly always added at the end and removed from the start, which a queue does without
//! an allocation for each. Copying a segment forward changes runs in the middle, in ascending
//! order. The runs are therefore kept in two queues that meet at the last such change, so that the
//! next one moves few of them.

use std::collections::VecDeque;

use tinykv_raft::LogIndex;

use crate::Position;
use crate::stored::Span;

/// A queue keeps room for at least this many runs when it shrinks.
const CAPACITY_KEPT: usize = 32;

/// Consecutive entries of one term in a single record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    /// The entries of the record that are still live.
    pub(crate) span: Span,
    /// The position of the record.
    pub(crate) at: Position,
    /// Size of the record, in bytes.
    pub(crate) len: u32,
    /// Whether the record is a copy of entries that were already durable.
    pub(crate) carried: bool,
}

/// Disjoint runs, in index order.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    /// The runs before the last change that was not at the end.
    front: VecDeque<Run>,
    /// The other runs.
    back: VecDeque<Run>,
    /// Total size of the runs' records, in bytes.
    bytes: u64,
}

impl Runs {
    /// Returns the total size of the runs' records, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn last(&self) -> Option<&Run> {
        self.back.back().or(self.front.back())
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Run> {
        self.front.iter().chain(&self.back)
    }

    /// Returns the runs that hold `from` and later indexes.
    pub(crate) fn iter_from(&self, from: LogIndex) -> impl Iterator<Item = &Run> {
        [&self.front, &self.back].into_iter().flat_map(move |runs| {
            let start = runs.partition_point(|run| run.span.last < from);
            runs.range(start..)
        })
    }

    /// Adds a run that overlaps no other.
    pub(crate) fn insert(&mut self, run: Run) {
        self.bytes += u64::from(run.len);
        if self.ends_before(run.span.first) {
            self.back.push_back(run);
        } else {
            self.divide_at(run.span.first);
            self.back.push_front(run);
        }
    }

    /// Removes the entries `first..=last`.
    pub(crate) fn clear(&mut self, first: LogIndex, last: LogIndex) {
        if self.ends_before(first) {
            return;
        }
        let is_suffix = self.last().is_some_and(|run| run.span.last <= last);
        if !is_suffix {
            self.divide_at(first);
        }
        let (mut left, mut right) = (None, None);
        let overlaps = |run: &mut Run| run.span.last >= first && run.span.first <= last;
        while let Some(run) = match is_suffix {
            true if self.back.is_empty() => self.front.pop_back_if(overlaps),
            true => self.back.pop_back_if(overlaps),
            false => self.back.pop_front_if(overlaps),
        } {
            self.bytes -= u64::from(run.len);
            left = left.or((run.span.first < first).then_some(run));
            right = right.or((run.span.last > last).then_some(run));
        }
        if let Some(mut left) = left {
            left.span.last = first.previous();
            self.insert(left);
        }
        if let Some(mut right) = right {
            right.span.first = last.next();
            self.insert(right);
        }
        for runs in [&mut self.front, &mut self.back] {
            let wanted = CAPACITY_KEPT.max(2 * runs.len());
            if runs.capacity() > 2 * wanted {
                runs.shrink_to(wanted);
            }
        }
    }

    fn ends_before(&self, index: LogIndex) -> bool {
        self.last().is_none_or(|run| run.span.last < index)
    }

    /// Moves runs between the queues, until `front` holds exactly those that end before `index`.
    fn divide_at(&mut self, index: LogIndex) {
        while let Some(run) = self.back.pop_front_if(|run| run.span.last < index) {
            self.front.push_back(run);
        }
        while let Some(run) = self.front.pop_back_if(|run| run.span.last >= index) {
            self.back.push_front(run);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use tinykv_raft::Term;

    use super::*;

    fn entries<'a>(runs: impl Iterator<Item = &'a Run>) -> Vec<(u64, Position)> {
        runs.flat_map(|run| (run.span.first.0..=run.span.last.0).map(|index| (index, run.at)))
            .collect()
    }

    proptest! {
        #[test]
        fn runs_match_a_map_of_entries(
            changes in prop::collection::vec(
                (0..60_u64, prop_oneof![9 => 0..6_u64, 1 => 0..60_u64], prop::bool::weighted(0.8)),
                0..60,
            ),
            from in 0..70_u64,
        ) {
            let (mut runs, mut model) = (Runs::default(), BTreeMap::new());
            for (at, (first, more, is_written)) in (0..).map(Position).zip(changes) {
                let indexes = first..=first + more;
                let (first, last) = (LogIndex(first), LogIndex(first + more));
                runs.clear(first, last);
                model.retain(|index, _| !indexes.contains(index));
                if is_written {
                    let span = Span { first, last, term: Term(1) };
                    runs.insert(Run { span, at, len: 10, carried: false });
                    model.extend(indexes.map(|index| (index, at)));
                }
                prop_assert_eq!(entries(runs.iter()), Vec::from_iter(model.clone()));
                prop_assert_eq!(runs.bytes(), 10 * runs.iter().count() as u64);
                prop_assert_eq!(runs.last(), runs.iter().last());
                let later = runs.iter().filter(|run| run.span.last.0 >= from);
                prop_assert!(runs.iter_from(LogIndex(from)).eq(later));
            }
        }
    }
}
