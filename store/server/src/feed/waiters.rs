//! An index of waiting reads by their ranges, so that a change costs nothing for the watchers of other keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_command::journal::{Change, ChangeKind, Span};

/// Identifies a waiter: the common prefix of its keys, and a serial number.
pub(super) type Ticket = (Bytes, u64);

/// Values of type `T`, each waiting for a change in its range.
#[derive(Debug)]
pub(super) struct Waiters<T> {
    by_prefix: BTreeMap<Ticket, (Span, T)>,
    /// The number of waiters for each length of prefix.
    lengths: BTreeMap<usize, usize>,
    inserted: u64,
}

impl<T> Waiters<T> {
    pub(super) fn new() -> Waiters<T> {
        Waiters {
            by_prefix: BTreeMap::new(),
            lengths: BTreeMap::new(),
            inserted: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_prefix.is_empty()
    }

    pub(super) fn insert(&mut self, span: Span, value: T) -> Ticket {
        self.inserted += 1;
        let ticket = (common_prefix(&span), self.inserted);
        *self.lengths.entry(ticket.0.len()).or_default() += 1;
        self.by_prefix.insert(ticket.clone(), (span, value));
        ticket
    }

    pub(super) fn remove(&mut self, ticket: &Ticket) -> Option<T> {
        let (_, value) = self.by_prefix.remove(ticket)?;
        match self.lengths.get_mut(&ticket.0.len()) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.lengths.remove(&ticket.0.len())),
        }
        Some(value)
    }

    /// Removes and returns the waiters whose ranges a change affects.
    pub(super) fn take_affected(&mut self, change: &Change) -> Vec<T> {
        let affected = |(ticket, (span, _)): (&Ticket, &(Span, T))| {
            change.within(span).map(|_| ticket.clone())
        };
        let tickets: Vec<Ticket> = match change.kind {
            ChangeKind::DeleteRange { .. } => self.by_prefix.iter().filter_map(affected).collect(),
            _ => {
                let prefixes = self
                    .lengths
                    .range(..=change.key.len())
                    .map(|(len, _)| change.key.slice(..len));
                let candidates =
                    prefixes.flat_map(|it| self.by_prefix.range((it.clone(), 0)..(it, u64::MAX)));
                candidates.filter_map(affected).collect()
            }
        };
        tickets.iter().filter_map(|it| self.remove(it)).collect()
    }

    /// Removes and returns all waiters.
    pub(super) fn take_all(&mut self) -> Vec<T> {
        self.lengths.clear();
        std::mem::take(&mut self.by_prefix)
            .into_values()
            .map(|(_, value)| value)
            .collect()
    }
}

/// Returns a prefix that all keys of a range have.
fn common_prefix(Span { start, end }: &Span) -> Bytes {
    let shared = start
        .iter()
        .zip(end)
        .take_while(|(one, other)| one == other)
        .count();
    match (&start[shared..], &end[shared..]) {
        ([first, ..], [last]) if first.checked_add(1) == Some(*last) => start.slice(..=shared),
        _ => start.slice(..shared),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_selects_exactly_the_waiters_on_its_keys() {
        let letters = [&[][..], &[0], &[1], &[2], &[255]];
        let keys: Vec<Bytes> = letters
            .iter()
            .flat_map(|one| letters.map(|other| [*one, other].concat().into()))
            .collect();
        let spans = keys.iter().flat_map(|start| {
            keys.iter().map(|end| Span {
                start: start.clone(),
                end: end.clone(),
            })
        });
        let spans: Vec<Span> = spans.filter(|it| !it.is_empty()).collect();
        let kinds = [
            ChangeKind::Delete,
            ChangeKind::DeleteRange {
                end: keys[17].clone(),
            },
        ];
        for change in keys
            .iter()
            .flat_map(|key| kinds.clone().map(|kind| Change::new(key.clone(), kind)))
        {
            let mut waiters = Waiters::new();
            for (number, span) in spans.iter().enumerate() {
                waiters.insert(span.clone(), number);
            }
            let mut taken = waiters.take_affected(&change);
            taken.sort_unstable();
            let expected: Vec<_> = (0..spans.len())
                .filter(|at| change.within(&spans[*at]).is_some())
                .collect();
            assert_eq!(taken, expected, "{change:?}");
            assert_eq!(waiters.take_all().len(), spans.len() - taken.len());
        }
    }
}
