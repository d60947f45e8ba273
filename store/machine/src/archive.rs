//! The layout of the journal from which an archive is written.
//!
//! ```text
//! engine key = 'h' 2 anchor:memcomparable version:u64 index:u64 part:u32
//! ```
//!
//! The *anchor* is the first routing key of the region that wrote the record. Records belong to the
//! region that contains their anchor, so splits and merges move none.

use bytes::{BufMut, Bytes};
use tinykv_command::archive::LogPosition;
use tinykv_keys::engine::{self, Kind};
use tinykv_keys::{Bounds, memcomparable};
use tinykv_lsm::{LsmError, Snapshot};
use tinykv_replica::KeyRange;

use crate::space;

const PREFIX: [u8; 2] = [b'h', 2];

/// The length of a key's version, index and part.
const SUFFIX_LEN: usize = 20;

/// Returns whether an engine key is that of a record.
pub fn is_record(engine_key: &[u8]) -> bool {
    engine_key.starts_with(&PREFIX)
}

/// Returns whether an archive has the writes of an engine key.
pub fn is_archived(engine_key: &[u8]) -> bool {
    !matches!(
        Kind::of(engine_key),
        None | Some(Kind::Meta | Kind::Receipt)
    )
}

/// Returns the engine ranges that an archive has for some routing keys, in order.
pub fn archived_ranges(bounds: &Bounds<'_>) -> impl Iterator<Item = KeyRange> + use<> {
    engine::region_ranges(bounds)
        .into_iter()
        .filter(|it| is_archived(&it.start))
        .map(space::key_range)
}

/// Returns the engine range of the records that are anchored within `bounds`.
pub fn range(bounds: &Bounds<'_>) -> KeyRange {
    let end = match bounds.end {
        [] => vec![PREFIX[0], PREFIX[1] + 1],
        end => anchor_prefix(end),
    };
    KeyRange {
        start: anchor_prefix(bounds.start).into(),
        end: end.into(),
    }
}

/// Returns the engine range of an anchor's records after one position, up to and including another.
pub fn between(anchor: &[u8], after: LogPosition, last: LogPosition) -> KeyRange {
    let [start, end] = [after, last].map(|it| record_key(anchor, it, u32::MAX));
    KeyRange { start, end }
}

/// Returns the anchors within `bounds` that have records, each with the position of its first.
pub fn anchors(
    snapshot: &Snapshot,
    bounds: &Bounds<'_>,
) -> Result<Vec<(Bytes, LogPosition)>, LsmError> {
    let (range, mut found) = (range(bounds), Vec::new());
    let mut iter = snapshot.iter(&range.start, &range.end)?;
    iter.next()?;
    while iter.valid() {
        let (anchor, first) = (anchor_of(iter.key()), position_of(iter.key()));
        iter.seek(&[&anchor_prefix(&anchor)[..], &[u8::MAX]].concat())?;
        found.push((anchor, first));
    }
    Ok(found)
}

/// Returns the anchor in a record's key.
pub fn anchor_of(key: &[u8]) -> Bytes {
    let anchor = memcomparable::decode(&key[PREFIX.len()..key.len() - SUFFIX_LEN]);
    anchor.expect("only records have this prefix").into()
}

/// Returns the position in a record's key.
pub fn position_of(key: &[u8]) -> LogPosition {
    let (numbers, _part) = key[key.len() - SUFFIX_LEN..].as_chunks();
    let [version, index] = [numbers[0], numbers[1]].map(u64::from_be_bytes);
    LogPosition { version, index }
}

pub(crate) fn record_key(anchor: &[u8], position: LogPosition, part: u32) -> Bytes {
    let mut key = anchor_prefix(anchor);
    key.put_u64(position.version);
    key.put_u64(position.index);
    key.put_u32(part);
    key.into()
}

fn anchor_prefix(anchor: &[u8]) -> Vec<u8> {
    let mut key =
        Vec::with_capacity(PREFIX.len() + memcomparable::encoded_len(anchor.len()) + SUFFIX_LEN);
    key.extend_from_slice(&PREFIX);
    memcomparable::encode_into(anchor, &mut key);
    key
}
