//! The input events of a shard.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_raft::{
    Entry, EntryId, GroupId, LeaderPriority, LogIndex, Message, MessageBody, PeerId, Term,
};

use crate::command::{AdminCommand, Command, PeerChange};
use crate::effects::{EntryFetch, PersistToken, SnapshotHandle};
use crate::machine::ReadError;
use crate::merge::{MergeStatus, MergeTarget};
use crate::outcome::WaiterId;
use crate::record::TombstoneRecord;
use crate::region::{Peer, Region, RegionEpoch, RegionState, RoutingRange, StoreId};
use crate::split::SplitIds;
use crate::store_support::SupportChange;

/// One input to a shard. The shell collects events and passes them to [`crate::Shard::run_once`],
/// which processes all of them.
#[derive(Clone, Debug)]
pub enum Event {
    /// A timer tick for all groups, sent once per tick interval (default 50 ms).
    Tick,
    /// A message from another peer. A Raft snapshot message arrives as [`Event::SnapshotReceived`]
    /// instead, once its data has been received.
    Message(PeerMessage),
    /// A command to be proposed.
    Propose(Proposal),
    /// A read that the lease does not cover.
    Read(ReadRequest),
    /// An administrative request from placement.
    Admin(AdminRequest),
    /// The records of an earlier run, and of all runs before it, are durable.
    Persisted(PersistToken),
    /// A message from another group on this store ([`crate::Effects::local`]).
    Local(LocalMessage),
    /// The entries requested by an [`EntryFetch`].
    EntriesFetched {
        /// The original request.
        request: EntryFetch,
        /// Consecutive entries from the first requested index: at least one, and as many as the
        /// limit allows. Empty if they were compacted.
        entries: Result<Vec<Entry>, ReadError>,
    },
    /// The values requested by a [`crate::ValueFetch`], in the order of its keys.
    ValuesFetched {
        /// The group.
        group: GroupId,
        /// The entry that waits for them.
        entry: EntryId,
        /// Each key with its value.
        values: Result<Vec<(Bytes, Option<Bytes>)>, ReadError>,
    },
    /// A snapshot's data has arrived complete and intact.
    SnapshotReceived(Box<ReceivedSnapshot>),
    /// An installation requested by [`crate::SnapshotInstall`] has finished.
    SnapshotInstalled {
        /// The group.
        group: GroupId,
        /// The installing peer.
        peer: PeerId,
        /// The last entry of the snapshot.
        snapshot: EntryId,
        /// `Ok` if the ingest is durable.
        result: Result<(), InstallError>,
    },
    /// The transfer requested by [`crate::SnapshotSend`] has succeeded or failed.
    SnapshotSent {
        /// The group.
        group: GroupId,
        /// The receiving peer.
        to: PeerId,
        /// Whether the receiver has the complete snapshot.
        delivered: bool,
    },
    /// A destroyed peer's data has been durably dropped ([`crate::DestroyRequest`]).
    Destroyed {
        /// The group.
        group: GroupId,
        /// The destroyed peer.
        peer: PeerId,
    },
    /// Applied indexes that the LSM has made durable. The logs may be compacted up to them.
    Flushed(BTreeMap<GroupId, LogIndex>),
    /// Reads were served under the group's lease since the last such event, so the group is in use
    /// although its shard saw no request. Posted when the lease is renewed. It does not wake the
    /// group.
    ReadInLease(GroupId),
    /// A follower's question has found this leader without a lease. It wakes the group.
    LeaseWanted(GroupId),
    /// The engine compacted these logs on its own, because they blocked log recycling. It never
    /// compacts beyond the flushed index.
    LogCut(Vec<(GroupId, EntryId)>),
    /// Creates a local peer of a new group with its first state (bootstrap).
    Create(BirthParams),
    /// Placement reports that this peer is no longer a member of its group.
    Destroy {
        /// The group.
        group: GroupId,
        /// The peer to destroy. A newer peer of the same group is unaffected.
        peer: PeerId,
    },
    /// Placement reports that no message can recreate this destroyed peer, so its tombstone may be
    /// deleted.
    ForgetTombstone {
        /// The group.
        group: GroupId,
        /// The destroyed peer.
        peer: PeerId,
    },
    /// The transport lost its connection to a store; messages to it may be lost.
    StoreUnreachable(StoreId),
    /// A store is permanently down or has restarted. The groups that it led should hold elections
    /// soon.
    StoreDead(StoreId),
    /// Heartbeats ([`crate::StoreLiveness`]) show that a watched store
    /// ([`crate::Effects::watched_stores`]) is alive. No group shared with that store hibernates
    /// before this event.
    StoreFresh(StoreId),
    /// A previously fresh store is unresponsive or has restarted. Groups shared with it wake, and
    /// the groups that it led hold staggered elections.
    StoreLost(StoreId),
    /// The support between this store and another has changed ([`crate::StoreLiveness`]).
    Support(StoreId, SupportChange),
    /// Committed entries that another store's heartbeat or answer lists. The event may be lost.
    Committed(Vec<(GroupId, EntryId)>),
    /// Sets this store's priority for leadership
    /// ([`ShardConfig::leader_priority`](crate::ShardConfig)). A low-priority store transfers its
    /// leaderships one by one, declines new ones, and leads a group only if no other store does.
    SetLeaderPriority(LeaderPriority),
    /// The disk read threads have not finished a job for a long time. The shell repeats this event
    /// at every tick. The shard has low leader priority until the events have stopped for a while.
    PoolStuck,
    /// Peer ids from this one onwards were allocated after this process recovered, so those peers
    /// never existed on this store. Required if
    /// [`ShardConfig::log_was_damaged`](crate::ShardConfig) is set. Only the first such event
    /// counts.
    NewPeersFrom(PeerId),
    /// Transfers all local leaderships to other stores, where possible.
    EvictLeaders {
        /// The time at which each group abandons its transfer.
        deadline: Duration,
    },
    /// Answers every waiter and rejects all further requests.
    Shutdown,
}

/// A message between two peers, with the information that the receiving store needs to find or
/// create its peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerMessage {
    /// The group.
    pub group: GroupId,
    /// The sender.
    pub from: Peer,
    /// The receiver. The transport delivers the message to its store.
    pub to: Peer,
    /// The sender's epoch of the region; zero if it does not know the region yet.
    pub epoch: RegionEpoch,
    /// From a leader, the index after which a peer may lack entries. Receivers keep those too. 0
    /// from other peers.
    pub keep_after: LogIndex,
    /// The region's range as known to the sender. Set in messages that may create a peer or reach
    /// one that has no region yet. A store creates no peer whose range overlaps that of another
    /// local peer.
    pub range: Option<RoutingRange>,
    /// The message's content.
    pub body: PeerBody,
}

impl PeerMessage {
    /// Returns whether the message appends to the receiver's log. All other messages are accepted
    /// regardless of log backpressure, so that a slow disk does not cost a group its leader.
    pub fn carries_entries(&self) -> bool {
        match &self.body {
            PeerBody::Raft(raft) => match &raft.body {
                MessageBody::Append(append) => !append.entries.is_empty(),
                _ => false,
            },
            PeerBody::Gone
            | PeerBody::Probe
            | PeerBody::AskedBy(_)
            | PeerBody::Hibernation(_)
            | PeerBody::Merge(_) => false,
        }
    }
}

/// The content of a [`PeerMessage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerBody {
    /// A message of the Raft core.
    Raft(Message),
    /// Dismisses a removed peer. The sender is a leader that has applied a membership without the
    /// receiver, at the envelope's epoch, and the receiver's vote can no longer be needed. The
    /// receiver destroys itself if that epoch's `conf_ver` is newer than its own, or is equal and
    /// it knows of its removal.
    Gone,
    /// Asks whether the sender is still a member. Sent by peers that have no leader and cannot
    /// campaign. A leader replies with [`PeerBody::Gone`] or not at all. The child of a split that
    /// campaigns first learns from it that the sender exists, and asks for its vote again.
    Probe,
    /// A follower's report to its leader that this removed peer contacted it. The leader answers
    /// that peer directly, as if it had been contacted itself. The report is never forwarded again.
    AskedBy(Peer),
    /// A message about the group's hibernation.
    Hibernation(HibernationMessage),
    /// A message about a merge.
    Merge(MergeMessage),
}

impl PeerBody {
    /// Returns whether the sender takes the receiver for its leader, and would notice a mistake only
    /// slowly. A late append can bind a follower after its leader has sent `Disown`.
    pub(crate) fn relies_on_leader(&self) -> bool {
        match self {
            PeerBody::Raft(Message {
                body: MessageBody::AppendReply(reply),
                ..
            }) => reply.support.is_some(),
            PeerBody::Hibernation(HibernationMessage::Wake) => true,
            _ => false,
        }
    }
}

/// A message between peers about a merge. It may be lost and is resent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MergeMessage {
    /// A request from a source on a follower's store, forwarded to the target's leader.
    MergeRequest {
        /// The target epoch named in the freeze.
        epoch: RegionEpoch,
        /// The source.
        source: GroupId,
        /// The requested action.
        request: MergeRequest,
    },
    /// Notifies the source's leader that the target, as applied on a follower's store, can never
    /// commit the merge.
    Declined {
        /// The entry that froze the source.
        prepared: EntryId,
    },
    /// The reply to any message for a peer that a merge has destroyed. It names the region that
    /// absorbed the peer's region.
    Merged {
        /// The target.
        into: MergeTarget,
    },
}

/// A frozen source's request to its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MergeRequest {
    /// Report the merge's status.
    Tell,
    /// Commit the merge. All peers of the source have its whole log.
    Commit(Box<RegionState>),
    /// Ensure that the merge can never be committed.
    Decline,
}

/// A message between two groups on the same store, which may be on different shards. Such messages
/// are delivered in order and are never lost while the process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalMessage {
    /// The sending group.
    pub from: GroupId,
    /// The receiving group.
    pub to: GroupId,
    /// The message's content.
    pub body: LocalBody,
}

/// The content of a [`LocalMessage`]. All variants concern merges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalBody {
    /// A frozen source's request to its target, or to the region that has absorbed the target.
    MergeRequest {
        /// The target named in the freeze.
        target: GroupId,
        /// The target epoch named in the freeze.
        epoch: RegionEpoch,
        /// The requested action.
        request: MergeRequest,
    },
    /// The reply to a merge request.
    MergeStatus {
        /// The target named in the request.
        target: GroupId,
        /// The target epoch named in the request.
        epoch: RegionEpoch,
        /// The merge's status.
        status: MergeStatus,
    },
    /// The target has committed the merge. The source must apply its log up to the freeze and stop.
    StopSource {
        /// The source's local peer.
        peer: PeerId,
        /// The entry that froze the source.
        prepared: EntryId,
    },
    /// The merge is committed, and the lagging target is receiving a snapshot of the merged region.
    /// The source must stop at its current position.
    StopForSnapshot,
    /// The source's reply to `StopSource` or `StopForSnapshot`.
    SourceStopped(SourceStopped),
    /// The target did not install the snapshot, so the source resumes.
    Resume,
    /// The target's local peer is gone without having absorbed the local source, which need not
    /// wait for it.
    TargetGone,
    /// The target has durably taken over the range, so the source's peer is destroyed. `recorded`
    /// is its tombstone if that was already logged together with the target's installation record.
    DestroySource {
        /// The tombstone, if it is already logged.
        recorded: Option<Box<TombstoneRecord>>,
    },
}

/// A source's reply to a request to stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceStopped {
    /// The source has applied its log up to the freeze and stopped.
    Applied,
    /// The source stopped at its current position. This tombstone must be logged with the
    /// installation.
    Stopped(Box<TombstoneRecord>),
    /// The source cannot stop yet.
    Busy,
    /// The source is absent, damaged or in an unexpected state.
    Never(&'static str),
}

/// A message about a group's hibernation. The leader asks all other peers. Once all agree, it
/// instructs them to hibernate and does so itself. Any of these messages may be lost: the others
/// wake a peer that hibernates alone, and a peer that wakes alone wakes the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HibernationMessage {
    /// The leader's proposal to hibernate. It is idle and has applied its whole log, up to `last`.
    Ask {
        /// The leader's term.
        term: Term,
        /// The index of the leader's last entry.
        last: LogIndex,
    },
    /// A follower's agreement. A follower that disagrees does not reply.
    Agree {
        /// The term from `Ask`.
        term: Term,
        /// The last index from `Ask`.
        last: LogIndex,
    },
    /// The leader's instruction to hibernate, sent once all peers have agreed.
    Sleep {
        /// The term from `Ask`.
        term: Term,
        /// The last index from `Ask`.
        last: LogIndex,
    },
    /// Asks the leader to wake and send heartbeats, because the group received a request.
    Wake,
    /// Notifies a follower that it must not wait for the sender. Sent by a leader that cannot
    /// continue, and by any other peer to a follower that still relies on it.
    Disown,
}

/// A command to propose. The command contains its epoch.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The group.
    pub group: GroupId,
    /// The peer that the request is addressed to, if the client specified one.
    pub peer: Option<PeerId>,
    /// The term in which the command is valid, if the client specified one.
    pub term: Option<Term>,
    /// The command.
    pub command: Command,
    /// The command is not proposed at or after this time (K4).
    pub deadline: Duration,
    /// The latest time at which the waiter is answered. With [`Duration::MAX`], it waits until the
    /// command's outcome is known or this peer is gone.
    pub answer_by: Duration,
    /// The waiter that receives the outcome.
    pub waiter: WaiterId,
}

/// A read that waits for a confirmed commit index.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    /// The group.
    pub group: GroupId,
    /// The peer that the request is addressed to, if the client specified one.
    pub peer: Option<PeerId>,
    /// The epoch that the client expects. Only the version (the range) is compared.
    pub epoch: Option<RegionEpoch>,
    /// The latest time at which the waiter is answered.
    pub deadline: Duration,
    /// The waiter that receives the outcome.
    pub waiter: WaiterId,
}

/// An administrative request to a leader.
#[derive(Clone, Debug)]
pub struct AdminRequest {
    /// The group.
    pub group: GroupId,
    /// The requested action.
    pub action: AdminAction,
    /// The time at which the request times out.
    pub deadline: Duration,
    /// The waiter that receives the outcome, if any.
    pub waiter: Option<WaiterId>,
}

/// The action of an [`AdminRequest`].
#[derive(Clone, Debug)]
pub enum AdminAction {
    /// Transfers leadership to a voter (`None`: the most up-to-date one). The leader first stops
    /// proposing, revokes its lease, and applies and answers all requests in flight.
    TransferLeader {
        /// The new leader.
        to: Option<PeerId>,
    },
    /// Changes the membership by one or more steps. Several steps that change the voters enter a
    /// joint membership, which needs majorities of both the old *and* the new voters. The outcome,
    /// [`crate::Answer::Changed`], then shows the joint region. The leader leaves the joint
    /// membership automatically as soon as it takes effect. Entering and leaving each increase
    /// `conf_ver`.
    ///
    /// Rejected with [`crate::Refusal::Membership`], or with [`crate::Refusal::Busy`] while another
    /// change is in progress or a learner to be promoted lags.
    ChangePeers {
        /// The epoch that the caller expects. Both components are compared.
        epoch: RegionEpoch,
        /// The steps, at most one per peer.
        changes: Vec<PeerChange>,
    },
    /// Splits the region ([`AdminCommand::Split`]). The outcome is [`crate::Answer::Split`].
    ///
    /// Rejected before proposing with [`crate::Refusal::Split`] for invalid keys or ids, with
    /// [`crate::Refusal::EpochNotMatch`] for a stale epoch (also at apply), or with
    /// [`crate::Refusal::Busy`] while a membership change, a transfer or another split is in
    /// progress.
    Split {
        /// The epoch that the caller expects. Both components are compared.
        epoch: RegionEpoch,
        /// The split points: ascending routing keys strictly inside the region.
        keys: Vec<Bytes>,
        /// The children's ids, one set per key.
        ids: Vec<SplitIds>,
    },
    /// Merges the region into its neighbour. The region is frozen ([`AdminCommand::PrepareMerge`])
    /// and then drives the merge on its own until it is absorbed or unfrozen. The outcome,
    /// [`crate::Answer::Changed`], reports only the freeze.
    ///
    /// Rejected with [`crate::Refusal::Merge`] if the regions are incompatible, with
    /// [`crate::Refusal::EpochNotMatch`] for a stale epoch (also at apply), or with
    /// [`crate::Refusal::Busy`] while another operation is in progress or a peer lags.
    Merge {
        /// The epoch that the caller expects. Both components are compared.
        epoch: RegionEpoch,
        /// The neighbour at its current epoch. It declines the merge if its epoch changes in the
        /// meantime.
        target: Region,
    },
    /// Proposes one of the driver's commands.
    Command {
        /// The epoch that the caller expects. The version is compared.
        epoch: RegionEpoch,
        /// The command.
        command: AdminCommand,
    },
}

/// A snapshot whose data is stored on this machine.
#[derive(Clone, Debug)]
pub struct ReceivedSnapshot {
    /// The accompanying Raft message.
    pub message: PeerMessage,
    /// The region at the snapshot's last entry.
    pub state: RegionState,
    /// The shell's handle for the files.
    pub handle: SnapshotHandle,
}

/// The reason an installation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InstallError {
    /// Another peer on this store still owns part of the range. The installation is retried at the
    /// next tick.
    Overlap(GroupId),
    /// The files are corrupt. The replica's old state is already gone, so the replica is damaged.
    Damaged(ReadError),
}

/// The parameters for creating a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BirthParams {
    /// The peer.
    pub peer: Peer,
    /// The region's first state, which must be identical for all founding members.
    pub state: RegionState,
}
