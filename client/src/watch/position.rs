//! Positions, and their stored form.
//!
//! The bytes are a format byte, a protobuf message, and the XXH3 of both as eight big-endian bytes.
//! The text is their URL-safe Base64, without padding.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use prost::Message;
use tinykv_keys::Bounds;
use tinykv_proto::feed::{self, Family};
use xxhash_rust::xxh3::xxh3_64;

use super::WatchError;
use super::cursor::{Cursor, covered_range};
use super::cursors::Progress;
use crate::range::prefix_end;
use crate::transaction::Keyspace;

/// The first byte of a position.
const FORMAT: u8 = 1;

/// A point in a change feed, with the range and options of its watch. Any process can resume from it.
///
/// Saving a position atomically with the results of its batch processes each change exactly once.
/// Saving it after them processes each change at least once.
///
/// `Display` and `FromStr` use one line of text. Its length grows with the number of watched
/// regions. It contains keys, but no values or credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    pub(super) header: Header,
    pub(super) progress: Progress,
}

/// The part of a position that does not change during a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// The cluster's ID; 0 if the client found its routes without placement.
    pub(super) cluster_id: u64,
    pub(super) keys: Keys,
    pub(super) keys_only: bool,
    /// The interval between confirmations or resolved timestamps; never 0.
    pub(super) interval_ms: Option<u32>,
}

/// The keys that a client reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Keys {
    pub(super) family: Family,
    pub(super) keyspace: Keyspace,
}

/// The fields of [`Header`] and [`Progress`] as they are stored.
#[derive(Message)]
struct StoredPosition {
    #[prost(uint64, tag = "1")]
    cluster_id: u64,
    #[prost(int32, tag = "2")]
    family: i32,
    #[prost(bytes = "bytes", tag = "3")]
    keyspace_prefix: Bytes,
    #[prost(bool, tag = "4")]
    keys_only: bool,
    #[prost(uint32, tag = "5")]
    interval_ms: u32,
    #[prost(message, repeated, tag = "6")]
    cursors: Vec<feed::Cursor>,
    #[prost(bytes = "bytes", optional, tag = "7")]
    unlisted: Option<Bytes>,
    #[prost(uint64, tag = "8")]
    resolved_min: u64,
}

impl Position {
    /// Returns the first watched key and the exclusive end. An empty end means unbounded.
    pub fn range(&self) -> (Bytes, Bytes) {
        let range = covered_range(&self.progress.cursors).expect("a position is valid");
        let keyspace = &self.header.keys.keyspace;
        let own = |bound| keyspace.strip_bound_prefix(Bytes::copy_from_slice(bound));
        (own(range.start), own(range.end))
    }

    /// Returns whether the watched keys are transactional.
    pub fn is_transactional(&self) -> bool {
        self.header.keys.family == Family::Transactional
    }

    /// Returns whether some current values are still to be delivered. See
    /// [`Watch::with_values`](super::Watch::with_values).
    pub fn is_listing(&self) -> bool {
        self.progress.unlisted.is_some()
    }

    /// Encodes the position, with a checksum.
    pub fn to_bytes(&self) -> Vec<u8> {
        let Position { header, progress } = self;
        let stored = StoredPosition {
            cluster_id: header.cluster_id,
            family: header.keys.family.into(),
            keyspace_prefix: header.keys.keyspace.prefix.clone(),
            keys_only: header.keys_only,
            interval_ms: header.interval_ms.unwrap_or(0),
            cursors: progress.cursors.iter().map(feed::Cursor::from).collect(),
            unlisted: progress.unlisted.clone(),
            resolved_min: progress.resolved_min,
        };
        let mut bytes = vec![FORMAT];
        bytes.extend(stored.encode_to_vec());
        bytes.extend(xxh3_64(&bytes).to_be_bytes());
        bytes
    }

    /// Decodes the result of [`Position::to_bytes`].
    ///
    /// # Errors
    /// Returns [`WatchError::DamagedPosition`] for any other bytes.
    pub fn from_bytes(bytes: &[u8]) -> Result<Position, WatchError> {
        let position = Position::decode(bytes).filter(Position::is_valid);
        position.ok_or(WatchError::DamagedPosition)
    }

    fn decode(bytes: &[u8]) -> Option<Position> {
        let (content, checksum) = bytes.split_last_chunk()?;
        if xxh3_64(content) != u64::from_be_bytes(*checksum) {
            return None;
        }
        let stored = StoredPosition::decode(content.strip_prefix(&[FORMAT])?).ok()?;
        let prefix = stored.keyspace_prefix;
        Some(Position {
            header: Header {
                cluster_id: stored.cluster_id,
                keys: Keys {
                    family: Family::try_from(stored.family).ok()?,
                    keyspace: Keyspace { prefix },
                },
                keys_only: stored.keys_only,
                interval_ms: (stored.interval_ms != 0).then_some(stored.interval_ms),
            },
            progress: Progress {
                cursors: stored.cursors.iter().map(Cursor::from).collect(),
                unlisted: stored.unlisted,
                resolved_min: stored.resolved_min,
            },
        })
    }

    fn is_valid(&self) -> bool {
        let prefix = &self.header.keys.keyspace.prefix;
        let unlisted = self.progress.unlisted.as_ref();
        covered_range(&self.progress.cursors).is_some_and(|range| {
            Bounds::new(prefix, &prefix_end(prefix)).encloses(&range)
                && unlisted.is_none_or(|key| range.contains(key))
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(self.to_bytes()))
    }
}

/// Ignores surrounding whitespace, such as the newline at the end of a file.
impl FromStr for Position {
    type Err = WatchError;

    fn from_str(text: &str) -> Result<Position, WatchError> {
        let bytes = URL_SAFE_NO_PAD.decode(text.trim());
        Position::from_bytes(&bytes.map_err(|_| WatchError::DamagedPosition)?)
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.family, &self.keyspace.prefix[..]) {
            (Family::Raw, _) => f.write_str("raw keys"),
            (Family::Transactional, &[_, high, middle, low]) => {
                let id = u32::from_be_bytes([0, high, middle, low]);
                write!(f, "transactional keys of keyspace {id}")
            }
            (Family::Transactional, _) => f.write_str("transactional keys without a keyspace"),
        }
    }
}

#[cfg(test)]
mod tests;
