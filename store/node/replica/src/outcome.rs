//! Request outcomes: exactly one [`Outcome`] per waiter.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_raft::{EntryId, LogIndex, PeerId, Term};

use crate::region::{Peer, Region, StoreId};

/// Identifies a pending request. The shell chooses it, and it is unique among a shard's pending
/// requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WaiterId(pub u64);

/// The outcome of a request (F1). `R` is the state machine's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<R> {
    /// The request succeeded: it is applied locally and durable on a majority.
    Ok(Answer<R>),
    /// The request has not taken effect and never will. A read that was not served always ends this
    /// way.
    DefinitelyNot(Refusal),
    /// The request may have taken effect, or may still do so, at most once.
    Undetermined(UndeterminedReason),
}

/// The result of a successful request, by kind of request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer<R> {
    /// A command was applied.
    Applied {
        /// The command's position in the log.
        entry: EntryId,
        /// The state machine's reply.
        reply: R,
    },
    /// A read may be served. Take the snapshot, then check epoch and range against the published
    /// region.
    Read(ReadGrant),
    /// A membership change or another administrative command was applied. Holds the resulting
    /// region.
    Changed(Arc<Region>),
    /// A split was applied. Holds all parts from left to right, starting with the original region.
    Split(Vec<Arc<Region>>),
    /// Leadership was transferred to the given peer.
    Transferred(PeerId),
}

/// Permission to read. A snapshot taken afterwards contains every write acknowledged before the
/// request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadGrant {
    /// The commit index that the read waited for. It is applied locally.
    pub index: LogIndex,
    /// The region when the grant was made.
    pub region: Arc<Region>,
}

/// The reason a request was rejected. Each variant calls for a different reaction from the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This peer is not the leader. Retry on the leader, or wait for an election.
    NotLeader {
        /// The leader, if known here.
        leader: Option<Peer>,
        /// This peer's current term.
        term: Term,
    },
    /// The client's view of the region is stale, or newer than this replica's.
    EpochNotMatch {
        /// The locally known regions that cover the requested range.
        regions: Vec<Arc<Region>>,
    },
    /// The group has no peer on this store.
    RegionNotFound,
    /// The request is addressed to a peer other than the group's local one.
    PeerMismatch {
        /// The local peer.
        here: PeerId,
    },
    /// A key of the command is outside the region.
    KeyNotInRegion {
        /// The routing key.
        key: Bytes,
        /// The region as known here.
        region: Arc<Region>,
    },
    /// The request cannot be accepted at the moment, and nothing was proposed. Retry after `wait`.
    Busy {
        /// The exhausted resource or conflicting operation.
        reason: BusyReason,
        /// The suggested delay before a retry.
        wait: Duration,
    },
    /// The region has not yet reached its replica count, so no write can be acknowledged (F4).
    NotOpen,
    /// The log does not end at the index of [`crate::Command::only_after`].
    LogMoved,
    /// The request's deadline passed before it was proposed (K4) or, for a read, before it could be
    /// served.
    DeadlineExceeded,
    /// Another entry was committed at the command's log index, or one of a later term before it.
    Superseded {
        /// The entry that was committed instead.
        by: EntryId,
    },
    /// The state machine cannot decode the command.
    Malformed {
        /// A description of the problem.
        problem: &'static str,
    },
    /// The membership change is invalid.
    Membership(MembershipRefusal),
    /// The split is invalid.
    Split(SplitRefusal),
    /// The merge is invalid.
    Merge(MergeRefusal),
    /// A leader transfer did not complete in time. The old leader continues.
    TransferFailed,
    /// The process is shutting down.
    ShuttingDown,
    /// This replica is damaged and waits to be replaced.
    Damaged,
}

/// The exhausted resource or conflicting operation behind a [`Refusal::Busy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BusyReason {
    /// Too many bytes are proposed and not yet committed.
    Uncommitted,
    /// Too many requests wait in this group.
    Waiters,
    /// Too many requests are queued for the shard. The shell reports this before the shard sees the
    /// request.
    Inbox,
    /// The engine or the log is behind with its writes. Reported by the shell.
    WriteStall,
    /// The disk is full. Reported by the shell.
    DiskFull,
    /// A leader transfer is in progress.
    Transferring,
    /// A new leader has not yet committed an entry of its own term.
    LeaderNotReady,
    /// Another membership change is in progress.
    MembershipPending,
    /// A split is in progress.
    Splitting,
    /// A merge is in progress.
    Merging,
    /// A peer lags too far behind for the region to be merged.
    PeerBehind,
    /// The learner is too far behind to be promoted.
    LearnerBehind,
    /// Too few of the voters that a membership change would leave have answered.
    VotersSilent,
    /// The replica is being created, replaced by a snapshot, or destroyed.
    NotInService,
}

/// The reason a membership change is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipRefusal {
    /// The peer belongs to the region already.
    PeerExists(PeerId),
    /// The store has a peer of the region already.
    StoreHasPeer(StoreId),
    /// No such peer.
    PeerUnknown(PeerId),
    /// Only a learner can be promoted.
    NotALearner(PeerId),
    /// The last voter cannot be removed or demoted.
    LastVoter,
    /// A single step cannot remove or demote the leader, which must transfer leadership first. A
    /// change with several steps can: the leader then transfers leadership when it stops being a
    /// voter.
    RemovesLeader(PeerId),
    /// Only a voter can be demoted.
    NotAVoter(PeerId),
    /// A peer is named by two steps.
    NamedTwice(PeerId),
    /// The change has no steps, or more than the maximum.
    StepCount {
        /// The number of steps in the change.
        steps: usize,
        /// The maximum number of steps. The minimum is one.
        steps_max: usize,
    },
}

/// The reason a split is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SplitRefusal {
    /// A split key is not in the region.
    KeyOutside {
        /// The routing key.
        key: Bytes,
    },
    /// A split key is the region's first key or its end: one part would be empty.
    KeyAtBorder {
        /// The routing key.
        key: Bytes,
    },
    /// A split key is not greater than the previous one.
    KeysNotAscending {
        /// The routing key.
        key: Bytes,
    },
    /// The children's ids do not match the region or the keys.
    WrongIds {
        /// A description of the problem.
        problem: &'static str,
    },
    /// The split has no keys, or more than the maximum.
    TooMany {
        /// The number of keys in the request.
        keys: usize,
        /// The maximum number of keys. The minimum is one.
        keys_max: usize,
    },
}

/// The reason a merge is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MergeRefusal {
    /// Source and target are the same region.
    SameRegion,
    /// The regions are not adjacent.
    NotNeighbours,
    /// The state machine requires a permanent boundary between the regions.
    BorderStays {
        /// The routing key.
        key: Bytes,
    },
    /// One of the regions has a learner or is in a joint membership.
    MembershipUnsettled,
    /// The regions' peers are not on the same stores.
    OtherStores,
    /// The target is itself being merged into another region.
    TargetMerging,
    /// The source is not frozen for this merge.
    NotFrozen,
    /// The state machine cannot combine the regions' states at present.
    IncompatibleStates,
}

/// The reason the outcome of a proposed command is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UndeterminedReason {
    /// The deadline passed while the command was pending in the log.
    DeadlineExceeded,
    /// The replica was removed or destroyed while the command was pending in its log.
    RegionGone,
    /// A snapshot skipped over the command's log index.
    SnapshotInstalled,
    /// The process shut down while the command was pending in the log.
    ShuttingDown,
    /// The replica was found damaged while the command was pending in the log.
    Damaged,
}
