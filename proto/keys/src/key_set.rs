//! The sets of user keys that share the regions, and the place of a key of each set.
//!
//! The same bytes are in different places as a raw key and as a transactional one, unless they are at
//! most eight bytes long. Every tool that finds or splits a region by a user's key asks this module.

use crate::bounds::{Bounds, KeyView, OwnedBounds, prefix_end};
use crate::memcomparable;
use crate::routing::{KeyspaceMode, RoutingKey, keyspace_prefix};

/// The raw or the transactional keys, of one keyspace or of none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeySet {
    mode: KeyspaceMode,
    /// The prefix that the keyspace gives these keys.
    prefix: Option<[u8; 4]>,
}

impl KeySet {
    /// The raw keys without a keyspace.
    pub const RAW: KeySet = KeySet {
        mode: KeyspaceMode::Raw,
        prefix: None,
    };

    /// The transactional keys without a keyspace.
    pub const TRANSACTIONAL: KeySet = KeySet {
        mode: KeyspaceMode::Transactional,
        prefix: None,
    };

    /// Returns the keys of one kind in a keyspace, or `None` if the ID needs more than three bytes.
    pub fn in_keyspace(mode: KeyspaceMode, keyspace: u32) -> Option<KeySet> {
        let prefix = Some(keyspace_prefix(mode, keyspace)?);
        Some(KeySet { mode, prefix })
    }

    /// Returns the kind of the keys.
    pub fn mode(self) -> KeyspaceMode {
        self.mode
    }

    /// Returns a key behind the prefix of its keyspace, if it has one.
    pub fn prefixed(self, key: &[u8]) -> Vec<u8> {
        [self.prefix.as_slice().as_flattened(), key].concat()
    }

    /// Returns whether a region with these bounds holds `key`.
    pub fn contains(self, region: &Bounds<'_>, key: &[u8]) -> bool {
        if self == KeySet::RAW {
            region.contains_raw(key)
        } else {
            region.contains_encoded(&self.prefixed(key))
        }
    }

    /// Returns the boundary of a region whose first key of this set is `key`.
    ///
    /// An encoded key is cut where a placement rule for that prefix begins, so that a split and a rule
    /// share their boundary. A raw key that is itself a valid encoding cannot begin a region: see
    /// [`RoutingKey::cut_before_raw`].
    pub fn cut_before(self, key: &[u8]) -> RoutingKey {
        if self == KeySet::RAW {
            return RoutingKey::cut_before_raw(key);
        }
        let key = self.prefixed(key);
        // Without its marker, a key that ends in zero bytes is equal to the shorter key and its padding.
        if key.ends_with(&[0]) {
            RoutingKey::of_encoded(&key)
        } else {
            RoutingKey::from_stored(memcomparable::encode_prefix(&key))
        }
    }

    /// Returns whether a stored boundary divides the keys of this set as a cut before `key` would.
    pub fn begins_at(self, boundary: &[u8], key: &[u8]) -> bool {
        if self == KeySet::RAW {
            RoutingKey::cut_before_raw(boundary) == RoutingKey::cut_before_raw(key)
        } else {
            memcomparable::compare(&self.prefixed(key), &memcomparable::ceiling(boundary)).is_eq()
        }
    }

    /// Returns the routing keys around the keys from `from` up to and including `to`. An empty `to` means the
    /// end of the set. Each region that holds such a key overlaps the result.
    pub fn surroundings(self, from: &[u8], to: &[u8]) -> OwnedBounds {
        let after = |key: Vec<u8>| [key, vec![0]].concat();
        if self == KeySet::RAW {
            // A raw key that equals an encoded boundary belongs to the region before it.
            let start = from[..from.len() - usize::from(memcomparable::is_encoding(from))].to_vec();
            let end = (!to.is_empty()).then(|| after(self.cut_before(to).into_bytes()));
            let end = end.unwrap_or_default();
            return OwnedBounds { start, end };
        }
        let end = match (to, self.prefix) {
            ([], None) => Vec::new(),
            ([], Some(prefix)) => memcomparable::encode(&prefix_end(&prefix)),
            _ => after(memcomparable::encode(&self.prefixed(to))),
        };
        let start = self.cut_before(from).into_bytes();
        OwnedBounds { start, end }
    }

    /// Returns the keys of this set that a region holds, as users give them, or `None` if it can hold none.
    pub fn keys_in(self, region: &Bounds<'_>) -> Option<OwnedBounds> {
        if self == KeySet::RAW {
            return region.seen_by(KeyView::Raw);
        }
        let seen = region.seen_by(KeyView::Encoded)?;
        let [start, end] = [seen.start, seen.end].map(|it| memcomparable::decode(&it));
        let (start, end) = (start.unwrap_or_default(), end.unwrap_or_default());
        let prefix = self.prefixed(&[]);
        let set_end = prefix_end(&prefix);
        let keys = Bounds::new(&start, &end).intersection(&Bounds::new(&prefix, &set_end));
        let strip = |key: &[u8]| key.strip_prefix(&prefix[..]).unwrap_or_default().to_vec();
        (!keys.is_empty()).then(|| OwnedBounds {
            start: strip(keys.start),
            end: strip(keys.end),
        })
    }
}
