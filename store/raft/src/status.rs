//! Types that describe a group's current state.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::message::Seq;
use crate::types::{Configuration, EntryId, HardState, LogIndex, PeerId, Term};

/// A peer's current role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Asks whether it could win an election.
    PreCandidate,
    /// Campaigns for election in the current term.
    Candidate,
    /// Leads the current term.
    Leader,
}

/// A leader's right to serve reads without contacting a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The term in which the lease was granted.
    pub term: Term,
    /// The expiry time on the leader's monotonic clock. A read whose snapshot is taken earlier is
    /// linearizable.
    pub valid_until: Duration,
}

/// A copy of a group's state, for status pages and tests. Not for hot paths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This peer's id.
    pub id: PeerId,
    /// This peer's role.
    pub role: Role,
    /// The leader, if known.
    pub leader: Option<PeerId>,
    /// Term, vote, commit index.
    pub hard_state: HardState,
    /// The applied index.
    pub applied: LogIndex,
    /// The last index that is durable in this peer's log.
    pub durable: LogIndex,
    /// The last entry of the log.
    pub last: EntryId,
    /// The last entry removed from the log by compaction or a snapshot.
    pub truncated: EntryId,
    /// Bytes of entries in memory.
    pub memory_bytes: usize,
    /// Bytes proposed by this leader and not committed.
    pub uncommitted_bytes: usize,
    /// The current membership.
    pub configuration: Configuration,
    /// The progress of every other peer. Empty unless this peer leads.
    pub peers: BTreeMap<PeerId, PeerStatus>,
    /// On a leader, the target of the leader transfer in progress.
    pub transfer: Option<PeerId>,
    /// On a leader, the last round sent.
    pub seq: Seq,
    /// On a leader, the last round that a quorum echoed.
    pub confirmed: Seq,
    /// On a leader, the current lease.
    pub lease: Option<Lease>,
    /// The time until which this peer neither votes nor campaigns.
    pub vote_hold_until: Duration,
}

/// A peer's replication progress, as known to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer's replication mode.
    pub state: PeerState,
    /// The last index known to be durable on the peer.
    pub matched: LogIndex,
    /// The next entry to send.
    pub next: LogIndex,
    /// Bytes sent and not acknowledged.
    pub in_flight_bytes: usize,
    /// Appends sent and not acknowledged.
    pub in_flight_messages: usize,
    /// Whether the peer has replied since the last quorum check.
    pub active: bool,
}

/// The mode in which the leader replicates to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// The leader searches for the last matching entry, one append at a time.
    Probe,
    /// Appends are pipelined.
    Replicate,
    /// A snapshot is in flight. The peer receives only heartbeats.
    Snapshot,
}
