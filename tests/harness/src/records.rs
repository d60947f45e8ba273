//! Records for workloads. The key and value are derived from a number, so that any record can be
//! verified.

use bytes::Bytes;

/// Length of every value, in bytes.
pub const VALUE_LEN: usize = 100;

/// Returns the key of a record, as 16 hexadecimal digits. Consecutive numbers map to distant keys.
pub fn key(number: u64) -> Bytes {
    Bytes::from(format!("{:016x}", splitmix64(number)))
}

/// Returns the value of a record: [`VALUE_LEN`] incompressible bytes.
pub fn value(number: u64) -> Bytes {
    let words = (1..).map(|word| splitmix64(number ^ splitmix64(word)).to_le_bytes());
    words.flatten().take(VALUE_LEN).collect()
}

/// The finalizer of SplitMix64 (Steele, Lea, Flood: Fast splittable pseudorandom number generators,
/// section 4): a permutation, so that no two numbers share a key.
fn splitmix64(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{VALUE_LEN, key, value};

    #[test]
    fn generated_records_are_distinct() {
        let keys: BTreeSet<_> = (0..10_000).map(key).collect();
        let values: BTreeSet<_> = (0..10_000).map(value).collect();
        assert_eq!((keys.len(), values.len()), (10_000, 10_000));
        assert!(keys.iter().all(|key| key.len() == 16));
        assert!(values.iter().all(|value| value.len() == VALUE_LEN));
    }
}
