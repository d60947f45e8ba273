//! The output of one run of a shard.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_lsm::WriteBatch;
use tinykv_raft::{
    EntryId, Fetch, GroupId, LogIndex, PeerId, SnapshotMetadata, StepError, SupportEpoch, Term,
};
use tinykv_wal::Batch;

use crate::confirmed_reads::ReplicaProgress;
use crate::event::{LocalMessage, PeerMessage};
use crate::machine::{KeyRange, Observation, ReadError, Write};
use crate::outcome::{Outcome, WaiterId};
use crate::region::{Peer, Region, RegionEpoch, RegionState, StoreId};

/// The work produced by [`crate::Shard::run_once`], grouped by kind. [`Effects::execute`] defines
/// the order of execution. Only peer messages may be lost.
#[derive(Debug)]
pub struct Effects<R> {
    /// Lease cells to clear.
    pub lease_revocations: Vec<GroupId>,
    /// The replicas whose progress has changed, for confirmed reads.
    pub progress: Vec<ReplicaProgress>,
    /// Messages that were not processed, to be counted by reason.
    pub dropped: Vec<DroppedMessage>,
    /// Messages to send immediately. They may be lost.
    pub messages: Vec<PeerMessage>,
    /// The batch to write to the LSM immediately: the data, region states and applied indexes of
    /// all groups.
    pub apply: WriteBatch,
    /// Replicas that were found damaged and have stopped participating.
    pub damaged: Vec<(GroupId, PeerId, ReadError)>,
    /// Local regions that were created, changed or removed, or whose leader changed. Used for
    /// routing, heartbeats and logging.
    pub region_changes: Vec<RegionChange>,
    /// Request outcomes. Each waiter receives exactly one.
    pub replies: Vec<(WaiterId, Outcome<R>)>,
    /// Lease cells to fill or extend.
    pub leases: Vec<LeaseCell>,
    /// The changes made by applied commands, in apply order per group.
    pub observed: Vec<ObservedEntry>,
    /// Records for the log to persist.
    pub wal: Batch,
    /// Messages to send once `wal` is durable. They may be lost.
    pub messages_after_persist: Vec<PeerMessage>,
    /// The token to post back after persisting. Set if there are records or messages that wait for
    /// them, or if a replica waits for earlier records.
    pub persist: Option<PersistToken>,
    /// Changes of the index after which other peers lack flushed entries of a group.
    pub retained_logs: Vec<(GroupId, Option<LogIndex>)>,
    /// Entries to read from the log.
    pub entry_fetches: Vec<EntryFetch>,
    /// Values to read from the LSM, as of `apply`. Each listed group is parked until
    /// [`crate::Event::ValuesFetched`].
    pub value_fetches: Vec<ValueFetch>,
    /// Engine keys to read into the cache in the background.
    pub prefetches: Vec<Bytes>,
    /// Checksums to compute, over snapshots taken immediately (as of `apply`). No event reports the
    /// result.
    pub checks: Vec<ChecksumRequest>,
    /// Snapshots to take immediately (as of `apply`) and stream to other stores.
    pub snapshot_sends: Vec<SnapshotSend>,
    /// Snapshots to ingest, whose `Installing` record is durable. The applied state of all groups
    /// must be flushed first, so that a parent's split is never reapplied afterwards.
    pub snapshot_installs: Vec<SnapshotInstall>,
    /// Unneeded received snapshots whose files can be deleted.
    pub snapshot_discards: Vec<SnapshotHandle>,
    /// Peers whose tombstone is durable and whose data must be dropped, after all applied state is
    /// flushed.
    pub destroys: Vec<DestroyRequest>,
    /// Whether to start a flush. A destruction or an installation is waiting for the applied state
    /// to be flushed, which [`crate::Event::Flushed`] reports.
    pub flush: bool,
    /// Messages to post as [`crate::Event::Local`] to the shards of their destination groups, which
    /// may include this shard. They must be delivered in order and without loss.
    pub local: Vec<LocalMessage>,
    /// The new set of stores that this shard watches ([`crate::StoreLiveness`]), if it changed.
    /// These stores share hibernating or nearly hibernating groups with the shard.
    pub watched_stores: Option<Vec<StoreId>>,
    /// The new set of stores whose support this shard's leaders want, if it changed.
    pub wanted_support: Option<Vec<StoreId>>,
    /// Epochs of this store's support that must end, so that bound peers can vote.
    pub withdrawals: Vec<SupportEpoch>,
    /// Committed entries of settled leaders, to list in the next heartbeat to each store.
    pub commits: Vec<(StoreId, GroupId, EntryId)>,
}

/// A message that was not processed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DroppedMessage {
    /// The destination group.
    pub group: GroupId,
    /// The sender.
    pub from: PeerId,
    /// The reason the message was dropped.
    pub reason: DropReason,
}

/// The reason a message was not processed. Most of these occur in normal operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// The message was delivered to the wrong store, or its envelope contradicts its content.
    Misaddressed,
    /// The group has no peer on this store, and the message may not create one.
    UnknownGroup,
    /// The message is for a destroyed peer, or for an older peer than the local one.
    DeadPeer,
    /// The message is for a newer peer than the local one, which has not been destroyed yet.
    YoungerPeer,
    /// The sender was removed from the group, or its dismissal of this peer is stale.
    NotMember,
    /// The message would create a peer that may have existed on this store before. Part of the log
    /// was lost, and it is not yet known which peer ids are new.
    NotKnownNew,
    /// The replica's apply backlog is over its limit.
    Backlog,
    /// The replica is damaged, or the process is shutting down.
    OutOfService,
    /// Another group on this store holds some of the keys: a region that has yet to be split or
    /// moved away, or one whose data is being dropped.
    Overlap(GroupId),
    /// The message carries a command or membership change that this version cannot decode. The
    /// entry must not enter the log, where it would have to be applied.
    BadEntry(EntryId),
    /// The snapshot is older than the local state, or another one is being installed.
    SnapshotNotWanted,
    /// The Raft core rejected the message. `TwoLeaders` and `CommittedConflict` indicate a safety
    /// violation.
    Refused(StepError),
}

/// The records of one run, and the messages to send once they are durable. A shard's writes become
/// durable in the order of its runs. The log then sends the messages and posts
/// [`crate::Event::Persisted`], so no message is sent before the record it depends on is durable
/// (D1).
#[derive(Debug)]
pub struct LogWrite {
    /// The token to post back once the records are durable.
    pub token: PersistToken,
    /// The records. May be empty if the messages depend on the records of earlier runs.
    pub batch: Batch,
    /// The messages to send afterwards. They may be lost.
    pub messages: Vec<PeerMessage>,
}

/// Identifies the write of one run's records. It increases by one with each run that has such a
/// write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistToken(pub u64);

/// Identifies the files of a received snapshot. The shell chooses it, and it stays valid across
/// restarts while the files exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotHandle(pub u64);

/// Permission to serve reads without contacting other peers.
///
/// The reader loads the cell, takes an LSM snapshot, **then** reads the clock, **then** loads the
/// cell again. The read is valid if term and epoch are unchanged, the key is in the region's range,
/// and the clock is before `valid_until` or before the promises of enough `supporters` expire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseCell {
    /// The group.
    pub group: GroupId,
    /// The leader's term, whose first entry is applied locally.
    pub term: Term,
    /// The epoch of the region while the lease holds.
    pub epoch: RegionEpoch,
    /// The expiry time on this process's monotonic clock, already shortened by the drift of both
    /// sides.
    pub valid_until: Duration,
    /// The stores whose promises extend the lease, if there are enough.
    pub supporters: Option<Arc<Supporters>>,
}

/// The stores of a leader's bound voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Supporters {
    /// The number of stores that form a quorum with the leader.
    pub needed: usize,
    /// Each store, with the epoch to which its peer is bound. Promises of other epochs do not count.
    pub stores: Vec<(StoreId, SupportEpoch)>,
}

/// A change to one region on this shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegionChange {
    /// A local peer serves this region. The peer was created or recovered, installed a snapshot, or
    /// applied an entry that changed the region.
    Region {
        /// The local peer.
        peer: PeerId,
        /// The region's range, epoch, peers and open flag.
        state: Arc<RegionState>,
    },
    /// A command changed only the state machine's data in the region's state.
    Machine(Arc<RegionState>),
    /// The leader known to this peer has changed.
    Leader {
        /// The group.
        group: GroupId,
        /// The local peer.
        peer: PeerId,
        /// The leader, if known.
        leader: Option<PeerId>,
        /// The current term.
        term: Term,
        /// Whether the leader is this peer.
        is_here: bool,
    },
    /// The peer is out of service. Either this is permanent and its data will be dropped, or a
    /// snapshot is replacing its data and [`RegionChange::Region`] follows.
    Gone {
        /// The group.
        group: GroupId,
        /// The local peer.
        peer: PeerId,
    },
}

impl RegionChange {
    /// Returns the region that this change puts in service, if any.
    pub fn region(&self) -> Option<&Region> {
        match self {
            RegionChange::Region { state, .. } => Some(&state.region),
            RegionChange::Machine(_) | RegionChange::Leader { .. } | RegionChange::Gone { .. } => {
                None
            }
        }
    }
}

/// The key changes made by one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedEntry {
    /// The group.
    pub group: GroupId,
    /// The applied entry.
    pub entry: EntryId,
    /// The changes, in order.
    pub events: Vec<Observation>,
    /// The entry's writes, if the shard is configured to observe them.
    pub writes: Vec<Write>,
}

/// Entries to read from the log; answered by [`crate::Event::EntriesFetched`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryFetch {
    /// The group.
    pub group: GroupId,
    /// The requesting peer.
    pub peer: PeerId,
    /// The range of entries to read.
    pub fetch: Fetch,
}

/// Values to read from the LSM for a parked group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueFetch {
    /// The group.
    pub group: GroupId,
    /// The entry that is waiting for the values.
    pub entry: EntryId,
    /// Engine keys.
    pub keys: Vec<Bytes>,
    /// Whether the headers of large values are enough.
    pub omits_payloads: bool,
}

/// A request to checksum a region as of its last applied entry.
#[derive(Clone, Debug)]
pub struct ChecksumRequest {
    /// The group.
    pub group: GroupId,
    /// The local peer.
    pub peer: PeerId,
    /// The entry.
    pub entry: EntryId,
    /// The check's id.
    pub id: u64,
    /// The region at that entry.
    pub state: Arc<RegionState>,
    /// Engine ranges that hold its data.
    pub ranges: Vec<KeyRange>,
}

/// A snapshot to be streamed.
#[derive(Clone, Debug)]
pub struct SnapshotSend {
    /// The Raft message that accompanies the data. Its `to.store` is the destination.
    pub message: PeerMessage,
    /// The last entry and the membership that the data must reflect.
    pub metadata: SnapshotMetadata,
    /// The region at that entry.
    pub state: Arc<RegionState>,
    /// Engine ranges to stream. They exclude the metadata key, whose value is `state`.
    pub ranges: Vec<KeyRange>,
}

/// A snapshot to ingest. In one version edit, the shell drops the ranges in `drop`, adds the files,
/// writes `state` under the region's metadata key and sets the group's applied index. It then posts
/// [`crate::Event::SnapshotInstalled`].
#[derive(Clone, Debug)]
pub struct SnapshotInstall {
    /// The group.
    pub group: GroupId,
    /// The installing peer.
    pub peer: Peer,
    /// The snapshot's last entry, which becomes the applied index.
    pub snapshot: EntryId,
    /// The region's state after the installation.
    pub state: Arc<RegionState>,
    /// Engine ranges to drop first: those of the new region and of the data it replaces.
    pub drop: Vec<KeyRange>,
    /// The snapshot's files.
    pub handle: SnapshotHandle,
}

/// A request to durably drop a destroyed peer's data: its ranges, metadata key and applied index.
/// The shell then posts [`crate::Event::Destroyed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DestroyRequest {
    /// The group.
    pub group: GroupId,
    /// The destroyed peer.
    pub peer: PeerId,
    /// The peer's region, if it ever had one.
    pub region: Option<Arc<Region>>,
    /// Engine ranges to drop.
    pub drop: Vec<KeyRange>,
}
