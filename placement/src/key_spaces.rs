//! Names the key spaces in words, for both `tinykv-ctl` and the dashboard.
//!
//! The keyspace DEFAULT and Redis's numbered databases are ranges among the ordinary keys. Their
//! prefixes are binary, and users never type them. A new cluster has these regions after its
//! first one:
//!
//! | first key | name |
//! | --- | --- |
//! | `r\x00\x00\x00` | `<raw keyspace DEFAULT>` |
//! | `r\x00\x00\x01` | `<fixed> r` |
//! | `x\x00\x00\x00` | `<txn keyspace DEFAULT>` |
//! | `x\x00\x00\x01` | `<fixed> x` |
//! | eight times `\xff` | `<highest keys>` |
//!
//! The bound of a transactional key is encoded, and is named `<txn> KEY`.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Serialize, Serializer};
use tinykv_keys::{
    Database, KeyspaceMode, bootstrap_edges, is_bootstrap_edge, keyspace_prefix, memcomparable,
};

/// Maximum length of a key in a name. The rest is left out.
const KEY_BYTES_MAX: usize = 64;

const RAW_KEYSPACE: &str = "raw keyspace DEFAULT";
const TRANSACTIONAL_KEYSPACE: &str = "txn keyspace DEFAULT";
const HIGHEST_KEYS: &str = "highest keys";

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

/// Names the start and the end of a range of routing keys. A raw key needs no name.
pub fn name_bounds(start: &[u8], end: &[u8]) -> [Option<BoundName>; 2] {
    let fixed = |key: &[u8]| BoundName::new("fixed", key);
    let edge = |space: &str| BoundName::new(space, b"");
    // An edge between a keyspace and the ordinary keys is named for the side that the range is on.
    let start = match edge_number(start) {
        None => name_key(start),
        Some(0) => Some(edge(RAW_KEYSPACE)),
        Some(1) => Some(fixed(b"r")),
        Some(2) => Some(edge(TRANSACTIONAL_KEYSPACE)),
        Some(3) => Some(fixed(b"x")),
        Some(_) => Some(edge(HIGHEST_KEYS)),
    };
    let end = match edge_number(end) {
        None => name_key(end),
        Some(0) => Some(fixed(b"r")),
        Some(2) => Some(fixed(b"x")),
        Some(1 | 3) => Some(edge("end of keyspace")),
        Some(_) => Some(edge(HIGHEST_KEYS)),
    };
    [start, end]
}

/// Returns whether a range exists only for the key spaces, because both its bounds are permanent. The first
/// region is not such a range.
pub fn is_built_in(start: &[u8], end: &[u8]) -> bool {
    is_bootstrap_edge(start) && (end.is_empty() || is_bootstrap_edge(end))
}

/// Returns the position of a permanent bound among all five.
fn edge_number(bound: &[u8]) -> Option<usize> {
    let edges = bootstrap_edges();
    edges.iter().position(|it| it.as_bytes() == bound)
}

/// Names a bound that a split or a rule has made.
fn name_key(bound: &[u8]) -> Option<BoundName> {
    name_in_keyspace(bound)
        .or_else(|| name_in_database(bound))
        .or_else(|| Some(BoundName::new("txn", &memcomparable::decode_bound(bound)?)))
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
    let key = memcomparable::decode_bound(bound).unwrap_or_else(|| bound.to_vec());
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
