//! A checker for serializability (T5) that uses only values.
//!
//! Every key is a list of the transactions that appended to it, and a missing key is an empty list. A reader
//! follows the writer of the last element that it saw, and precedes the writer of the next one. Each
//! writer is a reader too. A serial order exists exactly if these dependencies have no cycle.
//!
//! A serializable transaction that has failed counts as a reader, because its program may act on what it saw.

use std::collections::{BTreeMap, BTreeSet};

use crate::lists::{DependencyGraph, find_cycle};

/// The final value of each key.
pub(crate) type Lists = BTreeMap<String, Vec<u64>>;

/// A transaction that has ended, or has started its commit.
#[derive(Debug, Default)]
pub(crate) struct Record {
    pub(crate) reads: Vec<Read>,
    pub(crate) appends: BTreeSet<String>,
    /// The outcome that its client reported, if any.
    pub(crate) is_committed: Option<bool>,
    pub(crate) is_serializable: bool,
}

/// The value that a transaction saw in one key.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) key: String,
    pub(crate) list: Vec<u64>,
    /// Whether the key was missing from a scan.
    pub(crate) is_gap: bool,
}

/// The result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The number of committed transactions.
    pub committed: u64,
    /// Whether a cycle needs only reads of single keys.
    pub has_write_skew: bool,
    /// Whether a cycle needs only keys that appeared in scanned ranges.
    pub has_phantom: bool,
    /// A path that ends in a cycle of any kind.
    pub cycle: Option<Vec<u64>>,
}

/// Looks for cycles among transactions, which are given by their elements.
///
/// # Errors
/// The history violates snapshot isolation too.
pub(crate) fn check(records: &BTreeMap<u64, Record>, lists: &Lists) -> Result<Verdict, String> {
    let order = |key: &String| lists.get(key).map_or(&[][..], Vec::as_slice);
    let (mut follows, mut overwritten, mut filled, mut committed) =
        (Vec::new(), Vec::new(), Vec::new(), 0);
    for (id, record) in records {
        let visible = record.appends.iter().map(|key| order(key).contains(id));
        let outcomes = BTreeSet::from_iter(visible.chain(record.is_committed));
        if outcomes.len() > 1 {
            return Err(format!("T1: the final lists contradict {id}, {record:?}"));
        }
        let has_failed = outcomes.contains(&false);
        if has_failed && !record.is_serializable {
            continue;
        }
        committed += u64::from(!has_failed);
        for read in &record.reads {
            let Some(later) = order(&read.key).strip_prefix(&read.list[..]) else {
                return Err(format!("T1: {id} saw {read:?}, which no commit wrote"));
            };
            follows.extend(read.list.last().map(|writer| (*writer, *id)));
            let edges = if read.is_gap {
                &mut filled
            } else {
                &mut overwritten
            };
            edges.extend(later.first().map(|writer| (*id, *writer)));
        }
    }
    let cycle_of = |edges: &[&[(u64, u64)]]| {
        let mut graph = DependencyGraph::new();
        for (from, to) in edges.concat().into_iter().filter(|(from, to)| from != to) {
            graph.entry(from).or_default().insert(to);
        }
        find_cycle(&graph)
    };
    Ok(Verdict {
        committed,
        has_write_skew: cycle_of(&[&follows, &overwritten]).is_some(),
        has_phantom: cycle_of(&[&follows, &filled]).is_some(),
        cycle: cycle_of(&[&follows, &overwritten, &filled]),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks two transactions that each read the other's key. The first finds it missing.
    fn crosswise(
        second_saw: &[u64],
        gaps: [bool; 2],
        is_committed: bool,
    ) -> Result<[bool; 3], String> {
        let record = |read: &str, list: &[u64], is_gap, appended: &str| Record {
            reads: vec![Read {
                key: read.into(),
                list: list.into(),
                is_gap,
            }],
            appends: [appended.into()].into(),
            is_committed: Some(is_committed),
            is_serializable: true,
        };
        let records = [
            (1, record("b", &[], gaps[0], "a")),
            (2, record("a", second_saw, gaps[1], "b")),
        ];
        let verdict = check(
            &records.into(),
            &[("a".into(), vec![1]), ("b".into(), vec![2])].into(),
        )?;
        Ok([
            verdict.has_write_skew,
            verdict.has_phantom,
            verdict.cycle.is_some(),
        ])
    }

    #[test]
    fn cycles_are_classified_by_their_reads() {
        assert_eq!(crosswise(&[1], [true, false], true), Ok([false; 3]));
        assert_eq!(
            crosswise(&[], [false, false], true),
            Ok([true, false, true])
        );
        assert_eq!(crosswise(&[], [true, true], true), Ok([false, true, true]));
        assert_eq!(
            crosswise(&[], [true, false], true),
            Ok([false, false, true])
        );
    }

    #[test]
    fn a_failed_serializable_transaction_must_have_seen_one_state() {
        let read = |key: &str, list: &[u64]| Read {
            key: key.into(),
            list: list.into(),
            is_gap: false,
        };
        for (saw_in_b, is_serializable, has_cycle) in [
            (&[1][..], true, false),
            (&[], true, true),
            (&[], false, false),
        ] {
            let writer = Record {
                appends: ["a".into(), "b".into()].into(),
                ..Record::default()
            };
            let failed = Record {
                reads: vec![read("a", &[1]), read("b", saw_in_b)],
                is_committed: Some(false),
                is_serializable,
                ..Record::default()
            };
            let lists = [("a".into(), vec![1]), ("b".into(), vec![1])].into();
            let verdict = check(&[(1, writer), (2, failed)].into(), &lists).expect("no dirty read");
            assert_eq!((verdict.committed, verdict.cycle.is_some()), (1, has_cycle));
        }
    }

    #[test]
    fn a_dirty_read_and_a_visible_failure_are_violations() {
        assert!(crosswise(&[3], [false; 2], true).is_err());
        assert!(crosswise(&[1], [false; 2], false).is_err());
    }
}
