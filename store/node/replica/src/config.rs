//! Settings of a shard.

use std::time::Duration;

use tinykv_raft::LeaderPriority;

use crate::region::StoreId;

/// Settings of a [`crate::Shard`] and of every group in it.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    /// The store that hosts this shard.
    pub store: StoreId,
    /// The seed for election timeouts. The shell picks a different one at each process start.
    pub seed: u64,
    /// Time between two [`crate::Event::Tick`]s. Default 50 ms.
    pub tick: Duration,
    /// Ticks between heartbeats. Default 2.
    pub heartbeat_ticks: u32,
    /// Minimum ticks without a leader before an election. Default 10.
    pub election_ticks_min: u32,
    /// Maximum ticks without a leader before an election. Default 20.
    pub election_ticks_max: u32,
    /// The time for which a voter supports no other candidate after replying to its leader. Default
    /// 500 ms.
    pub vote_hold: Duration,
    /// The vote hold that leaders ask for when they use support, which then covers the time between
    /// their rounds. It bounds the time of a fail-over under load. Default 200 ms.
    pub vote_hold_supported: Duration,
    /// Whether leaders rely on the support of other stores, instead of rounds in each group. Stores
    /// set it, and placement's members do not. Default false.
    pub uses_support: bool,
    /// Maximum bytes of entries in one append. Default 256 KiB.
    pub append_bytes_max: usize,
    /// Maximum bytes of appends in flight to one follower. Default 4 MiB.
    pub in_flight_bytes_max: usize,
    /// Maximum number of appends in flight to one follower. Default 128.
    pub in_flight_messages_max: usize,
    /// Whether followers learn of a command's commit only with the next append or heartbeat.
    /// Suitable for state machines that are read only on the leader. Default false.
    pub defers_commit_notices: bool,
    /// Maximum bytes proposed but not committed in one group. Further proposals fail with
    /// [`crate::BusyReason::Uncommitted`]. Default 16 MiB.
    pub uncommitted_bytes_max: usize,
    /// Maximum bytes of recent entries that a group keeps in memory. Default 1 MiB.
    pub memory_bytes_max: usize,
    /// Maximum number of pending requests in one group. Further requests fail with
    /// [`crate::BusyReason::Waiters`]. Default 16,384.
    pub waiters_max: usize,
    /// Maximum bytes of committed entries waiting for apply in one (parked) group. Above it,
    /// appends from the leader are dropped until the group has caught up. Default 32 MiB.
    pub apply_backlog_bytes_max: usize,
    /// Maximum bytes of log that a leader keeps for slow followers. Above it, the leader compacts
    /// its log and they get a snapshot. Default 64 MiB.
    pub log_bytes_max: u64,
    /// Maximum bytes of log that a leader keeps for unresponsive followers. Default 16 MiB. Both limits
    /// rise to the region's size.
    pub log_bytes_silent_max: u64,
    /// Maximum number of entries by which a learner may lag and still be promoted. Default 1,024.
    pub promote_lag_max: u64,
    /// The retry delay suggested in [`crate::Refusal::Busy`]. Default 20 ms.
    pub busy_retry_delay: Duration,
    /// Time between the campaigns of two groups whose leaders failed together. Default 1 ms.
    pub campaign_stagger: Duration,
    /// Maximum time over which the campaigns of all groups whose leaders failed together are
    /// spread. Default 500 ms.
    pub campaign_spread_max: Duration,
    /// Ticks without a request after which an idle group hibernates
    /// ([`crate::HibernationMessage`]), if its stores are [fresh](crate::Event::StoreFresh).
    /// `None`, the default, disables hibernation. Stores should use
    /// [`ShardConfig::HIBERNATE_AFTER_TICKS`].
    pub hibernate_after_ticks: Option<u32>,
    /// Ticks that a frozen region waits for all its peers to receive its whole log, before it asks
    /// its target to decline the merge. Default 100.
    pub merge_timeout_ticks: u32,
    /// This store's priority for leadership, which [`crate::Event::SetLeaderPriority`] changes.
    /// Default `Normal`.
    pub leader_priority: LeaderPriority,
    /// Whether [`crate::Effects::observed`] is filled. Default false.
    pub observe: bool,
    /// Whether each observed entry includes all its writes. Default false.
    pub observe_writes: bool,
    /// Whether every run that takes the short path also takes the full one, and asserts that it does
    /// nothing more. Tests turn this on. Default false.
    pub checks_short_path: bool,
    /// Whether acknowledged log records were ever found damaged. If so, this store may have lost
    /// all records of some peers (`shard/creation.rs`). Default false.
    pub log_was_damaged: bool,
}

impl ShardConfig {
    /// The recommended idle time before hibernation: 30 seconds at the default tick. Falling asleep costs
    /// more messages than a settled group sends in that time.
    pub const HIBERNATE_AFTER_TICKS: u32 = 600;

    /// Returns the ticks between two visits of a settled peer: five seconds at the default tick. Idle time
    /// is counted in these steps, so they are shorter if groups hibernate early.
    pub(crate) fn slow_ticks(&self) -> u32 {
        let limit = self.hibernate_after_ticks.unwrap_or(u32::MAX);
        (limit / 6).clamp(20, 100)
    }

    /// Returns the default settings.
    pub fn new(store: StoreId, seed: u64) -> ShardConfig {
        ShardConfig {
            store,
            seed,
            tick: Duration::from_millis(50),
            heartbeat_ticks: 2,
            election_ticks_min: 10,
            election_ticks_max: 20,
            vote_hold: Duration::from_millis(500),
            vote_hold_supported: Duration::from_millis(200),
            uses_support: false,
            append_bytes_max: 256 << 10,
            in_flight_bytes_max: 4 << 20,
            in_flight_messages_max: 128,
            defers_commit_notices: false,
            uncommitted_bytes_max: 16 << 20,
            memory_bytes_max: 1 << 20,
            waiters_max: 16_384,
            apply_backlog_bytes_max: 32 << 20,
            log_bytes_max: 64 << 20,
            log_bytes_silent_max: 16 << 20,
            promote_lag_max: 1_024,
            busy_retry_delay: Duration::from_millis(20),
            campaign_stagger: Duration::from_millis(1),
            campaign_spread_max: Duration::from_millis(500),
            hibernate_after_ticks: None,
            merge_timeout_ticks: 100,
            leader_priority: LeaderPriority::Normal,
            observe: false,
            observe_writes: false,
            checks_short_path: false,
            log_was_damaged: false,
        }
    }
}
