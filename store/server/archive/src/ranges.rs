//! Sets of routing keys, and the log positions of their regions. Pure.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use tinykv_command::archive::LogPosition;
use tinykv_keys::Bounds;
use tinykv_proto::archive::{Position, Span};

/// The positions of disjoint ranges, by their first keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Positions(BTreeMap<Bytes, Position>);

impl Positions {
    /// Returns the position of the range that contains a routing key.
    pub fn at(&self, key: &[u8]) -> Option<LogPosition> {
        let (_, found) = self
            .0
            .range::<[u8], _>((Unbounded, Included(key)))
            .next_back()?;
        Bounds::new(&found.start, &found.end)
            .contains(key)
            .then_some(LogPosition {
                version: found.version,
                index: found.index,
            })
    }

    /// Returns all positions in key order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Position> {
        self.0.values()
    }

    /// Returns the positions that `earlier` lacks. If both cover all keys, these replace whole ranges of it.
    pub fn changes_since(&self, earlier: &Positions) -> Positions {
        self.iter()
            .filter(|it| earlier.0.get(&it.start) != Some(it))
            .cloned()
            .collect()
    }

    /// Applies the changes of the next cut.
    pub fn advance(&mut self, changes: &Positions) {
        for change in changes.iter() {
            while let Some((start, _)) = self.0.range::<Bytes, _>(&change.start..).next()
                && Bounds::new(&change.start, &change.end).contains(start)
            {
                self.0.remove(&start.clone());
            }
            self.0.insert(change.start.clone(), change.clone());
        }
    }

    /// Returns the ranges.
    pub fn spans(&self) -> Vec<Span> {
        self.iter()
            .map(|it| Span {
                start: it.start.clone(),
                end: it.end.clone(),
            })
            .collect()
    }
}

impl FromIterator<Position> for Positions {
    fn from_iter<I: IntoIterator<Item = Position>>(positions: I) -> Positions {
        Positions(
            positions
                .into_iter()
                .map(|it| (it.start.clone(), it))
                .collect(),
        )
    }
}

/// Returns the bounds of a span.
pub fn bounds(span: &Span) -> Bounds<'_> {
    Bounds::new(&span.start, &span.end)
}

/// Returns the parts of sorted, disjoint spans that are within `outer`.
pub fn within(spans: &[Span], outer: &Bounds<'_>) -> Vec<Span> {
    let first = spans.partition_point(|it| !it.end.is_empty() && it.end <= outer.start);
    let parts = spans[first..]
        .iter()
        .map(|it| bounds(it).intersection(outer));
    parts
        .take_while(|it| !it.is_empty())
        .map(|it| Span {
            start: Bytes::copy_from_slice(it.start),
            end: Bytes::copy_from_slice(it.end),
        })
        .collect()
}

/// Returns the parts of sorted, disjoint spans that none of `done` contains.
pub fn subtract(spans: &[Span], mut done: Vec<Span>) -> Vec<Span> {
    done.sort_unstable_by(|one, other| one.start.cmp(&other.start));
    let (mut left, mut from) = (Vec::new(), Bytes::new());
    for Span { start, end } in done {
        if from < start {
            left.extend(within(spans, &Bounds::new(&from, &start)));
        }
        if end.is_empty() {
            return left;
        }
        from = from.max(end);
    }
    left.extend(within(spans, &Bounds::new(&from, &[])));
    left
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    fn tiling() -> impl Strategy<Value = Positions> {
        btree_map(1..9_u8, 0..2_u64, 0..6).prop_map(|borders| {
            let ends = borders
                .into_iter()
                .map(|(key, index)| (Bytes::from(vec![key]), index));
            let mut start = Bytes::new();
            ends.chain([(Bytes::new(), 0)])
                .map(|(end, index)| Position {
                    start: std::mem::replace(&mut start, end.clone()),
                    end,
                    version: 1,
                    index,
                })
                .collect()
        })
    }

    proptest! {
        #[test]
        fn combined_changes_lead_to_the_last_cut(cuts in vec(tiling(), 2..6)) {
            let (mut positions, mut combined) = (cuts[0].clone(), Positions::default());
            for pair in cuts.windows(2) {
                combined.advance(&pair[1].changes_since(&pair[0]));
            }
            positions.advance(&combined);
            prop_assert_eq!(Some(&positions), cuts.last());
        }

        #[test]
        fn a_key_remains_unless_it_is_done(cuts in vec(tiling(), 4)) {
            let [spans, one, other] = [1, 2, 3].map(|at| cuts[at].changes_since(&cuts[0]).spans());
            let done = Vec::from_iter(one.into_iter().chain(other).step_by(2));
            let left = subtract(&spans, done.clone());
            for key in 0..10 {
                let has = |spans: &[Span]| spans.iter().any(|it| bounds(it).contains(&[key]));
                prop_assert_eq!(has(&left), has(&spans) && !has(&done));
            }
        }
    }
}
