//! The raw key spaces, and the mapping of their keys to engine keys.
//!
//! This is a thin layer over `tinykv-keys`, which alone defines how keys and bounds are encoded.
//! Here a request's API version selects raw keys with or without a keyspace, and ranges of user
//! keys are converted to ranges of engine keys within a region.

use bytes::Bytes;
use tinykv_command::journal::Family;
use tinykv_keys::engine::{self, EngineRange, Kind, RegionMeta};
use tinykv_keys::{Bounds, KeyView, memcomparable};
use tinykv_raft::GroupId;
use tinykv_replica::{KeyRange, Region};

use crate::limits::{self, BOUND_BYTES_MAX, RequestError};
use crate::{archive, journal};

/// Length of a keyspace prefix: `r` and three bytes of keyspace id.
const PREFIX_LEN: usize = 4;

/// One of the raw key spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// Raw keys without keyspace (API version 1).
    Plain,
    /// Raw keys that carry the prefix of their keyspace (API version 2).
    Keyspace,
}

impl Space {
    /// Returns the form in which clients of this space see region bounds.
    pub fn key_view(self) -> KeyView {
        match self {
            Space::Plain => KeyView::Raw,
            Space::Keyspace => KeyView::Encoded,
        }
    }

    fn kind(self) -> Kind {
        match self {
            Space::Plain => Kind::Raw,
            Space::Keyspace => Kind::KeyspaceRaw,
        }
    }

    /// Refuses a key that is empty, is too long, or lacks its required prefix.
    pub fn check_key(self, key: &[u8]) -> Result<(), RequestError> {
        match self {
            Space::Plain => limits::check_key(key),
            Space::Keyspace => {
                self.check_bound(key)?;
                limits::check_key(&key[PREFIX_LEN..])
            }
        }
    }

    /// Refuses a range bound that is too long or lacks its required prefix. In the plain space an
    /// empty bound means unbounded; a range in a keyspace always has both bounds.
    pub fn check_bound(self, bound: &[u8]) -> Result<(), RequestError> {
        let prefix_len = match self {
            Space::Plain => 0,
            // The end of the last keyspace is `s` and zeros.
            Space::Keyspace if bound.len() >= PREFIX_LEN && matches!(bound[0], b'r' | b's') => {
                PREFIX_LEN
            }
            Space::Keyspace => return Err(RequestError::KeyspacePrefix),
        };
        match bound.len() - prefix_len {
            0..=BOUND_BYTES_MAX => Ok(()),
            len => Err(RequestError::BoundTooLong(len)),
        }
    }

    /// Converts a user key to its engine key.
    pub fn engine_key(self, key: &[u8]) -> Bytes {
        Bytes::from(match self {
            Space::Plain => engine::raw(key),
            Space::Keyspace => engine::keyspace_raw(key),
        })
    }

    /// Converts an engine key of this space to its user key.
    pub fn user_key(self, engine_key: &[u8]) -> &[u8] {
        engine::user_key(engine_key).expect("ranges of a space hold keys of its kind only")
    }

    /// Converts a range's lower bound to an engine key. An empty bound is the start of the space.
    pub fn lower_bound(self, bound: &[u8]) -> Bytes {
        self.engine_key(bound)
    }

    /// Converts a range's exclusive upper bound to an engine key. An empty bound is the end of the
    /// space.
    pub fn upper_bound(self, bound: &[u8]) -> Bytes {
        match bound {
            [] => Bytes::from(self.kind().range().end),
            bound => self.engine_key(bound),
        }
    }

    /// Returns whether the region contains a user key.
    pub fn contains(self, region: &Region, key: &[u8]) -> bool {
        match self {
            Space::Plain => bounds(region).contains_raw(key),
            Space::Keyspace => bounds(region).contains_encoded(key),
        }
    }

    /// Intersects a range of user keys with the region and returns it as engine keys, or `None` if
    /// the intersection is empty. An empty `upper` means unbounded.
    pub fn clamp(self, region: &Region, lower: &[u8], upper: &[u8]) -> Option<KeyRange> {
        let window = engine::region_range(self.kind(), &bounds(region))?;
        let range = KeyRange {
            start: self.lower_bound(lower).max(Bytes::from(window.start)),
            end: self.upper_bound(upper).min(Bytes::from(window.end)),
        };
        (range.start < range.end).then_some(range)
    }
}

/// Returns a region's bounds in the form that `tinykv-keys` uses.
pub fn bounds(region: &Region) -> Bounds<'_> {
    Bounds::new(&region.start, &region.end)
}

/// Returns the engine ranges of all records for a range of transactional keys, clamped to a region.
/// Empty bounds mean unbounded.
pub fn transactional_ranges(region: &Region, lower: &[u8], upper: &[u8]) -> Vec<KeyRange> {
    const KINDS: [Kind; 5] = [Kind::Body, Kind::Gone, Kind::Lock, Kind::Newest, Kind::Past];
    if !upper.is_empty() && lower >= upper {
        return Vec::new();
    }
    let stored = |bound: &[u8]| match bound {
        [] => Vec::new(),
        // Earlier releases proposed longer bounds, which the engine refuses. No key is as long as the part
        // that remains, so the same keys are in the range.
        bound => memcomparable::encode(&bound[..bound.len().min(BOUND_BYTES_MAX)]),
    };
    let (lower, upper) = (stored(lower), stored(upper));
    let within = |kind: Kind| {
        let window = engine::region_range(kind, &bounds(region))?;
        let wanted = engine::region_range(kind, &Bounds::new(&lower, &upper))?;
        let range = KeyRange {
            start: Bytes::from(wanted.start.max(window.start)),
            end: Bytes::from(wanted.end.min(window.end)),
        };
        (range.start < range.end).then_some(range)
    };
    KINDS.into_iter().filter_map(within).collect()
}

/// Returns the key at which a transactional range up to `upper` continues after the region, or an
/// empty key if it ends within the region.
pub fn resume_key(region: &Region, upper: &[u8]) -> Bytes {
    let locks = engine::region_range(Kind::Lock, &bounds(region)).map(|range| range.end);
    match locks.filter(|end| *end != Kind::Lock.range().end) {
        Some(end) if upper.is_empty() || &end[1..] < upper => Bytes::from(end).slice(1..),
        _ => Bytes::new(),
    }
}

/// Returns all engine ranges that a region's replicas hold, in order.
pub fn ranges(region: &Region) -> Vec<KeyRange> {
    let mut ranges = data_ranges(region);
    ranges.extend(
        Family::ALL
            .into_iter()
            .filter_map(|it| journal::region_range(it, region)),
    );
    ranges.push(archive::range(&bounds(region)));
    ranges.sort_by(|one, other| one.start.cmp(&other.start));
    ranges
}

/// Returns a region's engine ranges other than those of its journals.
pub fn data_ranges(region: &Region) -> Vec<KeyRange> {
    let ranges = engine::region_ranges(&bounds(region));
    ranges.into_iter().map(key_range).collect()
}

/// Returns the ranges that count toward a region's size. Receipts and journals do not, because they
/// soon expire.
pub fn sized_ranges(region: &Region) -> Vec<KeyRange> {
    let mut ranges = data_ranges(region);
    ranges.retain(|range| Kind::of(&range.start) != Some(Kind::Receipt));
    ranges
}

/// Returns whether a region contains the engine key of a raw value.
pub fn contains(region: &Region, engine_key: &[u8]) -> bool {
    match (Kind::of(engine_key), engine::user_key(engine_key)) {
        (Some(Kind::Raw), Some(key)) => bounds(region).contains_raw(key),
        (Some(Kind::KeyspaceRaw), Some(key)) => bounds(region).contains_encoded(key),
        _ => false,
    }
}

/// Returns whether a region contains an entire range of raw engine keys.
pub fn encloses(region: &Region, start: &[u8], end: &[u8]) -> bool {
    let Some(kind @ (Kind::Raw | Kind::KeyspaceRaw)) = Kind::of(start) else {
        return false;
    };
    engine::region_range(kind, &bounds(region))
        .is_some_and(|range| range.start.as_slice() <= start && end <= range.end.as_slice())
}

/// Returns the engine range of the locks on a range of raw data, or `None` if that data cannot be
/// locked.
pub fn raw_lock_range(data: &KeyRange) -> Option<KeyRange> {
    let bound =
        |bound: &[u8]| (Kind::of(bound) == Some(Kind::Raw)).then(|| engine::raw_lock(&bound[1..]));
    Some(key_range(EngineRange {
        start: bound(&data.start)?,
        end: bound(&data.end).unwrap_or(Kind::RawLock.range().end),
    }))
}

/// Converts an engine key of raw data to its user key, and returns any other key unchanged.
pub fn display_key(engine_key: &Bytes) -> Bytes {
    match engine::user_key(engine_key) {
        Some(key) => engine_key.slice_ref(key),
        None => engine_key.clone(),
    }
}

/// Returns the engine key of a region's state record.
pub fn region_state_key(region: GroupId) -> [u8; 10] {
    engine::region_meta(region.0, RegionMeta::Descriptor)
}

/// Returns the engine range of all region state records. It also contains other region metadata.
pub fn region_state_range() -> KeyRange {
    key_range(EngineRange {
        start: engine::region_meta_range(1).start,
        end: engine::region_meta_range(u64::MAX).end,
    })
}

/// Returns whether an engine key holds raw data.
pub fn is_raw(engine_key: &[u8]) -> bool {
    matches!(Kind::of(engine_key), Some(Kind::Raw | Kind::KeyspaceRaw))
}

/// Returns the region whose state record has this engine key, or `None` for any other key.
pub fn region_of_state(engine_key: &[u8]) -> Option<GroupId> {
    match engine::parse_region_meta(engine_key)? {
        (region, RegionMeta::Descriptor) => Some(GroupId(region)),
        (_, RegionMeta::ApplyState) => None,
    }
}

/// Converts a range of engine keys to the type that replicas use.
pub fn key_range(range: EngineRange) -> KeyRange {
    KeyRange {
        start: Bytes::from(range.start),
        end: Bytes::from(range.end),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn region(start: &'static [u8], end: &'static [u8]) -> Region {
        Region {
            id: GroupId(1),
            start: Bytes::from_static(start),
            end: Bytes::from_static(end),
            ..Region::default()
        }
    }

    fn clamped(region: &Region, lower: &[u8], upper: &[u8]) -> Option<(String, String)> {
        let range = Space::Plain.clamp(region, lower, upper)?;
        let shown = |key: &Bytes| key.escape_ascii().to_string();
        Some((shown(&range.start), shown(&range.end)))
    }

    #[test]
    fn ranges_are_clamped_to_the_region() {
        let some = |start: &str, end: &str| Some((start.to_owned(), end.to_owned()));
        let middle = region(b"b", b"d");
        assert_eq!(clamped(&middle, b"", b""), some("rb", "rd"));
        assert_eq!(clamped(&middle, b"a", b"z"), some("rb", "rd"));
        assert_eq!(clamped(&middle, b"bb", b"c"), some("rbb", "rc"));
        assert_eq!(clamped(&middle, b"c", b"c"), None);
        assert_eq!(clamped(&middle, b"d", b""), None);
        assert_eq!(clamped(&middle, b"", b"b"), None);
        let all = region(b"", b"");
        assert_eq!(clamped(&all, b"", b""), some("r", "s"));
        assert_eq!(clamped(&all, b"x", b""), some("rx", "s"));
    }

    #[test]
    fn engine_keys_and_ranges_are_checked_against_region_bounds() {
        let middle = region(b"b", b"d");
        assert!(encloses(&middle, b"rb", b"rd"));
        assert!(!encloses(&middle, b"ra", b"rd"));
        assert!(!encloses(&middle, b"rb", b"rda"));
        assert!(!encloses(&middle, b"m", b"n"));
        assert!(contains(&middle, b"rb"));
        assert!(!contains(&middle, b"rd"));
        assert!(!contains(&middle, b"mb"));
        assert!(!contains(&middle, b""));
    }

    #[test]
    fn transactional_ranges_are_clamped_and_resume_after_the_region() {
        let encoded = |key: &[u8]| Bytes::from(memcomparable::encode(key));
        let region = Region {
            start: encoded(b"b"),
            end: encoded(b"d"),
            ..region(b"", b"")
        };
        let locks = |lower: &[u8], upper: &[u8]| {
            let mut ranges = transactional_ranges(&region, lower, upper).into_iter();
            let of_locks = ranges.find(|range| Kind::of(&range.start) == Some(Kind::Lock));
            of_locks.map(|range| (range.start, range.end))
        };
        let range = |start: &'static str, end: &'static str| Some((start.into(), end.into()));
        assert_eq!(locks(b"", b""), range("lb", "ld"));
        assert_eq!(locks(b"a", b"c"), range("lb", "lc"));
        assert_eq!(locks(b"c", b"x"), range("lc", "ld"));
        assert_eq!(locks(b"d", b""), None);
        assert_eq!(locks(b"c", b"b"), None);
        assert_eq!(transactional_ranges(&region, b"", b"").len(), 5);
        let goes_on = |upper: &[u8]| resume_key(&region, upper);
        assert_eq!([goes_on(b""), goes_on(b"e"), goes_on(b"d")], ["d", "d", ""]);
        assert_eq!(resume_key(&Region::default(), b""), "");
    }

    #[test]
    fn keys_of_keyspaces_need_their_prefix() {
        let check = |key: &[u8]| Space::Keyspace.check_key(key);
        assert_eq!(check(b"r\0\0\x01k"), Ok(()));
        assert_matches!(check(b"r\0\0\x01"), Err(RequestError::Limit(_)));
        assert_eq!(check(b"r\0\0"), Err(RequestError::KeyspacePrefix));
        assert_eq!(check(b"x\0\0\0k"), Err(RequestError::KeyspacePrefix));
        assert_eq!(Space::Keyspace.check_bound(b"s\0\0\0"), Ok(()));
        assert_eq!(
            Space::Keyspace.check_bound(b""),
            Err(RequestError::KeyspacePrefix)
        );
        assert_eq!(Space::Plain.check_bound(b""), Ok(()));
    }
}
