//! Chooses the one connection that may continue when the server-wide memory limit is exceeded.
//!
//! If partially received commands filled the memory, none of them could be completed, answered and
//! freed. One connection at a time may therefore exceed the limit. This module does no I/O.

use std::time::Duration;

use tokio::time::Instant;

/// Time after which another connection may take the turn, in case the holder's client has stopped
/// sending.
const TURN_TIME_MAX: Duration = Duration::from_secs(2);

/// The permission to exceed the memory limit, held by at most one connection.
#[derive(Debug, Default)]
pub(super) struct Turn {
    holder: Option<(u64, Instant)>,
}

impl Turn {
    /// Takes the turn if it is free or has expired. Returns whether `connection` holds it.
    pub(super) fn take(&mut self, connection: u64, now: Instant) -> bool {
        match self.holder {
            Some((holder, _)) if holder == connection => true,
            Some((_, since)) if now.duration_since(since) < TURN_TIME_MAX => false,
            _ => {
                self.holder = Some((connection, now));
                true
            }
        }
    }

    /// Releases the turn if `connection` holds it.
    pub(super) fn end(&mut self, connection: u64) {
        self.holder.take_if(|(holder, _)| *holder == connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_overdraft_permit_is_exclusive_and_expires() {
        let now = Instant::now();
        let mut turn = Turn::default();
        assert!(turn.take(1, now));
        assert!(turn.take(1, now), "it keeps it");
        assert!(!turn.take(2, now));
        turn.end(2);
        assert!(!turn.take(2, now), "it is not its own to end");
        turn.end(1);
        assert!(turn.take(2, now));
        assert!(!turn.take(1, now + TURN_TIME_MAX / 2));
        assert!(turn.take(1, now + TURN_TIME_MAX), "2 has fallen silent");
        assert!(!turn.take(2, now + TURN_TIME_MAX));
    }
}
