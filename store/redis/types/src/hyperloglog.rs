//! HyperLogLogs, as the strings that Redis stores.
//!
//! ```text
//! header  "HYLL", 0 (dense) or 1 (sparse), 3 unused bytes, a cached count (little-endian; stale if negative)
//! dense   16,384 registers of 6 bits, starting at the lowest bit
//! sparse  runs of registers, whose length n and value v are stored less 1:
//!         00nnnnnn and 01nnnnnn nnnnnnnn are zeros, and 1vvvvvnn are others
//! ```
//!
//! The hash function and the estimator are Redis's too, so either server can continue the other's value.

use crate::failure::{Outcome, error_with_code};
use crate::meter::Meter;

/// The number of a hash's bits that select a register.
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;

/// The number of a hash's other bits. A register holds the position of their lowest 1.
const RANK_BITS: usize = 64 - INDEX_BITS as usize;

const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = REGISTERS * 6 / 8;

/// The length of the longest valid string, which has a run of two bytes for each register.
pub(crate) const BYTES_MAX: usize = HEADER_BYTES + 2 * REGISTERS;

/// A longer sparse string is written as a dense one. This is Redis's default.
const SPARSE_BYTES_MAX: usize = 3_000;
const SPARSE_VALUE_MAX: u8 = 32;

/// The work of decoding, counting or merging one byte of each form.
const DENSE_BYTE_WORK: u64 = 4;
const SPARSE_BYTE_WORK: u64 = 30;

/// An estimator of the number of distinct elements.
#[derive(Debug)]
pub(crate) struct HyperLogLog {
    /// The header's count, which is stale if it is negative.
    cached_count: i64,
    registers: Registers,
}

#[derive(Debug)]
enum Registers {
    /// The index and value of each register that is not zero, by index.
    Sparse(Vec<(u16, u8)>),
    /// The packed registers and one spare byte, so that each can be read from two bytes.
    Dense(Vec<u8>),
}

impl HyperLogLog {
    pub(crate) const EMPTY: HyperLogLog = HyperLogLog {
        cached_count: i64::MIN,
        registers: Registers::Sparse(Vec::new()),
    };

    /// Decodes a string, and charges for one further pass over its registers.
    pub(crate) fn decode(meter: &mut Meter<'_>, string: &[u8]) -> Outcome<HyperLogLog> {
        let foreign = || error_with_code("WRONGTYPE Key is not a valid HyperLogLog string value.");
        let damaged = || error_with_code("INVALIDOBJ Corrupted HLL object detected");
        let Some((&[b'H', b'Y', b'L', b'L', form, _, _, _, ref count @ ..], body)) =
            string.split_first_chunk::<HEADER_BYTES>()
        else {
            return Err(foreign());
        };
        let (registers, byte_work) = match (form, body.len()) {
            (0, DENSE_BYTES) => (Registers::Dense([body, &[0]].concat()), DENSE_BYTE_WORK),
            (1, _) => (
                Registers::Sparse(decode_runs(body).ok_or_else(damaged)?),
                SPARSE_BYTE_WORK,
            ),
            _ => return Err(foreign()),
        };
        meter.spend(byte_work * body.len() as u64)?;
        Ok(HyperLogLog {
            cached_count: i64::from_le_bytes(*count),
            registers,
        })
    }

    /// Returns the string, which stays sparse while it is short.
    pub(crate) fn encode(mut self) -> Vec<u8> {
        let count = self.cached_count.to_le_bytes();
        let string = |form: u8, body: &[u8]| [b"HYLL", &[form, 0, 0, 0], &count[..], body].concat();
        match &self.registers {
            Registers::Dense(packed) => string(0, &packed[..DENSE_BYTES]),
            Registers::Sparse(used) => match string(1, &encode_runs(used)) {
                sparse if sparse.len() <= SPARSE_BYTES_MAX => sparse,
                _ => {
                    self.registers.make_dense();
                    self.encode()
                }
            },
        }
    }

    /// Adds an element. Returns whether a register has changed.
    pub(crate) fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur_hash(element);
        let rank = (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() + 1;
        let has_changed = self
            .registers
            .raise(hash as u16 % REGISTERS as u16, rank as u8);
        if has_changed {
            self.cached_count |= i64::MIN;
        }
        has_changed
    }

    /// Adds the elements of another. The result is dense if either is.
    pub(crate) fn merge(&mut self, other: &HyperLogLog) {
        self.cached_count |= i64::MIN;
        if matches!(other.registers, Registers::Dense(_)) {
            self.registers.make_dense();
        }
        other.registers.visit(|index, value| {
            self.registers.raise(index, value);
        });
    }

    /// Returns the cached count, or else Ertl's improved raw estimate (arXiv:1702.01284).
    pub(crate) fn count(&self) -> i64 {
        if self.cached_count >= 0 {
            return self.cached_count;
        }
        let mut histogram = [0_u32; 64];
        self.registers
            .visit(|_, value| histogram[usize::from(value)] += 1);
        let total = REGISTERS as f64;
        let share_without = |count: u32| 1.0 - f64::from(count) / total;
        let saturated = total * tau(share_without(histogram[RANK_BITS + 1]));
        let ranks = histogram[1..=RANK_BITS].iter();
        let sum = ranks.rfold(saturated, |sum, count| (sum + f64::from(*count)) / 2.0)
            + total * sigma(share_without(histogram[1..].iter().sum()));
        (std::f64::consts::LOG2_E / 2.0 * total * total / sum).round() as i64
    }
}

impl Registers {
    /// Raises a register to at least `value`. Returns whether it was lower.
    fn raise(&mut self, index: u16, value: u8) -> bool {
        match self {
            Registers::Dense(packed) => {
                let (old, bit) = (unpack(packed, index), usize::from(index) * 6);
                let [low, high] = (u16::from(old ^ old.max(value)) << (bit % 8)).to_le_bytes();
                packed[bit / 8] ^= low;
                packed[bit / 8 + 1] ^= high;
                old < value
            }
            Registers::Sparse(used)
                if value > SPARSE_VALUE_MAX || used.len() > SPARSE_BYTES_MAX =>
            {
                self.make_dense();
                self.raise(index, value)
            }
            Registers::Sparse(used) => {
                match used.binary_search_by_key(&index, |(index, _)| *index) {
                    Ok(at) if used[at].1 >= value => return false,
                    Ok(at) => used[at].1 = value,
                    Err(at) => used.insert(at, (index, value)),
                }
                true
            }
        }
    }

    /// Visits the index and value of each register. The sparse form leaves out zeros.
    fn visit(&self, mut visit: impl FnMut(u16, u8)) {
        match self {
            Registers::Sparse(used) => used.iter().for_each(|&(index, value)| visit(index, value)),
            Registers::Dense(packed) => {
                (0..REGISTERS as u16).for_each(|index| visit(index, unpack(packed, index)))
            }
        }
    }

    fn make_dense(&mut self) {
        if let Registers::Sparse(used) = self {
            let mut dense = Registers::Dense(vec![0; DENSE_BYTES + 1]);
            for &mut (index, value) in used {
                dense.raise(index, value);
            }
            *self = dense;
        }
    }
}

fn unpack(packed: &[u8], index: u16) -> u8 {
    let bit = usize::from(index) * 6;
    (u16::from_le_bytes([packed[bit / 8], packed[bit / 8 + 1]]) >> (bit % 8)) as u8 & 0x3f
}

/// Returns `None` unless the runs cover exactly all registers.
fn decode_runs(mut runs: &[u8]) -> Option<Vec<(u16, u8)>> {
    let (mut used, mut next) = (Vec::new(), 0);
    while usize::from(next) < REGISTERS {
        let byte = *runs.split_off_first()?;
        next += 1 + match byte {
            ..0x40 => u16::from(byte),
            0x40..0x80 => u16::from_be_bytes([byte & 0x3f, *runs.split_off_first()?]),
            0x80.. => {
                let (value, repeats) = ((byte >> 2 & 0x1f) + 1, u16::from(byte & 3));
                used.extend((next..=next + repeats).map(|index| (index, value)));
                repeats
            }
        };
    }
    (usize::from(next) == REGISTERS && runs.is_empty()).then_some(used)
}

fn encode_runs(used: &[(u16, u8)]) -> Vec<u8> {
    let put_zeros = |runs: &mut Vec<u8>, len: u16| match len {
        0 => {}
        1..=64 => runs.push(len as u8 - 1),
        _ => runs.extend((0x4000 | (len - 1)).to_be_bytes()),
    };
    let (mut runs, mut next) = (Vec::new(), 0);
    let equal = used.chunk_by(|&(index, value), after| (index + 1, value) == *after);
    for run in equal.flat_map(|run| run.chunks(4)) {
        let (index, value) = run[0];
        put_zeros(&mut runs, index - next);
        runs.push(0x80 | (value - 1) << 2 | (run.len() as u8 - 1));
        next = index + run.len() as u16;
    }
    put_zeros(&mut runs, REGISTERS as u16 - next);
    runs
}

/// The estimator's correction for a share `x` of zeros: x + Σ x^(2^k) · 2^(k-1).
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    // With 2^14 registers, the terms vanish before the twentieth.
    let terms = (0..INDEX_BITS + 6).map(|k| x.powi(2 << k) * f64::from(1 << k));
    x + terms.sum::<f64>()
}

/// The correction for a share `1 - x` of saturated registers: (1 - x - Σ (1 - x^(2^-k))² · 2^-k) / 3.
fn tau(x: f64) -> f64 {
    let weights = (1..=f64::MANTISSA_DIGITS).map(|k| 1.0 / (1_u64 << k) as f64);
    let terms = weights.map(|weight| (1.0 - x.powf(weight)).powi(2) * weight);
    (1.0 - x - terms.sum::<f64>()) / 3.0
}

/// MurmurHash64A, with Redis's seed.
fn murmur_hash(bytes: &[u8]) -> u64 {
    let multiply = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |word: u64| word ^ word >> 47;
    let (words, tail) = bytes.as_chunks();
    let mut hash = 0xadc8_3b19 ^ multiply(bytes.len() as u64);
    for word in words {
        hash = multiply(hash ^ multiply(fold(multiply(u64::from_le_bytes(*word)))));
    }
    if !tail.is_empty() {
        hash = multiply(
            hash ^ tail
                .iter()
                .rfold(0, |word, byte| word << 8 | u64::from(*byte)),
        );
    }
    fold(multiply(fold(hash)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::unit::Budget;

    fn decode(string: &[u8]) -> Option<HyperLogLog> {
        HyperLogLog::decode(&mut Meter::new(Budget::UNLIMITED), string).ok()
    }

    proptest! {
        #[test]
        fn registers_survive_encoding_and_a_wrong_length_is_refused(
            raises in prop::collection::vec(
                (prop_oneof![0..12_u16, 16_200..16_384_u16], prop_oneof![9 => Just(1), 1 => 1..36_u8]),
                0..60,
            ),
        ) {
            let (mut counter, mut model) = (HyperLogLog::EMPTY, BTreeMap::new());
            for (index, value) in raises {
                let old = model.entry(index).or_insert(0);
                assert_eq!(counter.registers.raise(index, value), *old < value);
                *old = value.max(*old);
            }
            let string = counter.encode();
            let decoded = decode(&string).expect("it is valid");
            decoded.registers.visit(|index, value| assert_eq!(model.remove(&index).unwrap_or(0), value));
            assert!(model.is_empty());
            assert!(decode(&string[..string.len() - 1]).is_none());
            assert!(decode(&[&string[..], &[0x7f, 0xff]].concat()).is_none());
        }
    }
}
