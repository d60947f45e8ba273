//! Timestamps that a store obtains from placement.
//!
//! The store needs them for two purposes. First, it verifies timestamps from clients: one that
//! placement has not allocated would hide later commits, or be hidden itself. Second, it accounts
//! for reads served by a region's earlier leaders, which only those leaders know. Before a store
//! chooses its first commit timestamp for a region in a given term and range, it obtains a new
//! timestamp. Those reads used earlier ones, because their leader could serve them only before this
//! one was elected, or before the regions were merged.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dashmap::DashMap;
use parking_lot::Mutex;
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{GroupId, Term};
use tinykv_transaction::Timestamp;

use crate::context::placement::CallError;
use crate::context::platform::Platform;

/// The timestamps that a store has obtained from placement.
#[derive(Debug, Default)]
pub(super) struct Timestamps {
    /// The number of calls to placement started so far.
    calls_started: AtomicU64,
    /// The result of the latest call. The lock is held during a call.
    last: tokio::sync::Mutex<Allocation>,
    /// The physical time of the latest timestamp, and the monotonic time of its arrival.
    time: Mutex<Option<(u64, Duration)>>,
    /// For each region, the leadership for which a timestamp was obtained.
    leaderships: DashMap<GroupId, Leadership>,
}

/// A period in which a store leads a region with an unchanged range.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leadership {
    pub(super) term: Term,
    /// The version in the region's epoch.
    pub(super) version: u64,
}

#[derive(Debug, Default)]
struct Allocation {
    /// The sequence number of the call.
    number: u64,
    timestamp: Timestamp,
}

impl Timestamps {
    /// Returns a timestamp that was requested from placement after this call began. Concurrent
    /// callers share one request.
    ///
    /// # Errors
    /// Fails if placement does not respond.
    pub(super) async fn allocate(&self, platform: &dyn Platform) -> Result<Timestamp, CallError> {
        let begun = self.calls_started.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if last.number <= begun {
            let number = self.calls_started.fetch_add(1, Ordering::SeqCst) + 1;
            let timestamp = platform.timestamp().await?;
            *last = Allocation { number, timestamp };
            *self.time.lock() = Some((timestamp.physical_ms(), platform.env().now()));
        }
        Ok(last.timestamp)
    }

    /// Returns the physical time of the latest timestamp, extrapolated to `now`, in milliseconds,
    /// or zero if there is none. After a failover, placement allocates timestamps slightly ahead of
    /// its clock.
    pub(super) fn time_ms(&self, now: Duration) -> u64 {
        let time = *self.time.lock();
        time.map_or(0, |(ms, at)| ms + now.saturating_sub(at).as_millis() as u64)
    }

    /// Returns whether a timestamp was obtained while leading the region in this term and range
    /// version.
    pub(super) fn is_synced(&self, region: GroupId, leadership: Leadership) -> bool {
        let known = self.leaderships.get(&region).map(|it| *it);
        known.is_some_and(|it| {
            it.term == leadership.term
                && (it.version == leadership.version || planted(Mutant::MergedReadersForgotten))
        })
    }

    /// Records that a timestamp was obtained after this leadership began.
    ///
    /// Each time the number of regions has doubled, those that are not `is_local` are forgotten.
    pub(super) fn mark_synced(
        &self,
        region: GroupId,
        leadership: Leadership,
        is_local: impl Fn(GroupId) -> bool,
    ) {
        let before = self.leaderships.insert(region, leadership);
        if before.is_some_and(|it| it.term == leadership.term && it.version < leadership.version) {
            tinykv_machine::probe::hit("timestamp_drawn_for_a_new_range");
        }
        if before.is_none() && self.leaderships.len().is_power_of_two() {
            self.leaderships.retain(|region, _| is_local(*region));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leadership(term: u64, version: u64) -> Leadership {
        Leadership {
            term: Term(term),
            version,
        }
    }

    #[test]
    fn an_election_and_a_merge_each_need_a_new_timestamp() {
        let (timestamps, region) = (Timestamps::default(), GroupId(1));
        timestamps.mark_synced(region, leadership(2, 5), |_| true);
        assert!(timestamps.is_synced(region, leadership(2, 5)));
        assert!(!timestamps.is_synced(region, leadership(3, 5)));
        assert!(!timestamps.is_synced(region, leadership(2, 6)));
    }

    #[test]
    fn regions_that_have_left_the_store_are_forgotten() {
        let timestamps = Timestamps::default();
        for id in 1..1_000 {
            timestamps.mark_synced(GroupId(id), leadership(1, 1), |it| it.0 == 1 || it.0 == id);
        }
        assert!(timestamps.leaderships.len() <= 4);
        assert!(timestamps.is_synced(GroupId(1), leadership(1, 1)));
    }
}
