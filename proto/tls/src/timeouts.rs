//! The time limits of connections.

use std::time::Duration;

/// The time limits of connections. The defaults suit round trips of up to 300 ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeouts {
    /// The limit for a TCP connection to one IP address. A handshake gets three times as much, and a
    /// name look-up ten times. Each limit doubles after it was exceeded, at most twice. Default: 1 s.
    pub connect: Duration,
    /// The limit for the answer to a ping, after which a connection is closed. Default: 2 s.
    pub ping: Duration,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        Timeouts::new(Duration::from_secs(1), Duration::from_secs(2))
    }
}

impl Timeouts {
    /// Creates the limits for connecting and for pings.
    pub fn new(connect: Duration, ping: Duration) -> Timeouts {
        Timeouts { connect, ping }
    }

    /// Returns the limits for connections whose calls are expensive to repeat, such as snapshots.
    #[must_use]
    pub fn for_long_calls(self) -> Timeouts {
        Timeouts::new(self.connect, self.ping.saturating_mul(5))
    }
}
