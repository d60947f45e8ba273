//! The key layout of a store's single LSM tree.
//!
//! The first byte of an engine key identifies its [`Kind`]. Kinds never overlap: raw data without a
//! keyspace, raw data of keyspaces and transactional data each have their own ranges. A region's
//! data therefore consists of one range per kind ([`region_ranges`]).
//!
//! | first byte | rest of the key: value |
//! | --- | --- |
//! | `b` | a transactional key and a transaction: the long value that the transaction wrote |
//! | `e` | a raw key without keyspace, a generation and a number: a page of its collection |
//! | `g` | a transactional key and a transaction: a marker that its long value was replaced |
//! | `h` | a family of keys, an anchor and a mark: a record of a journal. It has no [`Kind`] |
//! | `i` | a raw key without keyspace and a call's id: the call's receipt |
//! | `k` | a raw key with its keyspace prefix |
//! | `l` | a transactional key: its lock |
//! | `m` | region id (8 bytes, big-endian, 0 for the store itself), record type (1 byte) |
//! | `p` | a raw key without keyspace: its lock |
//! | `q` | a raw key without keyspace: the record of the transaction whose primary key it is |
//! | `r` | a raw key without keyspace |
//! | `v` | a transactional key: its newest committed version |
//! | `w` | a transactional key and a transaction: the transaction's outcome on that key |
//!
//! "A key and a transaction" is the encoded key followed by the transaction's inverted start
//! timestamp (8 bytes, big-endian). The encoding terminates the key without changing its order, and
//! the inversion sorts younger transactions first. Transactional keys include their keyspace
//! prefix, if any, so the key `x\0\0\0k` without a keyspace is the key `k` of keyspace 0.
//!
//! A decision about a key and a transaction needs only point lookups, never a search: the lock, the
//! newest version and the transaction's outcome all have engine keys that are known in advance.

mod attached;
mod transactional;

use crate::bounds::{Bounds, KeyView, OwnedBounds};
use crate::memcomparable;
use crate::routing::RoutingKey;

pub use attached::{attached_key, attached_numbers, page, receipt};
pub use transactional::{body, gone, lock, newest, past, records, user_key_and_start};

/// The kind of an engine key, stored as its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Kind {
    /// A long value of a transactional key.
    Body = b'b',
    /// A page of a collection.
    Page = b'e',
    /// The time at which a long value was replaced.
    Gone = b'g',
    /// The receipt of a call.
    Receipt = b'i',
    /// Raw data of a keyspace.
    KeyspaceRaw = b'k',
    /// The lock of a transactional key.
    Lock = b'l',
    /// The store's own metadata.
    Meta = b'm',
    /// The lock of a raw key without keyspace.
    RawLock = b'p',
    /// The record that decides a transaction on raw keys of several regions.
    RawRecord = b'q',
    /// Raw data without keyspace.
    Raw = b'r',
    /// The newest committed version of a transactional key.
    Newest = b'v',
    /// A transaction's outcome on a key, unless the newest version records it.
    Past = b'w',
}

impl Kind {
    /// Kinds that hold the data of regions, in the order of their ranges.
    pub const DATA: [Kind; 11] = [
        Kind::Body,
        Kind::Page,
        Kind::Gone,
        Kind::Receipt,
        Kind::KeyspaceRaw,
        Kind::Lock,
        Kind::RawLock,
        Kind::RawRecord,
        Kind::Raw,
        Kind::Newest,
        Kind::Past,
    ];

    /// Returns the kind of an engine key, or `None` if the key is empty or its kind is unknown.
    pub fn of(engine_key: &[u8]) -> Option<Kind> {
        match engine_key.first()? {
            b'b' => Some(Kind::Body),
            b'e' => Some(Kind::Page),
            b'g' => Some(Kind::Gone),
            b'i' => Some(Kind::Receipt),
            b'k' => Some(Kind::KeyspaceRaw),
            b'l' => Some(Kind::Lock),
            b'm' => Some(Kind::Meta),
            b'p' => Some(Kind::RawLock),
            b'q' => Some(Kind::RawRecord),
            b'r' => Some(Kind::Raw),
            b'v' => Some(Kind::Newest),
            b'w' => Some(Kind::Past),
            _ => None,
        }
    }

    /// Returns the range of all engine keys of this kind.
    pub fn range(self) -> EngineRange {
        let first = self as u8;
        EngineRange {
            start: vec![first],
            end: vec![first + 1],
        }
    }
}

/// A range of engine keys; both ends are always present.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EngineRange {
    /// The first engine key.
    pub start: Vec<u8>,
    /// The first engine key after the range.
    pub end: Vec<u8>,
}

impl EngineRange {
    /// Returns whether the range contains an engine key.
    pub fn contains(&self, engine_key: &[u8]) -> bool {
        self.start.as_slice() <= engine_key && engine_key < self.end.as_slice()
    }
}

/// Returns the engine key of a raw key without a keyspace.
pub fn raw(key: &[u8]) -> Vec<u8> {
    tagged_key(Kind::Raw, key)
}

/// Returns the engine key of a raw key's lock.
pub fn raw_lock(key: &[u8]) -> Vec<u8> {
    tagged_key(Kind::RawLock, key)
}

/// Returns the engine key of the transaction record whose primary is this raw key.
pub fn raw_record(key: &[u8]) -> Vec<u8> {
    tagged_key(Kind::RawRecord, key)
}

/// Returns the engine key of a raw key that includes its keyspace prefix.
pub fn keyspace_raw(prefixed_key: &[u8]) -> Vec<u8> {
    tagged_key(Kind::KeyspaceRaw, prefixed_key)
}

/// Returns the user key in an engine key, or `None` for metadata and keys that hold it encoded.
pub fn user_key(engine_key: &[u8]) -> Option<&[u8]> {
    match Kind::of(engine_key)? {
        Kind::Raw
        | Kind::RawLock
        | Kind::RawRecord
        | Kind::KeyspaceRaw
        | Kind::Lock
        | Kind::Newest => Some(&engine_key[1..]),
        Kind::Meta | Kind::Past | Kind::Body | Kind::Gone | Kind::Page | Kind::Receipt => None,
    }
}

/// The type of a region's metadata record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum RegionMeta {
    /// The region's ID, bounds, epoch and peers.
    Descriptor = 1,
    /// The state machine's state other than its data, such as its time.
    ApplyState = 2,
}

/// Returns the engine key of a region's metadata record. The region ID is never 0.
pub fn region_meta(region_id: u64, what: RegionMeta) -> [u8; 10] {
    meta_key(region_id, what as u8)
}

/// Parses the engine key of a region's metadata record. Returns `None` for any other key.
pub fn parse_region_meta(engine_key: &[u8]) -> Option<(u64, RegionMeta)> {
    let (&[kind], rest) = engine_key.split_first_chunk::<1>()?;
    let (id, what) = rest.split_first_chunk::<8>()?;
    let what = match what {
        [1] => RegionMeta::Descriptor,
        [2] => RegionMeta::ApplyState,
        _ => return None,
    };
    let id = u64::from_be_bytes(*id);
    (kind == Kind::Meta as u8 && id != 0).then_some((id, what))
}

/// Returns the range of all metadata records of a region.
pub fn region_meta_range(region_id: u64) -> EngineRange {
    EngineRange {
        start: meta_key(region_id, 0).to_vec(),
        end: meta_key(region_id, u8::MAX).to_vec(),
    }
}

/// Returns the range of one kind of data of a region with these stored bounds. Returns `None` if
/// the range can hold no key, and for [`Kind::Meta`].
pub fn region_range(kind: Kind, bounds: &Bounds<'_>) -> Option<EngineRange> {
    let seen = match kind {
        Kind::Meta => return None,
        Kind::Raw | Kind::RawLock | Kind::RawRecord => bounds.seen_by(KeyView::Raw)?,
        Kind::Page | Kind::Receipt => {
            let OwnedBounds { start, end } = bounds.seen_by(KeyView::Raw)?;
            OwnedBounds {
                start: encode_bound(&start),
                end: encode_bound(&end),
            }
        }
        Kind::Past | Kind::Body | Kind::Gone => bounds.seen_by(KeyView::Encoded)?,
        Kind::KeyspaceRaw | Kind::Lock | Kind::Newest => {
            let OwnedBounds { start, end } = bounds.seen_by(KeyView::Encoded)?;
            OwnedBounds {
                start: decode_bound(&start),
                end: decode_bound(&end),
            }
        }
    };
    let end = match seen.end.as_slice() {
        [] => kind.range().end,
        end => tagged_key(kind, end),
    };
    Some(EngineRange {
        start: tagged_key(kind, &seen.start),
        end,
    })
}

/// Returns the ranges that hold the data of a region with these stored bounds, in order.
pub fn region_ranges(bounds: &Bounds<'_>) -> Vec<EngineRange> {
    Kind::DATA
        .iter()
        .filter_map(|kind| region_range(*kind, bounds))
        .collect()
}

/// Returns the ranges that hold the records of all user keys with a prefix, in order.
pub fn prefix_ranges(prefix: &[u8]) -> [EngineRange; Kind::DATA.len()] {
    let end = crate::prefix_end(prefix);
    Kind::DATA.map(|kind| {
        let bound = |key: &[u8]| match user_key(&[kind as u8]) {
            Some(_) => tagged_key(kind, key),
            None => tagged_key(kind, &encode_bound(key)),
        };
        EngineRange {
            start: bound(prefix),
            end: if end.is_empty() {
                kind.range().end
            } else {
                bound(&end)
            },
        }
    })
}

/// Returns the boundary at which to split a region so that this engine key's user key starts the
/// upper part. All records of a user key stay together. Returns `None` for keys that no region
/// holds.
pub fn boundary_before(engine_key: &[u8]) -> Option<RoutingKey> {
    let (kind, key) = (Kind::of(engine_key)?, engine_key.get(1..)?);
    match kind {
        Kind::Meta => None,
        Kind::Raw | Kind::RawLock | Kind::RawRecord => Some(RoutingKey::cut_before_raw(key)),
        Kind::Page | Kind::Receipt => Some(RoutingKey::cut_before_raw(&attached_key(engine_key)?)),
        Kind::KeyspaceRaw | Kind::Lock | Kind::Newest => Some(RoutingKey::of_encoded(key)),
        Kind::Past | Kind::Body | Kind::Gone => {
            let (encoded, _start) = key.split_last_chunk::<8>()?;
            memcomparable::is_encoding(encoded).then(|| RoutingKey::from_stored(encoded))
        }
    }
}

/// Prefixes a key with its kind.
fn tagged_key(kind: Kind, key: &[u8]) -> Vec<u8> {
    let mut engine_key = Vec::with_capacity(key.len() + 1);
    engine_key.push(kind as u8);
    engine_key.extend_from_slice(key);
    engine_key
}

/// Builds a key of [`Kind::Meta`].
fn meta_key(id: u64, what: u8) -> [u8; 10] {
    let mut engine_key = [0; 10];
    engine_key[0] = Kind::Meta as u8;
    engine_key[1..9].copy_from_slice(&id.to_be_bytes());
    engine_key[9] = what;
    engine_key
}

/// Encodes a bound of the raw view. An empty bound stays empty.
fn encode_bound(bound: &[u8]) -> Vec<u8> {
    match bound {
        [] => Vec::new(),
        bound => memcomparable::encode(bound),
    }
}

/// Decodes a bound in the encoded view. An empty bound stays empty.
///
/// An end equal to the encoding of the empty key would decode to "unbounded". This cannot occur: no
/// encoding sorts below it, so such a range is empty in the encoded view and was already omitted.
fn decode_bound(bound: &[u8]) -> Vec<u8> {
    if bound.is_empty() {
        return Vec::new();
    }
    memcomparable::decode(bound).expect("the encoded view of a bound is an encoding")
}
