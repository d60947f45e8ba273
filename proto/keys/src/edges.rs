//! The boundaries that exist from bootstrap on and are never merged away.
//!
//! Released clients loop or stop early if a scan has no boundary at or above its end. The raw and
//! transactional edges of the keyspace DEFAULT (ID 0) are therefore boundaries, as is a sentinel
//! near the end of the key space.

use crate::bounds::OwnedBounds;
use crate::routing::RoutingKey;

/// The user keys whose encodings are the boundaries, in order.
const EDGES: [&[u8]; 5] = [
    b"r\x00\x00\x00",
    b"r\x00\x00\x01",
    b"x\x00\x00\x00",
    b"x\x00\x00\x01",
    &[0xFF; 8],
];

/// Returns the bootstrap boundaries, in order.
pub fn bootstrap_edges() -> [RoutingKey; 5] {
    EDGES.map(RoutingKey::of_encoded)
}

/// Returns the bounds of the six initial regions, in order. They cover the whole key space.
pub fn bootstrap_regions() -> [OwnedBounds; 6] {
    let [a, b, c, d, e] = bootstrap_edges().map(RoutingKey::into_bytes);
    let bounds = |start: &[u8], end: &[u8]| OwnedBounds {
        start: start.to_vec(),
        end: end.to_vec(),
    };
    [
        bounds(&[], &a),
        bounds(&a, &b),
        bounds(&b, &c),
        bounds(&c, &d),
        bounds(&d, &e),
        bounds(&e, &[]),
    ]
}

/// Returns whether a stored boundary is a bootstrap boundary.
pub fn is_bootstrap_edge(boundary: &[u8]) -> bool {
    bootstrap_edges()
        .iter()
        .any(|edge| edge.as_bytes() == boundary)
}
