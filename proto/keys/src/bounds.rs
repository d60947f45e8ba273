//! A range of routing keys, such as a region's, and its view for each kind of caller.

use std::fmt;

use crate::memcomparable;
use crate::routing::RoutingKey;

/// The kind of caller, which determines its view of a boundary (see the crate's docs).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyView {
    /// The system itself, which sees bounds as they are stored.
    Stored,
    /// A client that decodes bounds, and sees *up(x)*.
    Encoded,
    /// A raw client without a keyspace, which sees *raw(x)*.
    Raw,
}

/// The bounds of a region as they are stored. An empty start or end means unbounded on that side.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bounds<'a> {
    /// The first routing key.
    pub start: &'a [u8],
    /// The first routing key after the range; empty means unbounded.
    pub end: &'a [u8],
}

/// Owned bounds in some view. Empty means unbounded, as in [`Bounds`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OwnedBounds {
    /// The first key.
    pub start: Vec<u8>,
    /// The first key after the range; empty means unbounded.
    pub end: Vec<u8>,
}

impl<'a> Bounds<'a> {
    /// The whole space.
    pub const ALL: Bounds<'static> = Bounds {
        start: &[],
        end: &[],
    };

    /// Creates bounds from a start and an end.
    pub fn new(start: &'a [u8], end: &'a [u8]) -> Bounds<'a> {
        Bounds { start, end }
    }

    /// Returns whether the range contains no routing key.
    pub fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.start >= self.end
    }

    /// Returns whether the range contains a routing key. For user keys, use the method for their
    /// kind.
    pub fn contains(&self, point: &[u8]) -> bool {
        self.start <= point && (self.end.is_empty() || point < self.end)
    }

    /// Returns whether the range contains a raw key without a keyspace: raw(start) ≤ key <
    /// raw(end).
    pub fn contains_raw(&self, key: &[u8]) -> bool {
        // x with a zero byte appended is the smallest key above x, so `>=` that key equals `> x`.
        let above_start = if memcomparable::is_encoding(self.start) {
            self.start < key
        } else {
            self.start <= key
        };
        let below_end = if memcomparable::is_encoding(self.end) {
            key <= self.end
        } else {
            self.end.is_empty() || key < self.end
        };
        above_start && below_end
    }

    /// Returns whether the range contains the encoding of a user key. Use this for all keys except
    /// raw keys without a keyspace.
    pub fn contains_encoded(&self, user_key: &[u8]) -> bool {
        let is_below = |bound| memcomparable::compare(user_key, bound).is_lt();
        !is_below(self.start) && (self.end.is_empty() || is_below(self.end))
    }

    /// Returns whether the range contains a key in the form that this kind of caller sends to
    /// placement: plain from a raw client, encoded from one that decodes bounds.
    pub fn contains_as(&self, key_view: KeyView, key: &[u8]) -> bool {
        match key_view {
            KeyView::Stored | KeyView::Encoded => self.contains(key),
            KeyView::Raw => self.contains_raw(key),
        }
    }

    /// Returns the bounds in a caller's view, or `None` if the range is empty in that view.
    pub fn seen_by(&self, key_view: KeyView) -> Option<OwnedBounds> {
        let seen = OwnedBounds {
            start: bound_in_view(key_view, self.start),
            end: bound_in_view(key_view, self.end),
        };
        // No encoding sorts below that of the empty key, so the emptiness check treats an unbounded
        // start as that encoding.
        let first = match key_view {
            KeyView::Encoded if self.start.is_empty() => &memcomparable::encode(&[]),
            KeyView::Encoded | KeyView::Raw | KeyView::Stored => &seen.start,
        };
        (!Bounds::new(first, &seen.end).is_empty()).then_some(seen)
    }

    /// Returns whether the two ranges have a routing key in common.
    pub fn overlaps(&self, other: &Bounds<'_>) -> bool {
        !self.intersection(other).is_empty()
    }

    /// Returns the intersection of the two ranges, which is empty ([`Bounds::is_empty`]) if they
    /// are disjoint.
    pub fn intersection<'b>(&self, other: &Bounds<'b>) -> Bounds<'b>
    where
        'a: 'b,
    {
        let end = match (self.end, other.end) {
            ([], end) | (end, []) => end,
            (one, two) => one.min(two),
        };
        Bounds {
            start: self.start.max(other.start),
            end,
        }
    }

    /// Returns whether this range contains every routing key of `other`.
    pub fn encloses(&self, other: &Bounds<'_>) -> bool {
        let end_fits = self.end.is_empty() || (!other.end.is_empty() && other.end <= self.end);
        self.start <= other.start && end_fits
    }

    /// Returns whether `boundary` is strictly inside the range, so that a region can be split
    /// there.
    pub fn can_split_at(&self, boundary: &RoutingKey) -> bool {
        self.start < boundary.as_bytes() && self.contains(boundary.as_bytes())
    }
}

impl OwnedBounds {
    /// Borrows the bounds.
    pub fn as_bounds(&self) -> Bounds<'_> {
        Bounds {
            start: &self.start,
            end: &self.end,
        }
    }
}

/// Formats the range as `[start, end)`, with unprintable bytes as `\xNN` and an unbounded end as
/// `∞`.
impl fmt::Display for Bounds<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}, ", self.start.escape_ascii())?;
        if self.end.is_empty() {
            write!(f, "∞)")
        } else {
            write!(f, "{})", self.end.escape_ascii())
        }
    }
}

impl fmt::Debug for Bounds<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns the first key after all keys with a prefix, or an empty key if there is none.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|it| *it < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => Vec::new(),
    }
}

/// Converts one boundary into a caller's view.
fn bound_in_view(key_view: KeyView, boundary: &[u8]) -> Vec<u8> {
    if boundary.is_empty() {
        return Vec::new();
    }
    match key_view {
        KeyView::Stored => boundary.to_vec(),
        KeyView::Encoded => memcomparable::ceiling(boundary),
        KeyView::Raw => RoutingKey::cut_before_raw(boundary).into_bytes(),
    }
}
