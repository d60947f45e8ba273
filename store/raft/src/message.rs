//! Messages between the peers of a group.

use std::fmt;
use std::time::Duration;

use crate::support::SupportEpoch;
use crate::types::{Entry, EntryId, LogIndex, PeerId, SnapshotMetadata, Term};

/// One message between two peers of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender.
    pub from: PeerId,
    /// The receiver.
    pub to: PeerId,
    /// The sender's current term, even in a pre-vote, whose proposed term is in the body.
    pub term: Term,
    /// The message's content.
    pub body: MessageBody,
}

/// The kinds of messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageBody {
    /// A (pre-)candidate's request for a vote.
    VoteRequest(VoteRequest),
    /// The reply to a vote request.
    VoteReply(VoteReply),
    /// Entries from the leader. An append without entries is a heartbeat (Raft §5.2).
    Append(Append),
    /// A follower's reply to an append or a snapshot.
    AppendReply(AppendReply),
    /// A notice that a snapshot's data has arrived out of band.
    Snapshot(Snapshot),
    /// The leader's request that the receiver take over leadership.
    TimeoutNow(TimeoutNow),
}

/// The number of a leader's round within its term, starting at 1. In a reply, 0 means that no round
/// is echoed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seq(pub u64);

impl Seq {
    /// Returns the next round number.
    pub fn next(self) -> Seq {
        Seq(self.0 + 1)
    }
}

impl fmt::Display for Seq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The round that every message from a leader carries and the receiver echoes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatRound {
    /// The round in which the message was sent.
    pub seq: Seq,
    /// The time, from receipt, for which a peer that echoes the round neither votes nor campaigns.
    pub vote_hold: Duration,
}

/// A real vote, or a pre-vote that asks whether the vote would be granted (§9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteKind {
    /// No peer changes its term or vote.
    PreVote,
    /// The receiver advances to the term and records its vote.
    Vote,
}

/// A token with which a leader gives up its lease and releases the vote holds for its rounds up to
/// `seq`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransferToken {
    /// The leader's term.
    pub term: Term,
    /// The last round that the leader sent.
    pub seq: Seq,
}

/// A (pre-)candidate's request for a vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    /// Pre-vote or vote.
    pub kind: VoteKind,
    /// The term that the candidate wants to lead.
    pub campaign: Term,
    /// The last entry of the candidate's log.
    pub last: EntryId,
    /// The previous leader's token, set during a leader transfer.
    pub token: Option<TransferToken>,
    /// Whether a split created the candidate on the store of the parent's leader. That leader has
    /// applied the split, so no lease covers the range and the new voters need not wait.
    pub first: bool,
}

/// The reply to a [`VoteRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoteReply {
    /// The request's kind.
    pub kind: VoteKind,
    /// The request's campaign term.
    pub campaign: Term,
    /// The reason for refusing, or `None` if the vote is granted.
    pub refusal: Option<Refusal>,
    /// The last entry that the voter knows to be committed. A candidate that has this entry learns
    /// that it is committed. This prevents a deadlock when the entry removes the voter itself,
    /// which may not campaign but would keep refusing its vote because its log is longer.
    pub commit: EntryId,
}

/// The reason a vote is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The voter is under a vote hold for this duration. A retry after it may succeed.
    Promised(Duration),
    /// The candidate's log or term is behind.
    Behind,
    /// The voter has voted for another peer in this term.
    Voted,
}

/// A leader's message that replicates entries, announces its commit index and renews its
/// leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The entry right before `entries`; 0@0 matches every log.
    pub previous: EntryId,
    /// The consecutive entries after `previous`. Empty in a heartbeat.
    pub entries: Vec<Entry>,
    /// The leader's commit index.
    pub commit: LogIndex,
    /// Round and vote hold.
    pub round: HeartbeatRound,
}

/// A follower's reply to an append or a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendReply {
    /// The echoed round, or 0 if this reply carries no vote hold.
    pub seq: Seq,
    /// The result of the append.
    pub outcome: AppendOutcome,
    /// The epoch to which the sender is bound, if its store supports the leader's.
    pub support: Option<SupportEpoch>,
}

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOutcome {
    /// The follower's log matches the leader's.
    Accepted {
        /// The last index at which the logs match.
        matched: LogIndex,
        /// The last matching index that is durable on the follower. At most `matched`.
        durable: LogIndex,
    },
    /// The follower's log does not contain the `previous` entry.
    Rejected {
        /// The index of the append's `previous`.
        previous: LogIndex,
        /// The follower's last entry at or before `previous` whose term is not later than that of
        /// `previous`. The logs cannot match beyond it.
        hint: EntryId,
    },
    /// The follower has no state yet and accepts only a snapshot, because the log does not contain
    /// the group's initial state.
    NeedsSnapshot,
    /// A snapshot is being installed; only the round is echoed.
    Busy,
    /// The sender's term is stale. The reply carries the newer term.
    StaleTerm,
}

/// A notice that a snapshot's data has arrived out of band and been verified. The receiving driver
/// creates it, with the `from` and `term` of the [`SnapshotRequest`](crate::SnapshotRequest).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The snapshot's last entry and configuration.
    pub metadata: SnapshotMetadata,
}

/// The leader's request that the receiver take over leadership by campaigning immediately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeoutNow {
    /// The token that the receiver's vote requests must carry.
    pub token: TransferToken,
}
