//! The stored form of a raw value, and the time by which values expire.
//!
//! ```text
//! stored = flags:u8 [expires_at_ms:u64 little-endian, if flags bit 0] payload
//! ```
//!
//! The other bits of the flags byte are reserved; bit 1 is intended for a value version (eight
//! bytes after the expiry). A value with an unknown flag is rejected.
//!
//! Expiry uses placement time ([`PlacementTime`]), never a local wall clock. Each region replicates
//! the latest time it has seen. A value has expired once the region's time reaches `expires_at`.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use tinykv_transaction::RecordError;

const HAS_EXPIRY: u8 = 1;
const EXPIRY_LEN: usize = 8;

/// Milliseconds since the Unix epoch on the placement driver's clock, or 0 if unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlacementTime(pub u64);

impl PlacementTime {
    /// Returns the time `ms` milliseconds later, saturating on overflow.
    pub fn plus_ms(self, ms: u64) -> PlacementTime {
        PlacementTime(self.0.saturating_add(ms))
    }
}

impl fmt::Display for PlacementTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0)
    }
}

/// A decoded raw value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredValue {
    /// The region time at which the value expires, or `None` if it never expires.
    pub expires_at: Option<PlacementTime>,
    /// The bytes that the user stored.
    pub payload: Bytes,
}

/// An error decoding a stored value or record. Caused only by corruption that checksums missed, or
/// by data from a newer build.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The flags byte is missing, or the value is too short for the expiry that the flags indicate.
    #[error("a stored value of {0} bytes is cut short")]
    CutShort(usize),
    /// The value has unknown flags, so a newer build wrote it.
    #[error("a stored value has flags {0:#04x}, of which this build knows only {HAS_EXPIRY:#04x}")]
    Flags(u8),
    /// A record of an MVCC transaction cannot be decoded.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// A raw key's lock, or the record of its transaction, cannot be decoded.
    #[error("a stored lock cannot be read: {0}")]
    Lock(#[from] crate::CommandError),
}

impl StoredValue {
    /// Size of the header before the payload of a value without expiry, in bytes.
    pub const PLAIN_HEADER_LEN: usize = 1;

    /// Encodes a payload in the stored form, without expiry.
    pub fn encode_plain(payload: &[u8]) -> Bytes {
        let mut out = BytesMut::with_capacity(StoredValue::PLAIN_HEADER_LEN + payload.len());
        out.put_u8(0);
        out.put_slice(payload);
        out.freeze()
    }

    /// Returns whether `stored` is the stored form of a value without expiry.
    pub fn is_plain(stored: &[u8]) -> bool {
        stored.first() == Some(&0)
    }

    /// Returns the expiry of a stored value, or `None` if it has none that this build can decode.
    pub fn expiry_of(stored: &[u8]) -> Option<PlacementTime> {
        let (&HAS_EXPIRY, rest) = stored.split_first()? else {
            return None;
        };
        let expiry = rest.first_chunk::<EXPIRY_LEN>()?;
        Some(PlacementTime(u64::from_le_bytes(*expiry)))
    }

    /// Encodes the value in its stored form.
    pub fn encode(&self) -> Bytes {
        let Some(expires_at) = self.expires_at else {
            return StoredValue::encode_plain(&self.payload);
        };
        let mut out = BytesMut::with_capacity(1 + EXPIRY_LEN + self.payload.len());
        out.put_u8(HAS_EXPIRY);
        out.put_u64_le(expires_at.0);
        out.put_slice(&self.payload);
        out.freeze()
    }

    /// Decodes a stored value. The payload shares the input's allocation.
    pub fn decode(stored: &Bytes) -> Result<StoredValue, ValueError> {
        let cut_short = ValueError::CutShort(stored.len());
        let flags = *stored.first().ok_or(cut_short)?;
        match flags {
            0 => Ok(StoredValue {
                expires_at: None,
                payload: stored.slice(StoredValue::PLAIN_HEADER_LEN..),
            }),
            HAS_EXPIRY => Ok(StoredValue {
                expires_at: Some(StoredValue::expiry_of(stored).ok_or(cut_short)?),
                payload: stored.slice(1 + EXPIRY_LEN..),
            }),
            _ => Err(ValueError::Flags(flags)),
        }
    }

    /// Returns whether the value has expired at region time `now`.
    pub fn expired_at(&self, now: PlacementTime) -> bool {
        self.expires_at.is_some_and(|expires_at| expires_at <= now)
    }
}

#[cfg(test)]
mod tests;
