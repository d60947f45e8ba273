//! The records that are attached to a raw key: the pages of its collection, and the receipts of calls.
//!
//! Their engine keys consist of the kind, the encoded raw key and two big-endian numbers. They belong to
//! the raw key's region, so a split never separates them from it.

use super::Kind;
use crate::memcomparable;

/// Returns the engine key of a collection's page.
pub fn page(key: &[u8], generation: u64, number: u64) -> Vec<u8> {
    encode_attached(Kind::Page, key, [generation, number])
}

/// Returns the engine key of a call's receipt.
pub fn receipt(home: &[u8], deadline_ms: u64, nonce: u64) -> Vec<u8> {
    encode_attached(Kind::Receipt, home, [deadline_ms, nonce])
}

/// Returns the raw key to which a page or a receipt is attached, or `None` for any other engine key.
pub fn attached_key(engine_key: &[u8]) -> Option<Vec<u8>> {
    memcomparable::decode(split(engine_key)?.0)
}

/// Returns the two numbers in the engine key of a page or a receipt, or `None` for any other key.
pub fn attached_numbers(engine_key: &[u8]) -> Option<[u64; 2]> {
    Some(split(engine_key)?.1)
}

fn encode_attached(kind: Kind, key: &[u8], numbers: [u64; 2]) -> Vec<u8> {
    let numbers = numbers.map(u64::to_be_bytes);
    let len = 1 + memcomparable::encoded_len(key.len()) + size_of_val(&numbers);
    let mut engine_key = Vec::with_capacity(len);
    engine_key.push(kind as u8);
    memcomparable::encode_into(key, &mut engine_key);
    engine_key.extend_from_slice(numbers.as_flattened());
    engine_key
}

fn split(engine_key: &[u8]) -> Option<(&[u8], [u64; 2])> {
    Kind::of(engine_key).filter(|kind| matches!(kind, Kind::Page | Kind::Receipt))?;
    let (rest, second) = engine_key[1..].split_last_chunk::<8>()?;
    let (encoded, first) = rest.split_last_chunk::<8>()?;
    Some((encoded, [*first, *second].map(u64::from_be_bytes)))
}
