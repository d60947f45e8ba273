//! The CRC-64 of RDB: Jones's polynomial, reflected, starting at 0 and without a final inversion.

use crc::{CRC_64_REDIS, Crc, Table};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Returns the checksum after further bytes.
pub(super) fn extend(sum: u64, bytes: &[u8]) -> u64 {
    // The library reflects an initial value, and a finished sum is reflected already.
    let mut digest = CRC.digest_with_initial(sum.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}
