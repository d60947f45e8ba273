//! Points in the order of all transactions.

use std::fmt;

/// A timestamp of placement: milliseconds, and a counter within each of them.
///
/// Zero is none. [`Timestamp::MAX`] is the version of a reader that wants whatever is newest, and the
/// present of a client that counts every lock as expired. Neither is ever a start or a commit.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// None.
    pub const ZERO: Timestamp = Timestamp(0);
    /// Later than any other.
    pub const MAX: Timestamp = Timestamp(u64::MAX);

    /// The bits of the counter.
    const LOGICAL_BITS: u32 = 18;

    /// The timestamp of a counter within a millisecond.
    pub fn new(physical_ms: u64, counter: u64) -> Timestamp {
        Timestamp((physical_ms << Timestamp::LOGICAL_BITS) + counter)
    }

    /// The milliseconds in it.
    pub fn physical_ms(self) -> u64 {
        self.0 >> Timestamp::LOGICAL_BITS
    }

    /// The next one.
    pub fn next(self) -> Timestamp {
        Timestamp(self.0.saturating_add(1))
    }

    /// The one before; of none there is none.
    pub fn previous(self) -> Timestamp {
        Timestamp(self.0.saturating_sub(1))
    }

    /// Whether a transaction can begin or commit at it.
    pub fn is_point(self) -> bool {
        self != Timestamp::ZERO && self != Timestamp::MAX
    }
}

/// Milliseconds, and behind a point the counter unless it is zero.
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

/// The number, as clients know it.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Timestamp::MAX => f.write_str("MAX"),
            Timestamp(number) => write!(f, "{number}"),
        }
    }
}
