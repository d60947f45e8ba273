//! The room that a store has for further replicas.
//!
//! A store's *capacity* is its data plus its free space above the reserve. It is *low* below a tenth of that.
//! Replicas leave a low store, and return for balance only above twice the mark, so no move is undone.

use std::time::Duration;

use super::{StoreStats, StoreView};

/// Time for which a store is assumed to have the quota at which its writes failed.
const QUOTA_MEMORY: Duration = Duration::from_secs(3600);

/// Time for which a heartbeat's figures take precedence over those of one that was sent earlier.
const REORDERING_TIME_MAX: Duration = Duration::from_secs(10);

/// The purpose of a new replica. It determines the space and the memory that the store must keep free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A repair, a drain, a manual move, or a split by size.
    Required,
    /// A move to the stores of the neighbour that will absorb the region.
    Merge,
    /// An administrator's plan, during which data still grows.
    Planned,
    /// The relief of a low store, or a better location.
    Relief,
    /// A move or a split that only spreads keys or load.
    Balance,
}

/// The facts about a store's space that its last heartbeat does not show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceHistory {
    /// The bytes of replicas that arrived since the last heartbeat, and in the interval before it.
    arrived: [u64; 2],
    /// The used bytes at which writes failed despite free space, and the time of that failure.
    quota: Option<(u64, Duration)>,
    /// The [`StoreStats::time_ms`] of the newest heartbeat, and the time of its arrival.
    newest: (u64, Duration),
}

impl SpaceHistory {
    pub(crate) fn on_arrival(&mut self, bytes: u64) {
        self.arrived[0] += bytes;
    }

    /// Records a heartbeat. One that was overtaken gets the earlier figures, which are more recent.
    pub(super) fn on_heartbeat(
        &mut self,
        before: &StoreStats,
        stats: &mut StoreStats,
        now: Duration,
    ) {
        if stats.time_ms < self.newest.0 && now < self.newest.1 + REORDERING_TIME_MAX {
            (stats.used_bytes, stats.available_bytes) = (before.used_bytes, before.available_bytes);
            stats.space = before.space;
            return;
        }
        self.newest = (stats.time_ms, now);
        self.arrived = [0, self.arrived[0]];
        let [old, new] = [before.space, stats.space].map(Option::unwrap_or_default);
        // `is_out_of_space` proves no quota: it lags behind the free space, and a slow log sets it too.
        if before.space.is_some()
            && new.no_space_errors > old.no_space_errors
            && stats.available_bytes.min(before.available_bytes) > 2 * new.reserve_bytes
        {
            self.quota = Some((stats.used_bytes, now));
        } else if !stats.is_out_of_space {
            self.quota.take_if(|(used, at)| {
                now > *at + QUOTA_MEMORY || stats.used_bytes > *used + new.reserve_bytes
            });
        }
    }
}

impl StoreView {
    /// Returns the bytes of new replicas that fit. It is negative if the store lacks the margin already, and
    /// unlimited for a store that has not reported its disk.
    pub(crate) fn room(&self, purpose: Purpose) -> i64 {
        let Some((free, capacity, reserve)) = self.space_for(purpose) else {
            return i64::MAX;
        };
        free - match purpose {
            Purpose::Required | Purpose::Merge => (capacity / 20).min(8 * reserve),
            Purpose::Planned => capacity / 20,
            Purpose::Relief => low_mark(capacity, reserve) * 5 / 4,
            Purpose::Balance => low_mark(capacity, reserve) * 2,
        }
    }

    /// Returns the bytes of replicas that must leave until the store is no longer low.
    pub(crate) fn excess_bytes(&self) -> u64 {
        let Some((free, capacity, reserve)) = self.space_for(Purpose::Relief) else {
            return 0;
        };
        // Removed replicas are garbage for a while. A store that refuses writes cannot wait for that.
        let garbage = self
            .stats
            .space
            .filter(|_| !self.stats.is_out_of_space)
            .map_or(0, |it| it.garbage_bytes);
        let arrived: u64 = self.space_history.arrived.iter().sum();
        (low_mark(capacity, reserve) - free)
            .max(0)
            .cast_unsigned()
            .saturating_sub(garbage + arrived)
    }

    /// Returns the free bytes above the reserve, the capacity and the reserve.
    fn space_for(&self, purpose: Purpose) -> Option<(i64, i64, i64)> {
        let signed = |bytes: u64| bytes.min(1 << 56).cast_signed();
        let (used, reserve) = (
            signed(self.stats.used_bytes),
            signed(self.stats.space?.reserve_bytes),
        );
        let mut free = signed(self.stats.available_bytes) - reserve;
        // A quota is a guess, which must not block a repair or a command.
        if let (Some((quota, _)), Purpose::Relief | Purpose::Balance) =
            (self.space_history.quota, purpose)
        {
            free = free.min(signed(quota) - used);
        }
        Some((
            free - signed(self.space_history.arrived.iter().sum()),
            (used + free).max(0),
            reserve,
        ))
    }
}

/// The reserve's share covers the steps in which logs and tables grow on a small disk.
fn low_mark(capacity: i64, reserve: i64) -> i64 {
    (capacity / 10).max(reserve / 2)
}
