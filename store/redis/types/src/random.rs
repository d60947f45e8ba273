//! Seeded random numbers.

use xxhash_rust::xxh3::xxh3_64;

/// Hashes a seed with a counter, so that the sequences of different seeds do not overlap.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Random(u128);

impl Random {
    pub(crate) fn new(seed: u64) -> Random {
        Random(u128::from(seed) << 64)
    }

    /// Returns 64 random bits.
    pub(crate) fn bits(&mut self) -> u64 {
        self.0 += 1;
        xxh3_64(&self.0.to_le_bytes())
    }

    /// Returns a number below `bound`, or 0 if there is none.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.bits()) * u128::from(bound)) >> 64) as u64
    }
}
