//! Chooses the one connection that may continue when the server-wide memory limit is exceeded.
//!
//! If partially received commands filled the memory, none of them could be completed, answered and
//! freed. One connection at a time may therefore exceed the limit. This module does no I/O.

use std::time::Duration;

use tokio::time::Instant;

/// Time after which another connection may take the turn, in case the holder's client has stopped
/// sending.
const OVERDRAFT_TIME_MAX: Duration = Duration::from_secs(2);

/// The permission to exceed the memory limit, held by at most one connection.
#[derive(Debug, Default)]
pub(super) struct OverdraftPermit {
    holder: Option<(u64, Instant)>,
}

impl OverdraftPermit {
    /// Takes the turn if it is free or has expired. Returns whether `connection` holds it.
    pub(super) fn try_acquire(&mut self, connection: u64, now: Instant) -> bool {
        match self.holder {
            Some((holder, _)) if holder == connection => true,
            Some((_, since)) if now.duration_since(since) < OVERDRAFT_TIME_MAX => false,
            _ => {
                self.holder = Some((connection, now));
                true
            }
        }
    }

    /// Releases the turn if `connection` holds it.
    pub(super) fn release(&mut self, connection: u64) {
        self.holder.take_if(|(holder, _)| *holder == connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_overdraft_permit_is_exclusive_and_expires() {
        let now = Instant::now();
        let mut turn = OverdraftPermit::default();
        assert!(turn.try_acquire(1, now));
        assert!(turn.try_acquire(1, now), "it keeps it");
        assert!(!turn.try_acquire(2, now));
        turn.release(2);
        assert!(!turn.try_acquire(2, now), "it is not its own to end");
        turn.release(1);
        assert!(turn.try_acquire(2, now));
        assert!(!turn.try_acquire(1, now + OVERDRAFT_TIME_MAX / 2));
        assert!(
            turn.try_acquire(1, now + OVERDRAFT_TIME_MAX),
            "2 has fallen silent"
        );
        assert!(!turn.try_acquire(2, now + OVERDRAFT_TIME_MAX));
    }
}
