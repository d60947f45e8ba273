//! A store's reporting intervals and timeouts.

use std::time::Duration;

/// Reporting intervals and timeouts. Real processes use the defaults. The simulator sets shorter
/// ones, because its runs last only seconds.
#[derive(Clone, Copy, Debug)]
pub struct Intervals {
    /// Maximum interval between store heartbeats that placement may request.
    pub store_heartbeat_max: Duration,
    /// Seconds between heartbeats of an idle region.
    pub region_idle_s: u64,
    /// Interval between heartbeats of a region with a change in progress.
    pub region_in_progress: Duration,
    /// Time after which a silent peer is reported as down.
    pub down_after: Duration,
    /// Timeout for the leader to execute an order.
    pub order_time_max: Duration,
    /// Interval between searches for peers without a leader.
    pub orphan_search: Duration,
    /// Time without a leader after which a peer's membership is checked with placement. It is far
    /// longer than an election or the propagation of a membership change.
    pub leaderless: Duration,
    /// Interval between garbage collection rounds for transactional keys.
    pub gc: Duration,
    /// Maximum time for which a transaction may hold locks on raw keys before it is ended.
    pub raw_lock_ttl: Duration,
    /// Interval between searches for the fence in the cluster's archive.
    pub fence: Duration,
}

impl Default for Intervals {
    fn default() -> Intervals {
        Intervals {
            store_heartbeat_max: Duration::from_secs(30),
            region_idle_s: 10,
            region_in_progress: Duration::from_millis(300),
            down_after: Duration::from_secs(10),
            order_time_max: Duration::from_secs(10),
            orphan_search: Duration::from_secs(10),
            leaderless: Duration::from_mins(1),
            raw_lock_ttl: Duration::from_secs(2),
            gc: Duration::from_secs(10),
            fence: Duration::from_secs(1),
        }
    }
}
