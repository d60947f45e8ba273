//! A walk over a range, region by region, in either direction.
//!
//! A walk tracks its position as a key, not as a region. It therefore visits every key of its range
//! exactly once, even if regions split or merge (C4): the store that serves a page checks the
//! route's epoch, and each page starts where the previous one ended.

use bytes::Bytes;
use tinykv_mutants::{Mutant, planted};

use crate::routing::{Point, Route};

/// The order in which a range is traversed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Direction {
    /// Ascending key order.
    #[default]
    Forward,
    /// Descending key order.
    Reverse,
}

/// The unvisited part of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Walk {
    direction: Direction,
    /// The start of the remaining range, inclusive.
    lower: Bytes,
    /// The end of the remaining range, exclusive; empty means unbounded.
    upper: Bytes,
    done: bool,
}

impl Walk {
    /// Creates a walk over the keys in `lower..upper`. An empty `upper` means unbounded.
    pub fn new(direction: Direction, lower: Bytes, upper: Bytes) -> Walk {
        let done = !upper.is_empty() && lower >= upper;
        Walk {
            direction,
            lower,
            upper,
            done,
        }
    }

    /// Returns whether the whole range has been visited.
    pub fn is_done(&self) -> bool {
        self.done
    }

    /// Returns the routing point of the next page.
    pub fn point(&self) -> Point {
        match self.direction {
            Direction::Forward => Point::At(self.lower.clone()),
            Direction::Reverse => Point::Below(self.upper.clone()),
        }
    }

    /// Returns the routing point of the next page, or `None` if the walk is complete.
    pub fn next_point(&self) -> Option<Point> {
        (!self.done).then(|| self.point())
    }

    /// Returns the start and end of the remaining range; an empty end means unbounded.
    pub fn rest(&self) -> (&Bytes, &Bytes) {
        (&self.lower, &self.upper)
    }

    /// Returns the start and end of the remaining range, clamped to a region. An empty end means
    /// unbounded.
    pub fn rest_in(&self, route: &Route) -> (Bytes, Bytes) {
        let lower = (&self.lower).max(&route.start).clone();
        let upper = match (self.upper.is_empty(), route.end.is_empty()) {
            (true, _) => route.end.clone(),
            (false, true) => self.upper.clone(),
            (false, false) => (&self.upper).min(&route.end).clone(),
        };
        (lower, upper)
    }

    /// Resumes after a page that ended early: a forward walk at this key, a reverse walk below it.
    pub fn resume_from(&mut self, key: Bytes) {
        match self.direction {
            Direction::Forward => self.lower = key,
            Direction::Reverse => self.upper = key,
        }
        self.done = !self.upper.is_empty() && self.lower >= self.upper;
    }

    /// Marks the rest of this region as visited.
    pub fn finish_region(&mut self, route: &Route) {
        let at_edge = match self.direction {
            Direction::Forward => &route.end,
            Direction::Reverse => &route.start,
        };
        if at_edge.is_empty() {
            self.done = true;
        } else {
            let is_hasty = planted(Mutant::ScanSkipsBorder);
            let next = match self.direction {
                Direction::Forward if is_hasty => successor(at_edge),
                _ => at_edge.clone(),
            };
            self.resume_from(next);
        }
    }
}

/// Returns the smallest key that is greater than `key`.
pub fn successor(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    Bytes::from(next)
}

#[cfg(test)]
pub(crate) mod tests;
