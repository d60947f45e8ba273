//! Internal keys, which consist of a user key, a sequence number and a kind.
//!
//! An internal key is the user key followed by an eight-byte *trailer*: the inverted, big-endian
//! form of `sequence << 8 | kind`. Internal keys are ordered by ascending user key, then by
//! ascending trailer, so the newest version of a key comes first. This is *not* plain byte order,
//! because one user key may be a prefix of another. Always order internal keys with [`compare`].

use std::cmp::Ordering;

use crate::LsmError;

/// A sequence number: the position of a change in the order of all changes to a tree. Sequence
/// numbers start at 1 and never decrease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sequence(pub u64);

/// The largest sequence a trailer can hold.
pub(crate) const SEQUENCE_MAX: u64 = (1 << 56) - 1;
/// Maximum length of a user key, in bytes.
const KEY_BYTES_MAX: usize = 1 << 20;
/// Maximum length of a value, in bytes.
const VALUE_BYTES_MAX: usize = 1 << 30;
/// Length of an internal key's trailer, in bytes.
pub(crate) const TRAILER_BYTES: usize = 8;

/// Checks that a key and a value of these lengths fit the file format.
pub(crate) fn check_lengths(key: usize, value: usize) -> Result<(), LsmError> {
    if key > KEY_BYTES_MAX {
        let reason = format!("a key of {key} bytes is longer than {KEY_BYTES_MAX}");
        return Err(LsmError::invalid(reason));
    }
    if value > VALUE_BYTES_MAX {
        let reason = format!("a value of {value} bytes is longer than {VALUE_BYTES_MAX}");
        return Err(LsmError::invalid(reason));
    }
    Ok(())
}

/// The kind of a version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The key is deleted.
    Delete = 0,
    /// The key has the value stored in the entry.
    Put = 1,
    /// The key has a value in a [value file](crate::values).
    Reference = 2,
}

impl Kind {
    pub(crate) fn from_byte(byte: u8) -> Option<Kind> {
        match byte {
            0 => Some(Kind::Delete),
            1 => Some(Kind::Put),
            2 => Some(Kind::Reference),
            _ => None,
        }
    }
}

/// Appends the internal key to `out`.
pub(crate) fn encode_into(out: &mut Vec<u8>, user: &[u8], sequence: u64, kind: Kind) {
    out.extend_from_slice(user);
    out.extend_from_slice(&trailer(sequence, kind));
}

/// Returns the internal key in a new allocation.
pub(crate) fn encode(user: &[u8], sequence: u64, kind: Kind) -> Vec<u8> {
    let mut out = Vec::with_capacity(user.len() + TRAILER_BYTES);
    encode_into(&mut out, user, sequence, kind);
    out
}

/// Returns the seek key for `user` at `sequence`. All versions visible at `sequence` sort at or
/// after it.
pub(crate) fn encode_seek(user: &[u8], sequence: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(user.len() + TRAILER_BYTES);
    out.extend_from_slice(user);
    out.extend_from_slice(&seek_trailer(sequence));
    out
}

pub(crate) fn trailer(sequence: u64, kind: Kind) -> [u8; TRAILER_BYTES] {
    assert!(sequence <= SEQUENCE_MAX, "sequence {sequence} out of range");
    (!(sequence << 8 | kind as u64)).to_be_bytes()
}

fn seek_trailer(sequence: u64) -> [u8; TRAILER_BYTES] {
    (!(sequence << 8 | 0xff)).to_be_bytes()
}

/// Returns the user key of an internal key.
pub(crate) fn user_key(internal: &[u8]) -> &[u8] {
    &internal[..internal.len().saturating_sub(TRAILER_BYTES)]
}

/// Returns the sequence number and kind byte of an internal key, or `None` if the key is too short.
pub(crate) fn split_trailer(internal: &[u8]) -> Option<(u64, u8)> {
    let packed = !u64::from_be_bytes(*internal.last_chunk::<TRAILER_BYTES>()?);
    Some((packed >> 8, (packed & 0xff) as u8))
}

/// Returns the sequence number of an internal key, or 0 if the key is too short.
pub(crate) fn sequence(internal: &[u8]) -> u64 {
    split_trailer(internal).map_or(0, |(sequence, _)| sequence)
}

pub(crate) fn kind(internal: &[u8]) -> Option<Kind> {
    Kind::from_byte(!*internal.last()?)
}

/// Compares two internal keys.
#[inline]
pub(crate) fn compare(a: &[u8], b: &[u8]) -> Ordering {
    let (user_a, trailer_a) = a.split_at(a.len().saturating_sub(TRAILER_BYTES));
    let (user_b, trailer_b) = b.split_at(b.len().saturating_sub(TRAILER_BYTES));
    compare_user_keys(user_a, user_b).then_with(|| compare_user_keys(trailer_a, trailer_b))
}

/// Compares two byte strings word by word. Most keys differ within a few words, where calling
/// `memcmp` costs more.
#[inline]
pub(crate) fn compare_user_keys(a: &[u8], b: &[u8]) -> Ordering {
    let Some(last) = a.len().min(b.len()).checked_sub(8) else {
        return a.cmp(b);
    };
    let word = |bytes: &[u8], at: usize| {
        u64::from_be_bytes(*bytes[at..].first_chunk().expect("both are so long"))
    };
    // The last word may overlap the one before it.
    let mut at = 0;
    while at < last && word(a, at) == word(b, at) {
        at += 8;
    }
    let rank = |bytes: &[u8]| u128::from(word(bytes, at.min(last))) << 64 | bytes.len() as u128;
    rank(a).cmp(&rank(b))
}
