//! Limits the bandwidth of all snapshots of a process in one direction.

use std::time::Duration;

use parking_lot::Mutex;

/// A rate limit that snapshots share, and a count of their bytes.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// 0 for no limit.
    bytes_per_second: u64,
    /// The time at which the chunks so far have had their share.
    free_at: Duration,
    bytes: u64,
}

impl RateLimiter {
    pub(crate) fn set_rate(&self, bytes_per_second: u64) {
        self.0.lock().bytes_per_second = bytes_per_second;
    }

    /// Returns the size of all chunks so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }

    /// Waits for a chunk's turn.
    pub(super) async fn wait(&self, bytes: usize, now: Duration) {
        let delay = self.reserve(bytes as u64, now);
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }

    fn reserve(&self, bytes: u64, now: Duration) -> Duration {
        let mut state = self.0.lock();
        let turn = state.free_at.max(now);
        let nanos = (bytes * 1_000_000_000).checked_div(state.bytes_per_second);
        state.free_at = turn + Duration::from_nanos(nanos.unwrap_or(0));
        state.bytes += bytes;
        turn - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_share_the_rate_and_idle_time_is_not_saved_up() {
        let pace = RateLimiter::default();
        pace.set_rate(100);
        let delay = |at| pace.reserve(200, Duration::from_secs(at)).as_secs();
        assert_eq!([0, 0, 1, 60, 60].map(delay), [0, 2, 3, 0, 2]);
        assert_eq!(pace.bytes(), 1_000);
    }
}
