//! Routing keys, and their derivation from user keys.

use std::fmt;

use crate::memcomparable;

/// A point in the space that regions partition: a boundary, or the position of a key.
///
/// Routing keys are compared bytewise. A boundary may be any bytes; empty means unbounded and is
/// not a routing key. Only these constructors derive a routing key from a user key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RoutingKey(Vec<u8>);

impl RoutingKey {
    /// Wraps a stored boundary, or a routing key that a client has already encoded.
    pub fn from_stored(bytes: impl Into<Vec<u8>>) -> RoutingKey {
        RoutingKey(bytes.into())
    }

    /// Returns the routing key of a transactional key, or of a key with a keyspace prefix.
    ///
    /// The result is also the boundary at which a region is split before this key.
    pub fn of_encoded(user_key: &[u8]) -> RoutingKey {
        RoutingKey(memcomparable::encode(user_key))
    }

    /// Returns the boundary at which a region is split before a raw key without a keyspace:
    /// *raw(key)*.
    ///
    /// The boundary is the key itself. If the key happens to be a valid encoding, a zero byte is
    /// appended so that the boundary is not one. (Such a key is then the last one before the
    /// boundary.)
    pub fn cut_before_raw(key: &[u8]) -> RoutingKey {
        let mut bytes = Vec::with_capacity(key.len() + 1);
        bytes.extend_from_slice(key);
        if memcomparable::is_encoding(key) {
            bytes.push(0);
        }
        RoutingKey(bytes)
    }

    /// Returns the shortest boundary that is above `lower` and not above this one, which must be above
    /// `lower`. It has the first bytes of this boundary's user key, and is an encoding if this one is.
    ///
    /// All users see the bounds of all regions, and a key may be a secret, such as the id of a login.
    #[must_use]
    pub fn shortest_above(&self, lower: &[u8]) -> RoutingKey {
        let shorter = match memcomparable::decode(&self.0) {
            Some(key) => proper_prefixes(&key)
                .find(|it| memcomparable::compare(it, lower).is_gt())
                .map(RoutingKey::of_encoded),
            None => proper_prefixes(&self.0)
                .find(|it| *it > lower)
                .map(RoutingKey::cut_before_raw),
        };
        shorter.unwrap_or_else(|| self.clone())
    }

    /// Returns the bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Converts the routing key into its bytes.
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

impl AsRef<[u8]> for RoutingKey {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Formats the key with unprintable bytes as `\xNN`.
impl fmt::Display for RoutingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.escape_ascii().fmt(f)
    }
}

/// The kind of keys in a keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyspaceMode {
    /// Raw keys; their prefix begins with `r`.
    Raw,
    /// Transactional keys; their prefix begins with `x`.
    Transactional,
}

/// The keyspace of TinyKV's own short-lived records, such as the cursors of Redis's `SCAN`. It has
/// the highest possible ID and is never assigned to a client.
pub const INTERNAL_KEYSPACE: u32 = 0xFF_FFFF;

/// Returns the four-byte prefix of every key in a keyspace: the mode and the big-endian ID.
///
/// Returns `None` if the ID needs more than three bytes.
pub fn keyspace_prefix(mode: KeyspaceMode, keyspace: u32) -> Option<[u8; 4]> {
    let [0, high, middle, low] = keyspace.to_be_bytes() else {
        return None;
    };
    let mode = match mode {
        KeyspaceMode::Raw => b'r',
        KeyspaceMode::Transactional => b'x',
    };
    Some([mode, high, middle, low])
}

/// Adds the keyspace prefix to a key. Returns `None` if the ID needs more than three bytes.
pub fn prefixed_key(mode: KeyspaceMode, keyspace: u32, key: &[u8]) -> Option<Vec<u8>> {
    let prefix = keyspace_prefix(mode, keyspace)?;
    Some([&prefix, key].concat())
}

/// Returns the prefixes of a key that are neither empty nor the whole key, shortest first.
fn proper_prefixes(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    (1..key.len()).map(|length| &key[..length])
}
