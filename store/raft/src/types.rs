//! Values of one Raft group: ids, entries, durable state, configurations.
//!
//! These types are shared with the log (`tinykv-wal`) and the driver (`tinykv-replica`). They have
//! no behaviour beyond keeping themselves well formed.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;

/// The id of a Raft group within a process. On a store, this is the region's id. Never 0, never
/// reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u64);

/// The id of a Raft group member. Unique over the life of a cluster: a replacement peer gets a new
/// id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerId(pub u64);

/// A term (Raft §5.1). 0 before the first election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// A position in the log. The first entry has index 1; 0 means "before the log".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogIndex(pub u64);

impl LogIndex {
    /// Returns the next index.
    pub fn next(self) -> LogIndex {
        LogIndex(self.0 + 1)
    }

    /// Returns the previous index, saturating at 0.
    pub fn previous(self) -> LogIndex {
        LogIndex(self.0.saturating_sub(1))
    }
}

/// The permanent identity of an entry: two entries with the same index and term are identical (R2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The entry's term. It is compared first, because a log that ends in a later term is more up
    /// to date (Raft §5.4.1).
    pub term: Term,
    /// Position in the log.
    pub index: LogIndex,
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Term and index.
    pub id: EntryId,
    /// The entry's content.
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// The empty entry with which a new leader commits the entries of earlier terms (Raft §5.4.2).
    Empty,
    /// A state machine command, encoded once by the proposer and then shared without copying.
    Command(Bytes),
    /// A change of the group's membership, which takes effect when applied.
    Membership(MembershipChange),
}

impl Entry {
    /// Returns the entry's size in bytes as counted by every limit: its payload plus a fixed
    /// overhead.
    pub fn size(&self) -> usize {
        const OVERHEAD: usize = 24;
        OVERHEAD
            + match &self.payload {
                Payload::Empty => 0,
                Payload::Command(data) => data.len(),
                Payload::Membership(change) => 9 * change.steps.len() + change.context.len(),
            }
    }
}

/// A change of membership as one entry of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipChange {
    /// The steps of the change, at most one per peer. A simple change has one step, and several
    /// steps need joint consensus. An empty list leaves the current joint configuration.
    pub steps: Vec<MembershipStep>,
    /// Data that the driver needs when the change is applied, such as a new peer's store. Opaque to
    /// Raft.
    pub context: Bytes,
}

/// One step of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipStep {
    /// Adds the peer as a voter, or promotes a learner.
    AddVoter(PeerId),
    /// Adds the peer as a learner, which receives the log but does not vote, or demotes a voter.
    AddLearner(PeerId),
    /// Removes the peer from the group.
    Remove(PeerId),
}

/// The state that must be durable before any message that depends on it is sent (D1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term seen; never regresses.
    pub term: Term,
    /// The peer that this peer voted for in `term`.
    pub vote: Option<PeerId>,
    /// The highest index known to be committed. An increase on its own need not be written and may
    /// be lost. An increase in the same [`Ready`](crate::Ready) as entries must become durable with
    /// them, because a peer that logs a membership change must know that the previous one is
    /// committed.
    pub commit: LogIndex,
}

/// A group's membership as of one applied index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The voters, a majority of which forms a quorum.
    pub voters: BTreeSet<PeerId>,
    /// The outgoing voters of a joint configuration, a majority of which must also agree. Otherwise
    /// empty.
    pub voters_outgoing: BTreeSet<PeerId>,
    /// Peers that receive the log without a vote.
    pub learners: BTreeSet<PeerId>,
    /// Outgoing voters that become learners when the joint configuration is left.
    pub learners_next: BTreeSet<PeerId>,
}

/// A run of same-term entries, from `first` up to the next run's `first`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TermStart {
    /// The term of every entry of the run.
    pub term: Term,
    /// The first index of the run.
    pub first: LogIndex,
}

/// The log position and membership that a snapshot represents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMetadata {
    /// The last entry the snapshot contains.
    pub last: EntryId,
    /// The membership at that entry.
    pub configuration: Configuration,
}

macro_rules! display_number {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}

display_number!(GroupId, PeerId, Term, LogIndex);

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}
