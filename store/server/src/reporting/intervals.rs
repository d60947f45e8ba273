//! How often a store reports, and how long it waits.

use std::time::Duration;

/// The default is right for every process. The simulator, in which a whole life takes seconds, sets
/// shorter ones.
#[derive(Clone, Copy, Debug)]
pub struct Intervals {
    /// The longest time between heartbeats of the store that placement may ask for.
    pub store_heartbeat_max: Duration,
    /// Seconds between heartbeats of a region at rest.
    pub region_at_rest_s: u64,
    /// Time between heartbeats of a region about which something is under way.
    pub region_under_way: Duration,
    /// A peer that is silent for longer is reported as down.
    pub down_after: Duration,
    /// Time the leader has to carry out an order.
    pub order_time_max: Duration,
    /// Time between searches for peers without a leader.
    pub orphan_search: Duration,
    /// How long a peer has no leader before placement is asked about it: far longer than an election
    /// or than the news of a change of membership take.
    pub leaderless: Duration,
    /// Time between looks whether history of transactional keys can go.
    pub collection: Duration,
    /// How long a transaction may hold locks on raw keys before it is ended.
    pub raw_lock_life: Duration,
}

impl Default for Intervals {
    fn default() -> Intervals {
        Intervals {
            store_heartbeat_max: Duration::from_secs(30),
            region_at_rest_s: 10,
            region_under_way: Duration::from_millis(300),
            down_after: Duration::from_secs(10),
            order_time_max: Duration::from_secs(10),
            orphan_search: Duration::from_secs(10),
            leaderless: Duration::from_secs(60),
            raw_lock_life: Duration::from_secs(2),
            collection: Duration::from_secs(10),
        }
    }
}
