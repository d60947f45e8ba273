//! Moments in the order of all transactions.

use std::fmt;
use std::time::Duration;

/// Bits of the counter that tells apart what was drawn within a millisecond.
const COUNTER_BITS: u32 = 18;

/// A moment in the order of all transactions. Placement draws timestamps, each later than all before.
///
/// The number is TiKV's: milliseconds since the Unix epoch, shifted by 18 bits, and a counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// None was drawn; no transaction begins or ends then.
    pub(crate) const ZERO: Timestamp = Timestamp(0);

    /// Readers at this time see the newest value.
    pub(crate) const MAX: Timestamp = Timestamp(u64::MAX);

    /// Milliseconds since the Unix epoch.
    pub fn unix_ms(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    /// The moment so long before this one, rounded down to a millisecond.
    pub fn before(self, ago: Duration) -> Timestamp {
        let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        Timestamp(self.unix_ms().saturating_sub(ago_ms) << COUNTER_BITS)
    }

    /// The least later one.
    pub(crate) fn next(self) -> Timestamp {
        Timestamp(self.0.saturating_add(1))
    }

    /// The timestamp of a millisecond and a counter.
    pub(crate) fn from_parts(unix_ms: u64, counter: u64) -> Timestamp {
        Timestamp((unix_ms << COUNTER_BITS) | counter)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
