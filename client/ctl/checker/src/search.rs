//! The search for an order of the operations on one key.

use std::collections::HashSet;

use super::model::{Content, TimedStep, apply};

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Linearizable,
    Impossible,
    Undecided { visited: usize },
}

/// Searches for an order of all completed operations and any subset of the open ones.
pub(super) fn search(items: Vec<TimedStep>, budget: usize) -> Verdict {
    let mut items = items;
    items.sort_by_key(|item| (item.begin, item.end));
    let twins = previous_duplicates(&items);
    Search {
        items,
        previous_duplicates: twins,
        visited: HashSet::new(),
        budget,
    }
    .run()
}

struct Search {
    /// The operations, sorted by start time.
    items: Vec<TimedStep>,
    /// For each open operation, the previous open operation with the same step, if any.
    previous_duplicates: Vec<Option<usize>>,
    visited: HashSet<(Vec<u64>, Content)>,
    budget: usize,
}

/// One decision of the depth-first search: the placed operation and the content before it.
struct Choice {
    item: usize,
    content: Content,
}

impl Search {
    fn run(mut self) -> Verdict {
        let mut placed = vec![0u64; self.items.len().div_ceil(64)];
        let mut content: Content = None;
        let mut choices: Vec<Choice> = Vec::new();
        let mut first_free = 0;
        let mut next = 0;
        loop {
            while first_free < self.items.len() && has_bit(&placed, first_free) {
                first_free += 1;
            }
            if self.only_open_left(&placed, first_free) {
                return Verdict::Linearizable;
            }
            match self.next_candidate(&placed, first_free.max(next), first_free, content) {
                Some((item, left)) => {
                    set_bit(&mut placed, item, true);
                    if self.visited.insert((placed.clone(), left)) {
                        choices.push(Choice { item, content });
                        content = left;
                        next = 0;
                    } else {
                        set_bit(&mut placed, item, false);
                        next = item + 1;
                    }
                    if self.visited.len() > self.budget {
                        return Verdict::Undecided {
                            visited: self.visited.len(),
                        };
                    }
                }
                None => loop {
                    let Some(choice) = choices.pop() else {
                        return Verdict::Impossible;
                    };
                    set_bit(&mut placed, choice.item, false);
                    content = choice.content;
                    next = choice.item + 1;
                    first_free = first_free.min(choice.item);
                    // Placing a matching read never rules out an order, so skip its alternatives.
                    if !self.items[choice.item].step.is_read() {
                        break;
                    }
                },
            }
        }
    }

    fn only_open_left(&self, placed: &[u64], first_free: usize) -> bool {
        (first_free..self.items.len())
            .all(|item| has_bit(placed, item) || self.items[item].is_open())
    }

    /// Returns the first unplaced operation at or after `from` that may come next: it started
    /// before any unplaced operation ended, and the content allows it. Among identical open
    /// operations, only the earliest is tried.
    fn next_candidate(
        &self,
        placed: &[u64],
        from: usize,
        first_free: usize,
        content: Content,
    ) -> Option<(usize, Content)> {
        let mut earliest_end = u64::MAX;
        for item in first_free..self.items.len() {
            let TimedStep { begin, end, step } = self.items[item];
            // Items are sorted by start time, so all remaining ones also start after this end.
            if begin > earliest_end {
                return None;
            }
            if has_bit(placed, item) {
                continue;
            }
            earliest_end = earliest_end.min(end);
            if item >= from
                && self.previous_duplicates[item].is_none_or(|twin| has_bit(placed, twin))
                && let Some(left) = apply(step, content)
            {
                return Some((item, left));
            }
        }
        None
    }
}

fn previous_duplicates(items: &[TimedStep]) -> Vec<Option<usize>> {
    let twin = |(index, item): (usize, &TimedStep)| {
        let is_same = |other: &TimedStep| other.is_open() && other.step == item.step;
        if item.is_open() {
            items[..index].iter().rposition(is_same)
        } else {
            None
        }
    };
    items.iter().enumerate().map(twin).collect()
}

fn has_bit(set: &[u64], index: usize) -> bool {
    set[index / 64] >> (index % 64) & 1 == 1
}

fn set_bit(set: &mut [u64], index: usize, value: bool) {
    if value {
        set[index / 64] |= 1 << (index % 64);
    } else {
        set[index / 64] &= !(1 << (index % 64));
    }
}
