//! Timestamps, which order all transactions.

use std::fmt;
use std::time::Duration;

/// Width of the counter that distinguishes timestamps within a millisecond, in bits.
const COUNTER_BITS: u32 = 18;

/// A point in the order of all transactions. Placement allocates strictly increasing timestamps.
///
/// The format is TiKV's: milliseconds since the Unix epoch, shifted left by 18 bits, plus a
/// counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The absence of a timestamp. No transaction starts or commits at zero.
    pub(crate) const ZERO: Timestamp = Timestamp(0);

    /// Readers at this time see the newest value.
    pub(crate) const MAX: Timestamp = Timestamp(u64::MAX);

    /// Returns the milliseconds since the Unix epoch.
    pub fn unix_ms(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    /// Returns the timestamp `ago` before this one, rounded down to a millisecond.
    pub fn before(self, ago: Duration) -> Timestamp {
        let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        Timestamp(self.unix_ms().saturating_sub(ago_ms) << COUNTER_BITS)
    }

    /// Returns the smallest timestamp after this one.
    pub(crate) fn next(self) -> Timestamp {
        Timestamp(self.0.saturating_add(1))
    }

    /// Builds a timestamp from its millisecond and its counter.
    pub(crate) fn from_parts(unix_ms: u64, counter: u64) -> Timestamp {
        Timestamp((unix_ms << COUNTER_BITS) | counter)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
