//! Assigns each key to the region it is read from.
//!
//! The replicas on one store may overlap: a replica that lagged behind a split still holds keys
//! that belong to a child region. Each key is read once, from the region with the newest range.

use std::cmp::Reverse;

use bytes::Bytes;
use tinykv_command::value::PlacementTime;
use tinykv_keys::engine;
use tinykv_machine::space::Space;
use tinykv_replica::{KeyRange, Region, RegionState};

use crate::region_time;

/// A key range that is read in one pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    /// The range, in engine keys.
    pub(super) range: KeyRange,
    /// The latest time known for the range.
    pub(super) time: PlacementTime,
}

/// Divides a range of user keys into sorted, disjoint pieces. If `all` is set, keys outside every
/// region are included.
pub(super) fn split_range(
    regions: &[RegionState],
    lower: &[u8],
    upper: &[u8],
    all: bool,
) -> Vec<Piece> {
    split_range_by(regions, all, &|region| {
        Space::Plain.clamp(region, lower, upper)
    })
}

/// Like [`split_range`], for the engine keys that `clamp` selects in each region.
pub(super) fn split_range_by(
    regions: &[RegionState],
    all: bool,
    clamp: &dyn Fn(&Region) -> Option<KeyRange>,
) -> Vec<Piece> {
    let mut newest_first: Vec<&RegionState> = regions.iter().collect();
    newest_first.sort_by_key(|state| (Reverse(state.region.epoch.version), state.region.id));
    let mut pieces: Vec<Piece> = Vec::new();
    for state in newest_first {
        add_uncovered(&mut pieces, clamp(&state.region), region_time(state));
    }
    if all {
        let everything = Region::default();
        add_uncovered(&mut pieces, clamp(&everything), PlacementTime(0));
    }
    pieces
}

/// Adds the parts of `whole` that no existing piece covers.
fn add_uncovered(pieces: &mut Vec<Piece>, whole: Option<KeyRange>, time: PlacementTime) {
    let Some(whole) = whole else {
        return;
    };
    let mut start = whole.start;
    let mut free = Vec::new();
    for piece in pieces.iter() {
        if piece.range.start > start {
            let end = piece.range.start.clone().min(whole.end.clone());
            free.push(KeyRange {
                start: start.clone(),
                end,
            });
        }
        start = start.max(piece.range.end.clone());
        if start >= whole.end {
            break;
        }
    }
    if start < whole.end {
        free.push(KeyRange {
            start,
            end: whole.end,
        });
    }
    let free = free.into_iter().filter(|range| range.start < range.end);
    pieces.extend(free.map(|range| Piece { range, time }));
    pieces.sort_by(|a, b| a.range.start.cmp(&b.range.start));
}

/// Returns a region's range of user keys, or `None` if it has none.
pub(super) fn region_user_range(region: &Region) -> Option<(Bytes, Bytes)> {
    let range = Space::Plain.clamp(region, b"", b"")?;
    to_user_range(&range.start, &range.end)
}

/// Converts a range of engine keys to user keys. Returns `None` if it contains no user keys.
pub(super) fn to_user_range(first: &[u8], last: &[u8]) -> Option<(Bytes, Bytes)> {
    let all = Space::Plain.clamp(&Region::default(), b"", b"")?;
    if last < all.start.as_ref() || first >= all.end.as_ref() {
        return None;
    }
    let key = |engine_key: &[u8]| {
        let inside = all.start.as_ref() <= engine_key && engine_key < all.end.as_ref();
        let user = engine::user_key(engine_key).filter(|_| inside);
        Bytes::copy_from_slice(user.unwrap_or_default())
    };
    Some((key(first), key(last)))
}

#[cfg(test)]
mod tests {
    use tinykv_raft::GroupId;
    use tinykv_replica::RegionEpoch;

    use super::*;

    fn region(id: u64, version: u64, start: &'static str, end: &'static str) -> RegionState {
        let region = Region {
            id: GroupId(id),
            start: Bytes::from_static(start.as_bytes()),
            end: Bytes::from_static(end.as_bytes()),
            epoch: RegionEpoch {
                conf_ver: 1,
                version,
            },
            peers: Vec::new(),
        };
        RegionState::new(region, true, Bytes::new())
    }

    fn shown(regions: &[RegionState], lower: &str, upper: &str, all: bool) -> String {
        let pieces = split_range(regions, lower.as_bytes(), upper.as_bytes(), all);
        let text = |key: &Bytes| key.escape_ascii().to_string();
        let pieces = pieces
            .iter()
            .map(|it| format!("{}-{}", text(&it.range.start), text(&it.range.end)));
        pieces.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_key_is_read_from_the_newest_region_alone() {
        let regions = [
            region(1, 1, "", ""),
            region(2, 3, "c", "f"),
            region(3, 2, "b", "d"),
        ];
        assert_eq!(shown(&regions, "", "", false), "r-rb rb-rc rc-rf rf-s");
        assert_eq!(shown(&regions, "bb", "cc", false), "rbb-rc rc-rcc");
        assert_eq!(shown(&regions[1..], "", "", false), "rb-rc rc-rf");
        assert_eq!(shown(&regions[1..], "", "", true), "r-rb rb-rc rc-rf rf-s");
        assert_eq!(shown(&regions[1..], "x", "", false), "");
    }

    #[test]
    fn lost_engine_key_ranges_convert_to_user_keys() {
        let keys = |first: &str, last: &str| {
            let keys = to_user_range(first.as_bytes(), last.as_bytes())?;
            Some((
                keys.0.escape_ascii().to_string(),
                keys.1.escape_ascii().to_string(),
            ))
        };
        let some = |first: &str, last: &str| Some((first.to_owned(), last.to_owned()));
        assert_eq!(keys("ra", "rb"), some("a", "b"));
        assert_eq!(keys("m", "rb"), some("", "b"));
        assert_eq!(keys("rb", "z"), some("b", ""));
        assert_eq!(keys("a", "m"), None);
    }
}
