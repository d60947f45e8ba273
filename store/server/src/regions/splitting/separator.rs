//! Replaces a boundary by the shortest one that separates the stored keys around it.
//!
//! All users see the bounds of all regions, and a key may be a secret, such as the id of a login. A
//! separator shows only what its two neighbours have in common, and one byte more. For `login:ID:mail`
//! and `login:ID:name` that would still be the id, so the boundary moves down to a much shorter separator
//! if one is near. Otherwise no key changes sides, and a boundary between two tables stays between them.

use bytes::Bytes;
use tinykv_keys::{RoutingKey, engine, memcomparable};
use tinykv_lsm::{Iter, Lsm, LsmError};
use tinykv_machine::space;
use tinykv_replica::Region;

/// Maximum number of keys that a boundary passes in search of a shorter separator.
const MOVED_KEYS_MAX: usize = 32;

/// Minimum number of bytes that moving must save. Keys that end with a counter save fewer.
const SAVED_BYTES_MIN: usize = 8;

/// Returns the separator for the first of these boundaries that has data of the region on both sides.
/// A boundary that divides no tag gives a separator that divides none.
pub(super) fn find_first(
    lsm: &Lsm,
    region: &Region,
    boundaries: impl IntoIterator<Item = RoutingKey>,
) -> Result<Option<RoutingKey>, LsmError> {
    let mut separators = boundaries.into_iter().map(|it| find(lsm, region, &it));
    separators.find_map(Result::transpose).transpose()
}

fn find(lsm: &Lsm, region: &Region, boundary: &RoutingKey) -> Result<Option<RoutingKey>, LsmError> {
    if !space::bounds(region).can_split_at(boundary) {
        return Ok(None);
    }
    let below = key_below(lsm, region, boundary)?;
    let Some((below, above)) = below.zip(key_from(lsm, region, boundary)?) else {
        return Ok(None);
    };
    let nearest = above.shortest_above(below.as_bytes());
    let bytes_max = user_key_bytes(&nearest).saturating_sub(SAVED_BYTES_MIN);
    let chosen = short_separator_below(lsm, region, below, bytes_max)?.unwrap_or(nearest);
    Ok(space::bounds(region)
        .can_split_at(&chosen)
        .then_some(chosen))
}

/// Returns the nearest separator of at most `bytes_max` at or below the key `upper`. It divides no tag,
/// because the search meets the end of a tag first, and the separator there is shorter than any inside.
fn short_separator_below(
    lsm: &Lsm,
    region: &Region,
    mut upper: RoutingKey,
    bytes_max: usize,
) -> Result<Option<RoutingKey>, LsmError> {
    if bytes_max == 0 {
        return Ok(None);
    }
    for _ in 0..MOVED_KEYS_MAX {
        let Some(lower) = key_below(lsm, region, &upper)? else {
            break;
        };
        let separator = upper.shortest_above(lower.as_bytes());
        if user_key_bytes(&separator) <= bytes_max {
            return Ok(Some(separator));
        }
        upper = lower;
    }
    Ok(None)
}

/// Returns the boundary before the region's last key below `boundary`, among the keys of all kinds.
fn key_below(
    lsm: &Lsm,
    region: &Region,
    boundary: &RoutingKey,
) -> Result<Option<RoutingKey>, LsmError> {
    let part = Region {
        start: region.start.clone(),
        end: Bytes::copy_from_slice(boundary.as_bytes()),
        ..Region::default()
    };
    Ok(key_of_each_kind(lsm, &part, Iter::last)?.into_iter().max())
}

/// Returns the boundary before the region's first key from `boundary` on, among the keys of all kinds.
fn key_from(
    lsm: &Lsm,
    region: &Region,
    boundary: &RoutingKey,
) -> Result<Option<RoutingKey>, LsmError> {
    let part = Region {
        start: Bytes::copy_from_slice(boundary.as_bytes()),
        end: region.end.clone(),
        ..Region::default()
    };
    Ok(key_of_each_kind(lsm, &part, Iter::first)?.into_iter().min())
}

/// Returns the boundaries before the keys that `seek` finds in each of a region's engine ranges.
fn key_of_each_kind(
    lsm: &Lsm,
    region: &Region,
    seek: fn(&mut Iter) -> Result<bool, LsmError>,
) -> Result<Vec<RoutingKey>, LsmError> {
    let (snapshot, mut keys) = (lsm.snapshot(), Vec::new());
    for range in space::sized_ranges(region) {
        let mut iter = snapshot.iter(&range.start, &range.end)?.with_headers_only();
        if seek(&mut iter)? {
            keys.extend(engine::boundary_before(iter.key()));
        }
    }
    Ok(keys)
}

/// Returns the number of bytes of a user key that a boundary shows.
fn user_key_bytes(boundary: &RoutingKey) -> usize {
    let bytes = boundary.as_bytes();
    memcomparable::decode(bytes).map_or(bytes.len(), |key| key.len())
}

#[cfg(test)]
mod tests;
