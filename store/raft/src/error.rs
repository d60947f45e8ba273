//! Errors returned by the core. Each variant calls for a different reaction from the caller.

use thiserror::Error;

use crate::types::{EntryId, LogIndex, PeerId, Term};

/// The reason a proposal was rejected. Nothing was appended to the log.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// This peer is not the leader. Retry on the leader, if known.
    #[error("not the leader (the leader is {leader:?})")]
    NotLeader {
        /// The leader of the current term, if known.
        leader: Option<PeerId>,
    },
    /// A leader transfer is in progress. Retry shortly.
    #[error("a leader transfer is under way")]
    Transferring,
    /// `uncommitted_bytes_max` is reached. Retry later.
    #[error("too many bytes are proposed and not committed")]
    Busy,
    /// An earlier membership change is not applied yet.
    #[error("an earlier membership change is not applied yet")]
    MembershipPending,
    /// No entry of this term is committed yet (R8). Retry shortly.
    #[error("the leader has not committed an entry of its term yet")]
    TermNotCommitted,
    /// The change is not valid for the current configuration.
    #[error("membership change refused: {0}")]
    InvalidChange(&'static str),
}

/// The reason a read was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReadError {
    /// This peer is not the leader. Retry on the leader, if known.
    #[error("not the leader (the leader is {leader:?})")]
    NotLeader {
        /// The leader of the current term, if known.
        leader: Option<PeerId>,
    },
    /// A leader transfer is in progress. Retry shortly.
    #[error("a leader transfer is under way")]
    Transferring,
    /// Too many reads are waiting for confirmation, typically because the leader lost its quorum.
    #[error("too many reads wait for confirmation")]
    Busy,
}

/// The reason a leader transfer was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TransferError {
    /// This peer is not the leader. Retry on the leader, if known.
    #[error("not the leader (the leader is {leader:?})")]
    NotLeader {
        /// The leader of the current term, if known.
        leader: Option<PeerId>,
    },
    /// The target is the leader itself, is not a voter, or stops being one when the joint
    /// configuration is left.
    #[error("peer {0} is not another voter of the group")]
    NotAVoter(PeerId),
    /// A transfer is already in progress.
    #[error("a transfer to peer {0} is under way already")]
    Transferring(PeerId),
}

/// The reason a message was rejected. The state is unchanged and the caller should drop the
/// message. Every variant except [`WrongReceiver`](StepError::WrongReceiver) deserves a warning.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StepError {
    /// The message is addressed to another peer, or claims to come from this peer.
    #[error("message from peer {from} to peer {to} does not belong here")]
    WrongReceiver {
        /// The sender.
        from: PeerId,
        /// The receiver.
        to: PeerId,
    },
    /// The message is internally inconsistent.
    #[error("malformed message: {0}")]
    Malformed(&'static str),
    /// The message's term is implausibly far ahead of this peer's term.
    #[error("peer {from} sent term {term}, implausibly far ahead of local term {here}")]
    AbsurdTerm {
        /// The sender.
        from: PeerId,
        /// The message's term.
        term: Term,
        /// This peer's term.
        here: Term,
    },
    /// The reply refers to a round or to entries that this leader never sent.
    #[error("peer {from} acknowledged data that was never sent: {what}")]
    NeverSent {
        /// The sender.
        from: PeerId,
        /// A description of the round or entries that were never sent.
        what: &'static str,
    },
    /// A follower lacks an entry that it has acknowledged, so its disk has lost data unnoticed. The
    /// caller must call [`Raft::on_log_shortened`](crate::Raft::on_log_shortened).
    #[error("peer {from} has lost entry {lost}, which it had acknowledged")]
    LogShortened {
        /// The sender.
        from: PeerId,
        /// The index of the lost entry.
        lost: LogIndex,
    },
    /// Two peers claim to lead the same term (R1 was violated elsewhere).
    #[error("peer {from} claims to lead term {term}, which peer {leader} leads")]
    TwoLeaders {
        /// The sender.
        from: PeerId,
        /// The disputed term.
        term: Term,
        /// The known leader of that term.
        leader: PeerId,
    },
    /// The message conflicts with an entry committed on this peer (R3 was violated elsewhere).
    #[error("peer {from} sent {received} where {committed} is committed")]
    CommittedConflict {
        /// The sender.
        from: PeerId,
        /// The entry in the message.
        received: EntryId,
        /// The entry committed on this peer at that index.
        committed: EntryId,
    },
}

/// A snapshot did not reach the peer. The leader probes the peer again and may request another
/// snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the snapshot did not reach the peer")]
pub struct SnapshotFailed;
