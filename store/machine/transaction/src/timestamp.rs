//! Timestamps, which order all transactions.

use std::fmt;

/// A timestamp allocated by placement: milliseconds, and a logical counter within each millisecond.
///
/// Zero means no timestamp. As a read timestamp, [`Timestamp::MAX`] selects the newest version; as
/// the current time, it makes every lock count as expired. Neither is a valid start or commit
/// timestamp.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The absence of a timestamp.
    pub const ZERO: Timestamp = Timestamp(0);
    /// A timestamp later than all others.
    pub const MAX: Timestamp = Timestamp(u64::MAX);

    /// The width of the logical counter, in bits.
    const LOGICAL_BITS: u32 = 18;

    /// Creates a timestamp from milliseconds and a logical counter.
    pub fn new(physical_ms: u64, counter: u64) -> Timestamp {
        Timestamp((physical_ms << Timestamp::LOGICAL_BITS) + counter)
    }

    /// Returns the physical part, in milliseconds.
    pub fn physical_ms(self) -> u64 {
        self.0 >> Timestamp::LOGICAL_BITS
    }

    /// Returns the next timestamp, saturating at the maximum.
    pub fn next(self) -> Timestamp {
        Timestamp(self.0.saturating_add(1))
    }

    /// Returns the previous timestamp, saturating at zero.
    pub fn previous(self) -> Timestamp {
        Timestamp(self.0.saturating_sub(1))
    }

    /// Returns whether this is a valid start or commit timestamp.
    pub fn is_valid(self) -> bool {
        self != Timestamp::ZERO && self != Timestamp::MAX
    }
}

/// Formats the milliseconds, followed by a dot and the counter if that is not zero.
impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counter = self.0 % (1 << Timestamp::LOGICAL_BITS);
        match (*self, counter) {
            (Timestamp::MAX, _) => f.write_str("MAX"),
            (_, 0) => write!(f, "{}", self.physical_ms()),
            _ => write!(f, "{}.{counter}", self.physical_ms()),
        }
    }
}

/// Formats the raw number that clients see.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Timestamp::MAX => f.write_str("MAX"),
            Timestamp(number) => write!(f, "{number}"),
        }
    }
}
