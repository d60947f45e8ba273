//! Where things stand in the one LSM tree of a store.
//!
//! The first byte of an engine key says what stands there ([`Kind`]). Kinds never meet: raw data
//! without keyspace, raw data of keyspaces and transactional data are ranges of their own, so the
//! data of a region is a handful of ranges ([`region_ranges`]), one of each kind.
//!
//! | first byte | then |
//! | --- | --- |
//! | `b` | a transactional key and a transaction: the long value that this one wrote |
//! | `g` | a transactional key and a transaction: its long value has been replaced |
//! | `h` | kept free, for a history of raw keys |
//! | `k` | a raw key under the prefix of its keyspace |
//! | `l` | a transactional key: its lock |
//! | `m` | region id (8 bytes, big-endian, 0 for the store itself), what it is (1 byte) |
//! | `p` | a raw key without keyspace: its lock |
//! | `q` | a raw key without keyspace: the record of the transaction whose primary key it is |
//! | `r` | a raw key without keyspace |
//! | `v` | a transactional key: its newest committed version |
//! | `w` | a transactional key and a transaction: what became of this one there |
//!
//! "A key and a transaction" is the key, encoded, and the transaction's start timestamp, inverted (8
//! bytes, big-endian). The key is encoded because what stands behind it needs an end that sorts;
//! younger transactions come first. Transactional keys stand under the prefix of their keyspace, if
//! any, so a key `x\0\0\0k` without keyspace is the key `k` of keyspace 0.
//!
//! What a decision about a key and a transaction needs stands at keys that can be named beforehand:
//! the lock, the newest version, and what became of the transaction. No decision has to search.

mod transactional;

use crate::bounds::{Asker, Bounds, OwnedBounds};
use crate::memcomparable;
use crate::routing::RoutingKey;

pub use transactional::{body, gone, lock, newest, past, records, user_key_and_start};

/// What stands at an engine key: its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Kind {
    /// A long value of a transactional key.
    Body = b'b',
    /// Until when a long value was the newest.
    Gone = b'g',
    /// Raw data of a keyspace.
    KeyspaceRaw = b'k',
    /// The lock of a transactional key.
    Lock = b'l',
    /// What the store itself remembers.
    Meta = b'm',
    /// The lock of a raw key without keyspace.
    RawLock = b'p',
    /// The record that decides a transaction on raw keys of several regions.
    RawRecord = b'q',
    /// Raw data without keyspace.
    Raw = b'r',
    /// The newest committed version of a transactional key.
    Newest = b'v',
    /// What became of a transaction on a key, if the newest version does not say it.
    Past = b'w',
}

impl Kind {
    /// Kinds that hold the data of regions, in the order of their ranges.
    pub const DATA: [Kind; 9] = [
        Kind::Body,
        Kind::Gone,
        Kind::KeyspaceRaw,
        Kind::Lock,
        Kind::RawLock,
        Kind::RawRecord,
        Kind::Raw,
        Kind::Newest,
        Kind::Past,
    ];

    /// The kind of an engine key; `None` if there is no such kind, or the key is empty.
    pub fn of(engine_key: &[u8]) -> Option<Kind> {
        match engine_key.first()? {
            b'b' => Some(Kind::Body),
            b'g' => Some(Kind::Gone),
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

    /// The range of everything of this kind.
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
    /// Whether an engine key lies in the range.
    pub fn contains(&self, engine_key: &[u8]) -> bool {
        self.start.as_slice() <= engine_key && engine_key < self.end.as_slice()
    }
}

/// Where a raw key without keyspace stands.
pub fn raw(key: &[u8]) -> Vec<u8> {
    tagged(Kind::Raw, key)
}

/// Where the lock of a raw key stands.
pub fn raw_lock(key: &[u8]) -> Vec<u8> {
    tagged(Kind::RawLock, key)
}

/// Where the record of the transaction stands that has this raw key as its primary.
pub fn raw_record(key: &[u8]) -> Vec<u8> {
    tagged(Kind::RawRecord, key)
}

/// Where a raw key stands that carries the prefix of its keyspace.
pub fn keyspace_raw(prefixed_key: &[u8]) -> Vec<u8> {
    tagged(Kind::KeyspaceRaw, prefixed_key)
}

/// The user key of raw data, with or without keyspace, of a lock or of a newest version; `None` for
/// other kinds.
pub fn user_key(engine_key: &[u8]) -> Option<&[u8]> {
    match Kind::of(engine_key)? {
        Kind::Raw
        | Kind::RawLock
        | Kind::RawRecord
        | Kind::KeyspaceRaw
        | Kind::Lock
        | Kind::Newest => Some(&engine_key[1..]),
        Kind::Meta | Kind::Past | Kind::Body | Kind::Gone => None,
    }
}

/// What is remembered about a region beside its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum RegionMeta {
    /// Its id, bounds, epoch and peers.
    Descriptor = 1,
    /// What its state machine carries on beside data, such as its time.
    ApplyState = 2,
}

/// Where something about a region stands. The region's id is never 0.
pub fn region_meta(region_id: u64, what: RegionMeta) -> [u8; 10] {
    meta(region_id, what as u8)
}

/// The region and the thing about it that stand at an engine key; `None` if it is another key.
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

/// Everything that is remembered about a region beside its data.
pub fn region_meta_range(region_id: u64) -> EngineRange {
    EngineRange {
        start: meta(region_id, 0).to_vec(),
        end: meta(region_id, u8::MAX).to_vec(),
    }
}

/// The range of one kind of data of a region with these stored bounds; `None` if it can hold no
/// key. For [`Kind::Meta`] there is none.
pub fn region_range(kind: Kind, bounds: &Bounds<'_>) -> Option<EngineRange> {
    let seen = match kind {
        Kind::Meta => return None,
        Kind::Raw | Kind::RawLock | Kind::RawRecord => bounds.seen_by(Asker::Raw)?,
        Kind::Past | Kind::Body | Kind::Gone => bounds.seen_by(Asker::Encoded)?,
        Kind::KeyspaceRaw | Kind::Lock | Kind::Newest => {
            let OwnedBounds { start, end } = bounds.seen_by(Asker::Encoded)?;
            OwnedBounds {
                start: decode_bound(&start),
                end: decode_bound(&end),
            }
        }
    };
    let end = match seen.end.as_slice() {
        [] => kind.range().end,
        end => tagged(kind, end),
    };
    Some(EngineRange {
        start: tagged(kind, &seen.start),
        end,
    })
}

/// The ranges that hold the data of a region with these stored bounds, in order.
pub fn region_ranges(bounds: &Bounds<'_>) -> Vec<EngineRange> {
    Kind::DATA
        .iter()
        .filter_map(|kind| region_range(*kind, bounds))
        .collect()
}

/// The boundary before the key that stands at an engine key: where a region is split so that this
/// key is the first of the part above. Everything about a key stays together. `None` for keys that
/// no region holds.
pub fn boundary_before(engine_key: &[u8]) -> Option<RoutingKey> {
    let (kind, key) = (Kind::of(engine_key)?, engine_key.get(1..)?);
    match kind {
        Kind::Meta => None,
        Kind::Raw | Kind::RawLock | Kind::RawRecord => Some(RoutingKey::cut_before_raw(key)),
        Kind::KeyspaceRaw | Kind::Lock | Kind::Newest => Some(RoutingKey::of_encoded(key)),
        Kind::Past | Kind::Body | Kind::Gone => {
            let (encoded, _start) = key.split_last_chunk::<8>()?;
            memcomparable::is_encoding(encoded).then(|| RoutingKey::from_stored(encoded))
        }
    }
}

/// A key behind its kind.
fn tagged(kind: Kind, key: &[u8]) -> Vec<u8> {
    let mut engine_key = Vec::with_capacity(key.len() + 1);
    engine_key.push(kind as u8);
    engine_key.extend_from_slice(key);
    engine_key
}

/// A key of [`Kind::Meta`].
fn meta(id: u64, what: u8) -> [u8; 10] {
    let mut engine_key = [0; 10];
    engine_key[0] = Kind::Meta as u8;
    engine_key[1..9].copy_from_slice(&id.to_be_bytes());
    engine_key[9] = what;
    engine_key
}

/// Decodes a bound in the encoded view; no bound stays no bound.
///
/// An end that is the encoding of the empty key would decode to "no bound". It cannot occur:
/// nothing lies below it, so the range is empty in the encoded view and was left out.
fn decode_bound(bound: &[u8]) -> Vec<u8> {
    if bound.is_empty() {
        return Vec::new();
    }
    memcomparable::decode(bound).expect("the encoded view of a bound is an encoding")
}
