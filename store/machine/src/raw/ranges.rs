//! Reads over several ranges of a snapshot: batch scans and checksums.

use bytes::Bytes;
use crc::{CRC_64_XZ, Crc, Table};

use super::read::{Order, Scan, ScanControl, ScanResult, Values, View, ViewError};
use crate::limits::SCAN_KEYS_MAX;
use crate::space::Space;

/// The CRC with which TiKV computes checksums.
static CRC_64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_XZ);

/// A range of user keys. An empty upper bound means unbounded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Range {
    /// Lowest key, inclusive.
    pub lower: Bytes,
    /// Highest key, exclusive.
    pub upper: Bytes,
}

/// The options that a batch scan applies to each range.
#[derive(Clone, Copy, Debug)]
pub struct BatchScanOptions {
    /// The direction of the scan.
    pub order: Order,
    /// Maximum number of pairs per range.
    pub keys_max: usize,
    /// Whether to include values.
    pub values: Values,
}

/// The checksum of all pairs of some ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum {
    /// The XOR of the CRC-64 of each key followed by its value. It is independent of the order of
    /// the pairs, so the checksums of regions can be combined.
    pub checksum: u64,
    /// Number of pairs.
    pub pairs: u64,
    /// Total size of the keys and values, in bytes.
    pub bytes: u64,
}

impl Checksum {
    /// Adds a pair.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let mut digest = CRC_64.digest();
        digest.update(key);
        digest.update(value);
        self.checksum ^= digest.finalize();
        self.pairs += 1;
        self.bytes += (key.len() + value.len()) as u64;
    }
}

impl View<'_> {
    /// Scans the live keys of each range in turn, clamping each range to the region. It stops once the ranges
    /// together exceed [`SCAN_KEYS_MAX`].
    pub fn batch_scan(
        &self,
        space: Space,
        ranges: &[Range],
        each: BatchScanOptions,
    ) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        let mut scanned = ScanResult::default();
        let mut bytes = 0;
        for range in ranges {
            let room = SCAN_KEYS_MAX + 1 - scanned.pairs.len();
            let scan = Scan {
                lower: &range.lower,
                upper: &range.upper,
                order: each.order,
                keys_max: each.keys_max.min(room),
                values: each.values,
                bytes_max: None,
            };
            self.scan_into(space, &scan, &mut scanned, &mut bytes)?;
        }
        Ok(scanned.pairs)
    }

    /// Returns the checksum of the live strings in several ranges, each clamped to the region.
    pub fn checksum(&self, space: Space, ranges: &[Range]) -> Result<Checksum, ViewError> {
        let mut sum = Checksum::default();
        for range in ranges {
            self.visit(
                space,
                &range.lower,
                &range.upper,
                Order::Forward,
                Values::Included,
                |key, value| {
                    if value.collection.is_some() {
                        return ScanControl::Continue;
                    }
                    sum.add(key, &value.payload);
                    ScanControl::Continue
                },
            )?;
        }
        Ok(sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_has_the_published_check_value_of_crc_64_xz() {
        let mut sum = Checksum::default();
        sum.add(b"1234", b"56789");
        assert_eq!(sum.checksum, 0x995D_C9BB_DF19_39FA);
    }
}
