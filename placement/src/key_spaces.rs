//! Names the key spaces in words, for both `tinykv-ctl` and the dashboard.
//!
//! The keyspace DEFAULT and Redis's numbered databases are ranges among the ordinary keys. Their
//! prefixes are binary, and users never type them. A new cluster has these regions after its
//! first one:
//!
//! | first key | name |
//! | --- | --- |
//! | `r\x00\x00\x00` | raw keyspace DEFAULT |
//! | `r\x00\x00\x01` | keys after r |
//! | `x\x00\x00\x00` | txn keyspace DEFAULT |
//! | `x\x00\x00\x01` | keys after x, Redis db 1-15 |
//! | eight times `\xff` | highest keys |

#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Serialize, Serializer};
use tinykv_keys::{
    Bounds, Database, KeyspaceMode, bootstrap_edges, is_bootstrap_edge, keyspace_prefix,
    memcomparable,
};

/// Maximum length of a key in a name. The rest is left out.
const KEY_BYTES_MAX: usize = 64;

const RAW_KEYSPACE: &str = "raw keyspace DEFAULT";
const TRANSACTIONAL_KEYSPACE: &str = "txn keyspace DEFAULT";

/// The name of a region's bound.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BoundName {
    /// The key space, in words.
    pub space: String,
    /// The key as a client of that space gives it; empty at the space's edge. JSON has it in hexadecimal.
    #[serde(serialize_with = "serialize_hex")]
    pub key: Bytes,
}

impl BoundName {
    fn new(space: impl Into<String>, key: &[u8]) -> BoundName {
        BoundName {
            space: space.into(),
            key: Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX)]),
        }
    }
}

/// Names the start and the end of a range of routing keys. An ordinary key needs no name.
pub fn name_bounds(start: &[u8], end: &[u8]) -> [Option<BoundName>; 2] {
    let after_x = if contains_databases(start, end) {
        "keys after x, Redis db 1-15"
    } else {
        "keys after x"
    };
    // An edge between a keyspace and the ordinary keys is named for the side that the range is on.
    let starts = [
        RAW_KEYSPACE,
        "keys after r",
        TRANSACTIONAL_KEYSPACE,
        after_x,
        "highest keys",
    ];
    let ends = [
        "keys after r",
        "end of keyspace",
        "keys after x",
        "end of keyspace",
        "highest keys",
    ];
    [(start, starts), (end, ends)].map(|(bound, edge_names)| {
        if !is_bootstrap_edge(bound) {
            return name_in_keyspace(bound).or_else(|| name_in_database(bound));
        }
        let edges = bootstrap_edges();
        let at = edges.iter().position(|it| it.as_bytes() == bound)?;
        Some(BoundName::new(edge_names[at], b""))
    })
}

/// Returns whether a range exists only for the key spaces: each bound is permanent, or repeats a
/// placement rule's prefix in the keyspace. The first region is not such a range.
pub fn is_built_in(start: &[u8], end: &[u8]) -> bool {
    // A split at a key of the keyspace gives a whole encoding, and a rule only the beginning of one.
    let is_automatic = |bound: &[u8]| {
        is_bootstrap_edge(bound)
            || (keyspace_of(bound).is_some() && !memcomparable::is_encoding(bound))
    };
    is_automatic(start) && (end.is_empty() || is_automatic(end))
}

fn contains_databases(start: &[u8], end: &[u8]) -> bool {
    let bounds = Bounds::new(start, end);
    // The functions follow the last database.
    bounds.contains_raw(Database::RESERVED) && bounds.contains_raw(Database::FUNCTIONS)
}

/// Returns the name of the keyspace that contains a bound, and the length of its prefix.
fn keyspace_of(bound: &[u8]) -> Option<(&'static str, usize)> {
    let modes = [
        (KeyspaceMode::Raw, RAW_KEYSPACE),
        (KeyspaceMode::Transactional, TRANSACTIONAL_KEYSPACE),
    ];
    modes.into_iter().find_map(|(mode, name)| {
        let prefix = keyspace_prefix(mode, 0)?;
        bound.starts_with(&prefix).then_some((name, prefix.len()))
    })
}

fn name_in_keyspace(bound: &[u8]) -> Option<BoundName> {
    let (space, prefix_bytes) = keyspace_of(bound)?;
    let key = memcomparable::decode(bound).unwrap_or_else(|| {
        // The beginning of an encoding has a marker after every eight bytes.
        let groups = bound.chunks(9).flat_map(|it| it.iter().take(8));
        groups.copied().collect()
    });
    Some(BoundName::new(space, key.get(prefix_bytes..)?))
}

fn name_in_database(bound: &[u8]) -> Option<BoundName> {
    if !bound.starts_with(Database::RESERVED) || memcomparable::is_encoding(bound) {
        return None;
    }
    if let Some(key) = bound.strip_prefix(Database::FUNCTIONS) {
        return Some(BoundName::new("Redis functions", key));
    }
    if let Some((database, key)) = Database::of(bound) {
        return Some(BoundName::new(format!("Redis db {database}"), key));
    }
    // A database's prefix ends with `/`, so its range ends with the next character.
    let (database, _) = Database::of(&[bound.strip_suffix(b"0")?, b"/"].concat())?;
    let space = format!("keys after Redis db {database}");
    Some(BoundName::new(space, b""))
}

fn serialize_hex<S: Serializer>(key: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&hex::encode(key))
}
