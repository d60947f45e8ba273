//! The ways in which a call names its keys.

use bytes::Bytes;
use tinykv_keys::memcomparable::{decode_bound, encode_prefix};
use tinykv_keys::{Bounds, KeySet, KeyspaceMode, OwnedBounds, escaped, prefix_end};

use super::{Admin, AdminError};

/// The kind of the keys in a call. A raw key and a transactional key with the same bytes can be in different
/// regions, usually if they are longer than eight bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// Both kinds. A split cuts for both, and [`Admin::find`] describes how other calls choose.
    Any,
    /// The keys of a [`RawClient`](crate::RawClient), and those of Redis clients.
    Raw,
    /// The keys of a [`TransactionClient`](crate::TransactionClient).
    Transactional,
}

/// Several regions, named by their keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Selection {
    /// A range of keys.
    Range {
        /// The first key.
        from: Bytes,
        /// The first key after the range; empty means unbounded.
        to: Bytes,
    },
    /// Single keys, in any order.
    Keys(Vec<Bytes>),
}

impl KeyKind {
    pub(super) fn of(set: KeySet) -> KeyKind {
        match set.mode() {
            KeyspaceMode::Raw => KeyKind::Raw,
            KeyspaceMode::Transactional => KeyKind::Transactional,
        }
    }
}

impl Selection {
    /// Selects all keys with a prefix.
    pub fn prefix(prefix: impl Into<Bytes>) -> Selection {
        let from = prefix.into();
        let to = prefix_end(&from).into();
        Selection::Range { from, to }
    }

    /// Selects the keys from `from` up to `to`, exclusive. An empty `to` means unbounded.
    pub fn range(from: impl Into<Bytes>, to: impl Into<Bytes>) -> Selection {
        let (from, to) = (from.into(), to.into());
        Selection::Range { from, to }
    }

    /// Selects single keys.
    pub fn keys(keys: impl IntoIterator<Item = impl Into<Bytes>>) -> Selection {
        Selection::Keys(keys.into_iter().map(Into::into).collect())
    }
}

impl Admin {
    /// Returns the sets of keys that a kind means for this handle, the raw one first.
    #[doc(hidden)]
    pub fn key_sets(&self, kind: KeyKind) -> Vec<KeySet> {
        let sets = [KeySet::RAW, KeySet::TRANSACTIONAL].map(|set| match self.keyspace {
            Some(id) => KeySet::in_keyspace(set.mode(), id).expect("an ID has three bytes"),
            None => set,
        });
        let is_meant = |set: &KeySet| kind == KeyKind::Any || kind == KeyKind::of(*set);
        sets.into_iter().filter(is_meant).collect()
    }
}

/// Returns a range of keys. Refuses one that ends before it starts, because an empty result would look like an
/// answer.
pub(super) fn checked_range<'a>(from: &'a [u8], to: &'a [u8]) -> Result<Bounds<'a>, AdminError> {
    if to.is_empty() || from <= to {
        return Ok(Bounds::new(from, to));
    }
    Err(AdminError::refused(format!(
        "the range ends before it starts: give the lower key first, as in `{}` to `{}`",
        escaped(to),
        escaped(from)
    )))
}

/// Returns routing keys that every region of the sets' keys from `from` to `to`, inclusive, overlaps.
pub(super) fn span(sets: &[KeySet], from: &[u8], to: &[u8]) -> OwnedBounds {
    let all = sets.iter().map(|set| set.surroundings(from, to));
    let union = all.reduce(|one, other| OwnedBounds {
        start: one.start.min(other.start),
        end: if one.end.is_empty() || other.end.is_empty() {
            Vec::new()
        } else {
            one.end.max(other.end)
        },
    });
    union.expect("a kind has a set")
}

/// Like [`span`], for single keys.
pub(super) fn span_of_keys(sets: &[KeySet], keys: &[Bytes]) -> OwnedBounds {
    let [first, last] =
        [keys.iter().min(), keys.iter().max()].map(|it| it.cloned().unwrap_or_default());
    span(sets, &first, &last)
}

/// Returns whether a stored boundary was made for a key in `range`, of one of the sets.
pub(super) fn begins_within(sets: &[KeySet], boundary: &[u8], range: &Bounds<'_>) -> bool {
    let decoded = decode_bound(boundary);
    sets.iter().any(|set| {
        if *set == KeySet::RAW {
            // A binary raw key can look encoded, so only the other set's presence decides against it.
            return (decoded.is_none() || sets.len() == 1) && range.contains(boundary);
        }
        // The cut of a short key is the key itself.
        let short = Some(boundary).filter(|it| encode_prefix(it) == *it);
        let key = decoded.as_deref().or(short);
        let key = key.and_then(|it| it.strip_prefix(&set.prefixed(&[])[..]));
        key.is_some_and(|it| range.contains(it))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_boundary_belongs_to_the_range_of_the_key_that_it_was_made_for() {
        let both = [KeySet::RAW, KeySet::TRANSACTIONAL];
        let keyspace = KeySet::in_keyspace(KeyspaceMode::Transactional, 0).expect("a small ID");
        for (from, to, inside, outside) in [
            ("tenants/", "tenants/3", "tenants/2", "tenants/7"),
            ("tenants/3", "tenants0", "tenants/7", "tenants/2"),
            ("a", "b", "a", "b"),
        ] {
            let range = Bounds::new(from.as_bytes(), to.as_bytes());
            let within = |sets: &[KeySet], set: KeySet, key: &str| {
                begins_within(sets, set.cut_before(key.as_bytes()).as_bytes(), &range)
            };
            for set in both {
                assert!(within(&both, set, inside) && within(&[set], set, inside));
                assert!(!within(&both, set, outside) && !within(&[keyspace], set, inside));
            }
            assert!(
                within(&[keyspace], keyspace, inside) && !within(&[keyspace], keyspace, outside)
            );
        }
    }
}
