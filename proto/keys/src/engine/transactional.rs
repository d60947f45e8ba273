//! The engine keys of a transactional key's records.

use super::{Kind, tagged_key};
use crate::memcomparable;

/// Returns the engine key of a transactional key's lock.
pub fn lock(user_key: &[u8]) -> Vec<u8> {
    tagged_key(Kind::Lock, user_key)
}

/// Returns the engine key of a transactional key's newest committed version.
pub fn newest(user_key: &[u8]) -> Vec<u8> {
    tagged_key(Kind::Newest, user_key)
}

/// Returns the engine key of a transaction's outcome on a key.
pub fn past(user_key: &[u8], start_timestamp: u64) -> Vec<u8> {
    versioned_key(Kind::Past, user_key, start_timestamp)
}

/// Builds the keys of [`lock`], [`newest`] and [`past`], which are looked up together, in a
/// reusable buffer.
pub fn records<'a>(
    user_key: &[u8],
    start_timestamp: u64,
    buffer: &'a mut Vec<u8>,
) -> [&'a [u8]; 3] {
    let tagged = 1 + user_key.len();
    buffer.clear();
    buffer.reserve(2 * tagged + versioned_key_len(user_key));
    for kind in [Kind::Lock, Kind::Newest] {
        buffer.push(kind as u8);
        buffer.extend_from_slice(user_key);
    }
    push_versioned_key(Kind::Past, user_key, start_timestamp, buffer);
    let (lock, rest) = buffer.split_at(tagged);
    let (newest, past) = rest.split_at(tagged);
    [lock, newest, past]
}

/// Returns the engine key of the long value that a transaction wrote.
pub fn body(user_key: &[u8], start_timestamp: u64) -> Vec<u8> {
    versioned_key(Kind::Body, user_key, start_timestamp)
}

/// Returns the engine key that records when a transaction's long value was replaced.
pub fn gone(user_key: &[u8], start_timestamp: u64) -> Vec<u8> {
    versioned_key(Kind::Gone, user_key, start_timestamp)
}

/// Parses the user key and the start timestamp of a per-transaction record. Returns `None` for
/// other kinds and for malformed keys.
pub fn user_key_and_start(engine_key: &[u8]) -> Option<(Vec<u8>, u64)> {
    match Kind::of(engine_key)? {
        Kind::Past | Kind::Body | Kind::Gone => {
            let (encoding, timestamp) = engine_key[1..].split_last_chunk::<8>()?;
            Some((
                memcomparable::decode(encoding)?,
                !u64::from_be_bytes(*timestamp),
            ))
        }
        Kind::KeyspaceRaw
        | Kind::Lock
        | Kind::Meta
        | Kind::Newest
        | Kind::Raw
        | Kind::RawLock
        | Kind::RawRecord
        | Kind::Page
        | Kind::Receipt => None,
    }
}

/// Concatenates the kind, the encoded key and the inverted start timestamp.
fn versioned_key(kind: Kind, user_key: &[u8], start_timestamp: u64) -> Vec<u8> {
    let mut engine_key = Vec::with_capacity(versioned_key_len(user_key));
    push_versioned_key(kind, user_key, start_timestamp, &mut engine_key);
    engine_key
}

fn versioned_key_len(user_key: &[u8]) -> usize {
    1 + memcomparable::encoded_len(user_key.len()) + 8
}

fn push_versioned_key(kind: Kind, user_key: &[u8], start_timestamp: u64, out: &mut Vec<u8>) {
    out.push(kind as u8);
    memcomparable::encode_into(user_key, out);
    out.extend_from_slice(&(!start_timestamp).to_be_bytes());
}
