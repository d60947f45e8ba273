//! Keeps keys with the same tag in one region, so that they can be changed atomically.
//!
//! As in Redis Cluster, a key's tag is the content of its first pair of braces, if that is not
//! empty. Keys that are equal up to the closing brace are adjacent: `user:{42}:mail`,
//! `user:{42}:name`. A boundary between them is moved to one of the group's edges.

use tinykv_keys::{RoutingKey, memcomparable};
use tinykv_machine::space;
use tinykv_replica::Region;

/// Returns the boundary or, if it would divide a tag, an edge of that tag at which the region can
/// be split. Returns `None` if there is no such edge, because the region holds only keys with this
/// tag.
pub fn align_boundary(region: &Region, boundary: RoutingKey) -> Option<RoutingKey> {
    let Some(first) = tag_prefix(boundary.as_bytes()).filter(|first| *first != boundary.as_bytes())
    else {
        return Some(boundary);
    };
    let mut behind = first.to_vec();
    if let Some(last) = behind.last_mut() {
        // The last byte is the closing brace, so the increment cannot overflow.
        *last += 1;
    }
    let edges = [
        RoutingKey::from_stored(first),
        RoutingKey::from_stored(behind),
    ];
    let bounds = space::bounds(region);
    edges.into_iter().find(|edge| bounds.can_split_at(edge))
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
    use bytes::Bytes;

    use super::*;

    fn moved(start: &'static str, end: &'static str, boundary: &str) -> Option<String> {
        let region = Region {
            start: Bytes::from(start),
            end: Bytes::from(end),
            ..Region::default()
        };
        let edge = align_boundary(&region, RoutingKey::from_stored(boundary));
        edge.map(|edge| edge.to_string())
    }

    #[test]
    fn a_boundary_moves_to_the_edge_of_a_tag() {
        for (start, end, boundary, expected) in [
            ("", "", "{a}5", Some("{a}")),
            ("", "", "user:{42}:name", Some("user:{42}")),
            ("", "", "{a}{b}5", Some("{a}")),
            ("{a}", "", "{a}5", Some("{a~")),
            ("{a}3", "", "{a}5", Some("{a~")),
            ("{a}", "{a~", "{a}5", None),
            ("{a}3", "{a}7", "{a}5", None),
            ("", "", "{a}", Some("{a}")),
        ] {
            let found = moved(start, end, boundary);
            assert_eq!(found.as_deref(), expected, "{boundary} in [{start}, {end})");
        }
    }

    #[test]
    fn a_boundary_without_a_hash_tag_is_not_moved() {
        for boundary in ["a", "{}5", "{a", "a}5", "}{"] {
            assert_eq!(moved("", "", boundary).as_deref(), Some(boundary));
        }
    }
}
