//! The memcomparable encoding of byte strings, which preserves their order and is self-terminating.
//!
//! A key is cut into groups of 8 bytes. Every full group is followed by the marker `FF`. A last
//! group of 0 to 7 bytes is always present; it is padded with zeros to 8 and followed by `FF`
//! minus the number of padding bytes. So an encoding is `9 * (n / 8 + 1)` bytes long, and no
//! encoding is a prefix of another one.

use std::cmp::Ordering;

/// Bytes of a key in one group.
const GROUP_BYTES: usize = 8;

/// A group with its marker.
const ENCODED_GROUP_BYTES: usize = GROUP_BYTES + 1;

/// The marker of a full group: another one follows.
const FULL_MARKER: u8 = 0xFF;

/// The smallest valid marker: that of an empty last group.
const EMPTY_MARKER: u8 = FULL_MARKER - GROUP_BYTES as u8;

/// Returns the length of the encoding of a key of `length` bytes.
pub const fn encoded_len(length: usize) -> usize {
    (length / GROUP_BYTES + 1) * ENCODED_GROUP_BYTES
}

/// Encodes a key.
pub fn encode(key: &[u8]) -> Vec<u8> {
    let mut encoding = Vec::with_capacity(encoded_len(key.len()));
    encode_into(key, &mut encoding);
    encoding
}

/// Appends the encoding of a key to `out`.
pub fn encode_into(key: &[u8], out: &mut Vec<u8>) {
    let (groups, last) = key.as_chunks::<GROUP_BYTES>();
    for group in groups {
        out.extend_from_slice(group);
        out.push(FULL_MARKER);
    }
    out.extend_from_slice(&last_group(last));
}

/// Returns the bytes with which the encodings of all keys with this prefix begin.
pub fn encode_prefix(prefix: &[u8]) -> Vec<u8> {
    Vec::from_iter(prefix.chunks(GROUP_BYTES)).join(&FULL_MARKER)
}

/// Returns the key of a boundary that was made for encoded keys: a whole encoding, or a result of
/// [`encode_prefix`] that differs from its prefix. A raw key can have the same form.
pub fn decode_bound(boundary: &[u8]) -> Option<Vec<u8>> {
    decode(boundary).or_else(|| {
        let groups = boundary.chunks(ENCODED_GROUP_BYTES);
        let key = Vec::from_iter(groups.flat_map(|it| it.iter().take(GROUP_BYTES)).copied());
        (key.len() > GROUP_BYTES && encode_prefix(&key) == boundary).then_some(key)
    })
}

/// Compares the encoding of `key` with `bytes`, stopping at the first group that differs.
pub fn compare(key: &[u8], mut bytes: &[u8]) -> Ordering {
    let (groups, last) = key.as_chunks::<GROUP_BYTES>();
    for group in groups {
        let mut encoded = [FULL_MARKER; ENCODED_GROUP_BYTES];
        encoded[..GROUP_BYTES].copy_from_slice(group);
        match bytes.split_first_chunk() {
            Some((first, rest)) if *first == encoded => bytes = rest,
            _ => return encoded[..].cmp(bytes),
        }
    }
    last_group(last)[..].cmp(bytes)
}

/// Decodes an encoding; `None` if the bytes are not exactly the encoding of some key.
pub fn decode(encoding: &[u8]) -> Option<Vec<u8>> {
    let mut key = Vec::with_capacity(encoding.len() / ENCODED_GROUP_BYTES * GROUP_BYTES);
    visit_groups(encoding, |part| key.extend_from_slice(part)).then_some(key)
}

/// Returns whether the bytes are exactly the encoding of some key.
pub fn is_encoding(bytes: &[u8]) -> bool {
    visit_groups(bytes, |_| ())
}

/// Returns the nearest valid encoding at or above `bytes`, which always exists. This is *up* of a
/// boundary.
///
/// Empty bytes sort below every encoding, so they yield the encoding of the empty key. Do not pass
/// an empty bound that means "unbounded"; [`crate::Bounds`] handles that case.
pub fn ceiling(bytes: &[u8]) -> Vec<u8> {
    let mut above = Vec::with_capacity(encoded_len(bytes.len()));
    let mut rest = bytes;
    loop {
        let taken = rest.len().min(GROUP_BYTES);
        let (head, tail) = rest.split_at(taken);
        let mut group = [0; GROUP_BYTES];
        group[..taken].copy_from_slice(head);
        // The smallest marker these 8 bytes can have: all trailing zeros are padding.
        let smallest = FULL_MARKER - trailing_zeros(&group);
        let marker = match tail {
            // The marker is missing or too small, so the smallest valid one is above the input.
            [] => smallest,
            [marker, ..] if *marker < smallest => smallest,
            // A full group: continue with the next one.
            [FULL_MARKER, after @ ..] => {
                above.extend_from_slice(&group);
                above.push(FULL_MARKER);
                rest = after;
                continue;
            }
            // The input ends with a valid marker, so it is already an encoding.
            [marker] => *marker,
            // Trailing bytes sort above the encoding that ends here, so use the next higher marker.
            [marker, ..] => marker + 1,
        };
        above.extend_from_slice(&group);
        above.push(marker);
        if marker == FULL_MARKER {
            above.extend_from_slice(&last_group(&[]));
        }
        return above;
    }
}

/// Builds the last group of an encoding; `last` has at most 7 bytes.
fn last_group(last: &[u8]) -> [u8; ENCODED_GROUP_BYTES] {
    let mut group = [0; ENCODED_GROUP_BYTES];
    group[..last.len()].copy_from_slice(last);
    group[GROUP_BYTES] = EMPTY_MARKER + last.len() as u8;
    group
}

/// Counts the zero bytes at the end of a group.
fn trailing_zeros(group: &[u8; GROUP_BYTES]) -> u8 {
    group.iter().rev().take_while(|byte| **byte == 0).count() as u8
}

/// Passes each group's payload to `payload`, and returns whether the bytes are a valid encoding.
fn visit_groups(bytes: &[u8], mut payload: impl FnMut(&[u8])) -> bool {
    let (groups, []) = bytes.as_chunks::<ENCODED_GROUP_BYTES>() else {
        return false;
    };
    let Some((last, full)) = groups.split_last() else {
        return false;
    };
    for group in full {
        if group[GROUP_BYTES] != FULL_MARKER {
            return false;
        }
        payload(&group[..GROUP_BYTES]);
    }
    let marker = last[GROUP_BYTES];
    if !(EMPTY_MARKER..FULL_MARKER).contains(&marker) {
        return false;
    }
    let (data, padding) = last[..GROUP_BYTES].split_at(usize::from(marker - EMPTY_MARKER));
    if padding.iter().any(|byte| *byte != 0) {
        return false;
    }
    payload(data);
    true
}
