//! Callbacks by which a process learns of its node's events.

use std::time::Duration;

use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{ObservedEntry, RegionChange};

/// Callbacks for a node's events. They run on a shard's thread and must not block.
pub trait Hooks: Send + Sync + 'static {
    /// Called when a local region is created, changed or removed, or gets a new leader. The
    /// directory already reflects the change.
    fn on_region_changed(&self, _change: &RegionChange) {}

    /// Called with the effects of an applied entry, if observation is enabled on the shards.
    fn on_observed(&self, _observed: &ObservedEntry) {}

    /// Returns whether [`Hooks::on_observed`] should currently receive all writes.
    fn wants_writes(&self) -> bool {
        false
    }

    /// Returns whether snapshots carry large tables as files. Otherwise all data travels as pairs.
    fn sends_tables(&self) -> bool {
        false
    }

    /// Returns placement's time at the monotonic time `now`, in milliseconds, or 0 if it is unknown.
    fn time_ms(&self, _now: Duration) -> u64 {
        0
    }

    /// Called with the [`Hooks::time_ms`] in another process's heartbeat.
    fn on_peer_time(&self, _time_ms: u64, _now: Duration) {}

    /// Called when a replica is found to be damaged and stops participating in its group.
    fn on_damaged(&self, _group: GroupId, _peer: PeerId) {}
}

/// Hooks that ignore all events.
impl Hooks for () {}
