//! Work for the driver: the output of [`Raft::ready`](crate::Raft::ready).

use crate::message::Message;
use crate::status::Role;
use crate::support::SupportEpoch;
use crate::types::{Entry, EntryId, HardState, LogIndex, PeerId, SnapshotMetadata, Term};

/// The sequence number of a [`Ready`], counted from 1 since the group started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadyNumber(pub u64);

/// An id, chosen by the driver, that matches a [`Raft::read_index`](crate::Raft::read_index) call
/// with its result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId(pub u64);

/// All work that has accumulated since the previous Ready. The crate documentation gives the order
/// of execution.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ready {
    /// The number to pass to [`Raft::on_persisted`](crate::Raft::on_persisted).
    pub number: ReadyNumber,
    /// Whether `hard_state`, `entries` or `install` must be written and synced. If not, and
    /// `send_after_persist` is empty too, `on_persisted` need not be called for this number.
    pub must_sync: bool,
    /// The hard state to write, in one atomic batch with `entries`.
    pub hard_state: Option<HardState>,
    /// Entries to append, after removing all log entries from the index of `entries[0]` onwards.
    pub entries: Vec<Entry>,
    /// The metadata of a received snapshot that must replace the log and the state. The log then
    /// starts after `last`. Afterwards, call
    /// [`Raft::on_snapshot_installed`](crate::Raft::on_snapshot_installed). The snapshot covers
    /// unapplied entries from earlier Readys, which must not be applied after it. If a
    /// [`Snapshot`](crate::Snapshot) message was stepped and the next Ready has no `install`, its
    /// data can be discarded.
    pub install: Option<SnapshotMetadata>,
    /// Entries to apply, in order. They are durable in this peer's log.
    pub committed: Vec<Entry>,
    /// Messages to send immediately after publishing the lease, even while writes are in progress.
    pub send: Vec<Message>,
    /// Messages to send once this Ready and all earlier ones are durable.
    pub send_after_persist: Vec<Message>,
    /// Ranges to read from the log on disk. Answer each with
    /// [`Raft::provide`](crate::Raft::provide).
    pub fetch: Vec<Fetch>,
    /// Snapshots to build and send. Answer each with
    /// [`Raft::on_snapshot_status`](crate::Raft::on_snapshot_status).
    pub snapshots: Vec<SnapshotRequest>,
    /// Reads that may be served once the state machine has applied `index`.
    pub reads: Vec<ReadReady>,
    /// Reads that could not be confirmed because leadership was lost.
    pub failed_reads: Vec<ReadId>,
    /// Set when role, leader or term changed, and in the first Ready.
    pub leadership: Option<LeadershipChange>,
    /// An epoch that this store should withdraw, so that this peer can vote. Answer with
    /// [`Raft::on_support_withdrawn`](crate::Raft::on_support_withdrawn).
    pub withdraw: Option<SupportEpoch>,
}

impl Ready {
    /// Returns whether there is no work.
    pub(crate) fn is_empty(&self) -> bool {
        !self.must_sync
            && self.committed.is_empty()
            && self.send.is_empty()
            && self.send_after_persist.is_empty()
            && self.fetch.is_empty()
            && self.snapshots.is_empty()
            && self.reads.is_empty()
            && self.failed_reads.is_empty()
            && self.leadership.is_none()
            && self.withdraw.is_none()
    }
}

/// A request for entries that were evicted from memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The purpose of the entries.
    pub purpose: FetchPurpose,
    /// The term of the request. An answer in a later term may be ignored.
    pub term: Term,
    /// The index of the first entry.
    pub from: LogIndex,
    /// The index of the last entry, inclusive.
    pub upto: LogIndex,
    /// Maximum total size of the entries, in bytes. At least one entry must be returned regardless.
    pub bytes_max: usize,
}

/// The purpose of a [`Fetch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FetchPurpose {
    /// The entries will be applied locally.
    Apply,
    /// The entries will be sent to the given peer.
    Peer(PeerId),
}

/// A request to send a snapshot to a peer that cannot catch up from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotRequest {
    /// The receiving peer.
    pub to: PeerId,
    /// The leader's term, for the [`Snapshot`](crate::Snapshot) message. The request is obsolete
    /// once the term ends.
    pub term: Term,
    /// The snapshot must contain at least this entry.
    pub at_least: EntryId,
}

/// A confirmed read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadReady {
    /// The id passed to [`Raft::read_index`](crate::Raft::read_index).
    pub id: ReadId,
    /// The index that the state machine must have applied before serving the read.
    pub index: LogIndex,
}

/// A change of role, leader or term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeadershipChange {
    /// This peer's current role.
    pub role: Role,
    /// The current leader, if known.
    pub leader: Option<PeerId>,
    /// The current term.
    pub term: Term,
}
