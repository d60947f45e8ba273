//! A checker for append-only lists that uses only their values.
//!
//! Each element identifies the transaction that appended it, so the longest value of a list gives
//! the order of its writers. This yields a dependency graph. Each edge leads from a transaction to
//! one that depends on its write, optionally followed by a step from a reader to the transaction
//! that overwrote the value it read. A valid commit order exists if the graph has no cycle; a cycle
//! violates snapshot isolation. The check relies on no timestamp from the stores or from placement.

use std::collections::{BTreeMap, BTreeSet};

use super::history::Transaction;

/// Returns `value` with `element` appended.
pub(super) fn append(value: Option<&str>, element: u64) -> String {
    let before = value.and_then(elements).unwrap_or_default();
    let before: String = before.iter().map(|it| format!("{it} ")).collect();
    format!("list {before}{element}#{element}")
}

/// Parses the elements of a list, or returns `None` if the value is not a list.
pub(super) fn elements(value: &str) -> Option<Vec<u64>> {
    let list = value.strip_prefix("list ")?.split('#').next()?;
    list.split(' ').map(|it| it.parse().ok()).collect()
}

/// Checks that the lists read by the transactions are consistent with one commit order.
pub(super) fn check(transactions: &[Transaction]) -> Result<(), String> {
    let reads = || {
        let found = transactions.iter().flat_map(|it| {
            let found = it.found.iter();
            found.map(move |(key, value)| (it.start, key, value.as_deref()))
        });
        found.filter_map(|(reader, key, value)| match value {
            Some(value) => Some((reader, key, elements(value)?)),
            None => Some((reader, key, Vec::new())),
        })
    };
    let mut longest = BTreeMap::<&str, Vec<u64>>::new();
    for (_, key, list) in reads() {
        let known = longest.entry(key).or_default();
        if list.len() > known.len() {
            *known = list;
        }
    }
    // `builds` has edges from a writer to its dependents, `replaced` from a reader to the
    // transaction that overwrote the value it read.
    let (mut builds, mut replaced) = (BTreeSet::new(), BTreeSet::new());
    for list in longest.values() {
        builds.extend(list.windows(2).map(|pair| (pair[0], pair[1])));
    }
    let committed: BTreeSet<u64> = longest.values().flatten().copied().collect();
    for (reader, key, list) in reads() {
        let order = &longest[&key[..]];
        if !order.starts_with(&list) {
            return Err(format!(
                "T1: {reader} read {list:?} in {key}, which is no beginning of {order:?}"
            ));
        }
        // Read-only transactions are part of the order, but uncommitted writers are not.
        let writes = transactions
            .iter()
            .any(|it| it.start == reader && !it.writes.is_empty());
        if writes && !committed.contains(&reader) {
            continue;
        }
        let seen = list.last().map(|writer| (*writer, reader));
        builds.extend(seen.filter(|(writer, reader)| writer != reader));
        let next = order.get(list.len()).map(|writer| (reader, *writer));
        replaced.extend(next.filter(|(reader, writer)| writer != reader));
    }
    match find_cycle(&dependency_graph(&builds, &replaced)) {
        None => Ok(()),
        Some(cycle) => Err(format!("T1: no order of commits fits {cycle:?}")),
    }
}

pub(super) type DependencyGraph = BTreeMap<u64, BTreeSet<u64>>;

fn dependency_graph(
    builds: &BTreeSet<(u64, u64)>,
    replaced: &BTreeSet<(u64, u64)>,
) -> DependencyGraph {
    let mut steps = DependencyGraph::new();
    for (from, to) in builds {
        let next = steps.entry(*from).or_default();
        next.insert(*to);
        next.extend(
            replaced
                .range((*to, 0)..=(*to, u64::MAX))
                .map(|(_, it)| *it),
        );
    }
    steps
}

/// Returns a path of transactions that ends in a cycle, if there is one.
pub(super) fn find_cycle(steps: &DependencyGraph) -> Option<Vec<u64>> {
    let mut done = BTreeSet::new();
    for start in steps.keys().copied() {
        let mut path = vec![start];
        while let Some(at) = path.last().copied() {
            let mut next = steps.get(&at).into_iter().flatten();
            match next.find(|next| !done.contains(*next)) {
                Some(next) if path.contains(next) => return Some(path),
                Some(next) => path.push(*next),
                None => {
                    done.insert(at);
                    path.pop();
                }
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::history::{Action, TransactionStatus, Write};
    use super::*;

    /// Builds a transaction that has read the lists in `found` and appends to those in `appends`.
    fn transaction(start: u64, found: &[(&str, &[u64])], appends: &[&str]) -> Transaction {
        let value = |list: &[u64]| {
            let list: Vec<String> = list.iter().map(u64::to_string).collect();
            (!list.is_empty()).then(|| format!("list {}#0", list.join(" ")))
        };
        let write = |key: &&str| Write {
            key: (*key).to_owned(),
            action: Action::Lock,
            read_ts: start,
        };
        Transaction {
            start,
            begun: Duration::ZERO,
            found: found
                .iter()
                .map(|(key, list)| ((*key).to_owned(), value(list)))
                .collect(),
            writes: appends.iter().map(write).collect(),
            status: TransactionStatus::Open,
            acknowledged_at: None,
        }
    }

    #[test]
    fn skew_is_allowed_and_a_lost_update_is_not() {
        let skew = [
            transaction(1, &[("a", &[]), ("b", &[])], &["a"]),
            transaction(2, &[("a", &[]), ("b", &[])], &["b"]),
            transaction(3, &[("a", &[1]), ("b", &[2])], &[]),
        ];
        assert_eq!(check(&skew), Ok(()));
        let lost = [
            transaction(1, &[("a", &[])], &["a"]),
            transaction(2, &[("a", &[])], &["a"]),
            transaction(3, &[("a", &[2, 1])], &[]),
        ];
        assert!(check(&lost).is_err());
    }

    #[test]
    fn a_partly_visible_commit_is_detected() {
        let half = [
            transaction(1, &[("a", &[]), ("b", &[])], &["a", "b"]),
            transaction(2, &[("a", &[1]), ("b", &[])], &[]),
            transaction(3, &[("a", &[1]), ("b", &[1])], &[]),
        ];
        assert!(check(&half).is_err());
        let fork = [
            transaction(1, &[("a", &[])], &["a"]),
            transaction(2, &[("b", &[])], &["b"]),
            transaction(3, &[("a", &[1]), ("b", &[])], &[]),
            transaction(4, &[("a", &[]), ("b", &[2])], &[]),
            transaction(5, &[("a", &[1]), ("b", &[2])], &[]),
        ];
        assert!(
            check(&fork).is_err(),
            "two readers disagree about who came first"
        );
    }
}
