//! Keeps keys with the same tag in one region, so that they can be changed atomically.
//!
//! As in Redis Cluster, a key's tag is the content of its first pair of braces, if that is not
//! empty. Keys that are equal up to the closing brace are adjacent: `user:{42}:mail`,
//! `user:{42}:name`. A boundary between them is moved to one of the group's edges.

use tinykv_keys::{RoutingKey, memcomparable};
use tinykv_lsm::{Lsm, LsmError};
use tinykv_replica::Region;

use super::separator;

/// Returns the boundary or, if it would divide a tag, the separator at an edge of that tag. Returns
/// `None` if there is no such edge, because the region holds only keys with this tag.
pub fn align_boundary(
    lsm: &Lsm,
    region: &Region,
    boundary: RoutingKey,
) -> Result<Option<RoutingKey>, LsmError> {
    match edges_of_divided_tag(&boundary) {
        Some(edges) => separator::find_first(lsm, region, edges),
        None => Ok(Some(boundary)),
    }
}

/// Returns the boundaries before and after the keys of the tag that a boundary divides.
fn edges_of_divided_tag(boundary: &RoutingKey) -> Option<[RoutingKey; 2]> {
    let first = tag_prefix(boundary.as_bytes()).filter(|first| *first != boundary.as_bytes())?;
    Some([first, &tinykv_keys::prefix_end(first)].map(RoutingKey::from_stored))
}

/// Returns a key's prefix up to the end of its tag, if it has one. Encoded keys have no tag.
fn tag_prefix(key: &[u8]) -> Option<&[u8]> {
    if memcomparable::is_encoding(key) {
        return None;
    }
    let opens = key.iter().position(|byte| *byte == b'{')?;
    let length = key[opens + 1..].iter().position(|byte| *byte == b'}')?;
    (length > 0).then(|| &key[..opens + length + 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edges(boundary: &str) -> Option<String> {
        let [before, after] = edges_of_divided_tag(&RoutingKey::from_stored(boundary))?;
        Some(format!("{before} {after}"))
    }

    #[test]
    fn a_boundary_moves_to_the_edge_of_a_tag() {
        for (boundary, expected) in [
            ("{a}5", "{a} {a~"),
            ("user:{42}:name", "user:{42} user:{42~"),
            ("{a}{b}5", "{a} {a~"),
        ] {
            assert_eq!(edges(boundary).as_deref(), Some(expected));
        }
    }

    #[test]
    fn a_boundary_that_divides_no_hash_tag_is_not_moved() {
        for boundary in ["a", "{}5", "{a", "a}5", "}{", "{a}"] {
            assert_eq!(edges(boundary), None, "{boundary}");
        }
    }
}
