//! Limits an export to its share of the processors while the store is busy.
//!
//! The share is one of processor time. An export that competes with writers takes longer for the same
//! work, and sleeping in proportion to that would slow it twice.

use std::time::Duration;

use super::cluster::ClusterState;
use super::platform::Platform;

/// A store is busy if it has applied this many writes in the current and the previous second.
const BUSY_WRITES: u64 = 100;

/// The share until placement has reported one.
const CPU_PERCENT_DEFAULT: u32 = 25;

const SECOND: Duration = Duration::from_secs(1);

/// Throttles an export by sleeping between its turns while the store is busy.
pub(crate) struct Throttle<'a> {
    platform: &'a dyn Platform,
    cluster: &'a ClusterState,
    /// The engine's sequence number at the start of the previous and of the current second.
    sequences: [u64; 2],
    second_begun: Duration,
    /// The time at which the turns so far are within their share.
    repaid_at: Duration,
}

impl<'a> Throttle<'a> {
    pub(crate) fn new(platform: &'a dyn Platform, cluster: &'a ClusterState) -> Throttle<'a> {
        let now = platform.env().now();
        Throttle {
            platform,
            cluster,
            sequences: [platform.lsm().snapshot().sequence().0; 2],
            second_begun: now,
            repaid_at: now,
        }
    }

    /// Wraps a turn's work, so that it also returns the processor time that it has used.
    pub(crate) fn timed<T, E, W: FnOnce() -> Result<T, E>>(
        &self,
        work: W,
    ) -> impl FnOnce() -> Result<(T, Duration), E> + use<T, E, W> {
        let clock = self.platform.thread_clock();
        move || {
            let began = clock();
            Ok((work()?, clock().saturating_sub(began)))
        }
    }

    /// Sleeps after a turn that has used the processor time `worked`, if the export is ahead of its share.
    pub(crate) async fn maybe_sleep(&mut self, worked: Duration) {
        let (now, sequence) = (
            self.platform.env().now(),
            self.platform.lsm().snapshot().sequence().0,
        );
        if now >= self.second_begun + SECOND {
            (self.sequences, self.second_begun) = ([self.sequences[1], sequence], now);
        }
        if sequence.saturating_sub(self.sequences[0]) < BUSY_WRITES {
            self.repaid_at = now;
            return;
        }
        let percent = self
            .cluster
            .backup_cpu_percent()
            .unwrap_or(CPU_PERCENT_DEFAULT);
        let pairs = self.platform.processors().max(2) as f64 / 2.0;
        let due = worked.div_f64(f64::from(percent) / 100.0 * pairs);
        // A long wait for the storage earns no more than a short burst.
        self.repaid_at = (self.repaid_at + due).max(now.saturating_sub(SECOND));
        self.platform
            .sleep(self.repaid_at.saturating_sub(now))
            .await;
    }
}
