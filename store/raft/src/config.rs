//! The inputs for starting a group: its settings and its recovered state.

use std::time::Duration;

use crate::types::{Configuration, Entry, EntryId, HardState, LogIndex, PeerId, TermStart};

/// Settings of one group. All peers of a group should use the same values, especially for
/// `vote_hold`.
#[derive(Clone, Debug)]
pub struct Config {
    /// This peer's id.
    pub id: PeerId,
    /// Minimum election timeout in ticks. Also the check-quorum interval and the timeout of a
    /// leader transfer.
    pub election_ticks_min: u32,
    /// Election timeouts are chosen at random from `election_ticks_min..election_ticks_max`.
    pub election_ticks_max: u32,
    /// Ticks between heartbeats to a peer that receives no other messages.
    pub heartbeat_ticks: u32,
    /// Maximum bytes of entries in one append. A larger entry is sent on its own.
    pub append_bytes_max: usize,
    /// Maximum bytes of unacknowledged entries per peer. Sending pauses at the limit.
    pub in_flight_bytes_max: usize,
    /// Maximum number of unacknowledged appends per peer. Sending pauses at the limit.
    pub in_flight_messages_max: usize,
    /// Maximum bytes that this leader has proposed but not committed. Above it,
    /// [`propose`](crate::Raft::propose) returns `Busy`. A single larger entry is accepted if
    /// nothing else is uncommitted.
    pub uncommitted_bytes_max: usize,
    /// Maximum bytes of the log kept in memory. Above it, entries that are durable and were passed
    /// to the driver for apply are evicted. A peer that still needs them causes a
    /// [`Fetch`](crate::Fetch).
    pub memory_bytes_max: usize,
    /// The time for which a voter neither votes nor campaigns after echoing a round. It must be the
    /// *longest* vote hold in the cluster, because a restarted peer also waits this long. It must
    /// be well above the heartbeat interval (`heartbeat_ticks`), or live leaders are deposed.
    pub vote_hold: Duration,
    /// Maximum drift of a monotonic clock against real time, in percent, below 100. The lease lasts
    /// `vote_hold * (100 - d) / (100 + d)`.
    pub drift_percent: u32,
    /// This peer's priority for leadership.
    pub leader_priority: LeaderPriority,
    /// The component that proposes leaving a joint configuration.
    pub joint_exit: JointExit,
    /// Seed for the randomised election timeouts.
    pub seed: u64,
}

impl Config {
    /// Returns the defaults for a 50 ms tick: an election timeout of 10 to 20 ticks, a heartbeat
    /// every 2 ticks and a vote hold of 500 ms.
    pub fn new(id: PeerId, seed: u64) -> Config {
        const KIB: usize = 1 << 10;
        const MIB: usize = 1 << 20;
        Config {
            id,
            election_ticks_min: 10,
            election_ticks_max: 20,
            heartbeat_ticks: 2,
            append_bytes_max: 256 * KIB,
            in_flight_bytes_max: 4 * MIB,
            in_flight_messages_max: 128,
            uncommitted_bytes_max: 32 * MIB,
            memory_bytes_max: 4 * MIB,
            vote_hold: Duration::from_millis(500),
            drift_percent: 20,
            leader_priority: LeaderPriority::Normal,
            joint_exit: JointExit::Automatic,
            seed,
        }
    }

    /// Validates the settings. The error describes the first problem in one sentence.
    pub fn validate(&self) -> Result<(), String> {
        let wrong = |sentence: &str| Err(sentence.to_owned());
        if self.id == PeerId(0) {
            return wrong("the id of a peer must not be 0");
        }
        if self.heartbeat_ticks == 0 {
            return wrong("heartbeat_ticks must be at least 1");
        }
        if self.election_ticks_min <= self.heartbeat_ticks {
            return wrong("election_ticks_min must exceed heartbeat_ticks");
        }
        if self.election_ticks_max <= self.election_ticks_min {
            return wrong("election_ticks_max must exceed election_ticks_min");
        }
        if self.append_bytes_max == 0 || self.in_flight_messages_max == 0 {
            return wrong("append_bytes_max and in_flight_messages_max must not be 0");
        }
        if self.in_flight_bytes_max < self.append_bytes_max {
            return wrong("in_flight_bytes_max must be at least append_bytes_max");
        }
        if self.drift_percent >= 100 {
            return wrong("drift_percent must be below 100");
        }
        Ok(())
    }
}

/// A peer's priority for leadership, relative to the other voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderPriority {
    /// The default priority.
    Normal,
    /// The peer leads only if no other peer does, for example because its disk is full or its store
    /// is being drained. It campaigns last and declines leader transfers. As leader, it offers
    /// leadership once to each caught-up voter until one accepts. It steps down if it cannot
    /// persist entries that the others have committed.
    Last,
}

/// The component that proposes leaving a joint configuration, with a
/// [`MembershipChange`](crate::MembershipChange) that has no steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JointExit {
    /// The leader's core proposes it, with an empty context, as soon as it has applied the joint
    /// configuration.
    Automatic,
    /// The leader's driver proposes it with
    /// [`propose_membership`](crate::Raft::propose_membership). This includes a new leader that
    /// finds a joint configuration in effect.
    ByDriver,
}

/// The origin of a peer, which determines whether it must observe a vote hold at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Birth {
    /// Newly created with an id never used before, so no earlier vote hold can exist. A new group
    /// with a single voter campaigns immediately.
    New,
    /// Newly created by a split. The range's previous leader may still hold a lease on it, so this
    /// peer neither votes nor campaigns until `vote_hold` after `started_at`. The exception is the
    /// candidate on the store of the parent's leader
    /// ([`Raft::campaign_first`](crate::Raft::campaign_first)).
    Split,
    /// Restarted. The peer neither votes nor campaigns until `vote_hold` after `started_at`.
    Restarted,
}

/// The state a group starts from, as recovered by the driver.
#[derive(Clone, Debug)]
pub struct Initial {
    /// Term, vote and commit index as last written.
    pub hard_state: HardState,
    /// The membership at `applied`. Empty for a peer that waits for its first snapshot.
    pub configuration: Configuration,
    /// The state machine's applied index. At least `truncated.index`.
    pub applied: LogIndex,
    /// The last entry removed from the log by a snapshot or by compaction; 0@0 if none.
    pub truncated: EntryId,
    /// The runs of same-term entries after `truncated`, ascending. Empty if the log is empty.
    pub terms: Vec<TermStart>,
    /// The last entry of the log; equal to `truncated` if the log is empty.
    pub last: EntryId,
    /// The newest entries, ending at `last`: as many as the driver has in memory, possibly none.
    pub tail: Vec<Entry>,
    /// The monotonic time at startup.
    pub started_at: Duration,
    /// Whether the peer is new, created by a split, or restarted.
    pub birth: Birth,
}

impl Initial {
    /// Returns the empty state of a peer in a new group. With an empty configuration, the peer
    /// waits for a snapshot.
    pub fn new(configuration: Configuration, started_at: Duration) -> Initial {
        Initial {
            hard_state: HardState::default(),
            configuration,
            applied: LogIndex(0),
            truncated: EntryId::default(),
            terms: Vec::new(),
            last: EntryId::default(),
            tail: Vec::new(),
            started_at,
            birth: Birth::New,
        }
    }
}
