//! Binary fuse filters (Graf and Lemire, 2022) over the hashes of user keys or their prefixes.
//!
//! A filter may have false positives but never false negatives. Construction can fail, so each new
//! filter is checked against all its keys before use. Without a filter, every lookup reads the
//! table.

use tinykv_mutants::{Mutant, planted};
use xorf::{BinaryFuse8, Descriptor, Filter as _};
use xxhash_rust::xxh3::xxh3_64;

use crate::PrefixRule;
use crate::codec::{Malformed, Reader};

/// Size of the fields before the fingerprints, in bytes.
const HEADER_BYTES: usize = 20;

/// A filter in memory.
#[derive(Debug)]
pub(crate) struct Filter {
    fuse: BinaryFuse8,
}

/// Returns the filter hash of a user key, or of its prefix if a rule is given.
pub(crate) fn hash(user: &[u8], rule: Option<&PrefixRule>) -> u64 {
    xxh3_64(rule.map_or(user, |rule| rule.prefix(user)))
}

/// Builds and encodes a filter over the hashes. Returns `None` if construction fails.
pub(crate) fn build(mut hashes: Vec<u64>) -> Option<Vec<u8>> {
    hashes.sort_unstable();
    hashes.dedup();
    if hashes.is_empty() {
        return None;
    }
    let fuse = BinaryFuse8::try_from(hashes.as_slice()).ok()?;
    if !hashes.iter().all(|hash| fuse.contains(hash)) {
        return None;
    }
    let mut out = Vec::with_capacity(HEADER_BYTES + fuse.fingerprints.len());
    out.extend_from_slice(&fuse.descriptor.seed.to_le_bytes());
    for field in [
        fuse.descriptor.segment_length,
        fuse.descriptor.segment_length_mask,
        fuse.descriptor.segment_count_length,
    ] {
        out.extend_from_slice(&field.to_le_bytes());
    }
    out.extend_from_slice(&fuse.fingerprints);
    Some(out)
}

/// Returns the approximate number of hashes that fill an encoded filter of this size. From 60 hashes on, a
/// filter is at least three quarters full.
pub(super) fn capacity(encoded_bytes: u32) -> f64 {
    // The number of fingerprints for each hash falls slowly with the number of hashes.
    let ratio = |hashes: f64| (0.875 + 0.25 * 1e6_f64.ln() / hashes.max(2.0).ln()).max(1.125);
    let fingerprints = (encoded_bytes as usize).saturating_sub(HEADER_BYTES).max(1) as f64;
    fingerprints / ratio(fingerprints / ratio(fingerprints))
}

impl Filter {
    /// Parses a filter, rejecting any descriptor that could make a lookup read outside the
    /// fingerprints.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Filter, Malformed> {
        let mut reader = Reader::new(bytes);
        let descriptor = Descriptor {
            seed: reader.u64()?,
            segment_length: reader.u32()?,
            segment_length_mask: reader.u32()?,
            segment_count_length: reader.u32()?,
        };
        let fingerprints = reader.take(reader.remaining())?;
        let segment = u64::from(descriptor.segment_length);
        let total = u64::from(descriptor.segment_count_length) + 2 * segment;
        if !descriptor.segment_length.is_power_of_two()
            || descriptor.segment_length_mask != descriptor.segment_length - 1
            || descriptor.segment_count_length == 0
            || u64::from(descriptor.segment_count_length) % segment != 0
            || total != fingerprints.len() as u64
            || total > u64::from(u32::MAX)
        {
            return Err(Malformed("a filter whose parts do not fit"));
        }
        Ok(Filter {
            fuse: BinaryFuse8 {
                descriptor,
                fingerprints: fingerprints.into(),
            },
        })
    }

    pub(crate) fn may_contain(&self, hash: u64) -> bool {
        self.fuse.contains(&hash)
            && !(planted(Mutant::FilterFalseNegative) && hash.is_multiple_of(16))
    }

    pub(crate) fn size(&self) -> usize {
        self.fuse.fingerprints.len() + std::mem::size_of::<Filter>()
    }
}
