//! One group's peer on this store.

mod absorbing;
mod applying;
mod forced_removal;
mod hibernation;
mod life;
mod lifecycle;
mod log;
mod membership;
mod merging;
mod moving;
mod proposals;
mod ready;
mod receiving;
mod requests;
mod retention;
mod short_path;
mod snapshot;
mod splitting;
mod status;
mod support;
mod transfer;
mod voter_check;
mod write_times;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_raft::{
    Configuration, Entry, EntryId, GroupId, HardState, LeadershipChange, LogIndex, PeerId, Raft,
    Role, SnapshotMetadata, SnapshotRequest,
};

use crate::apply::Overlay;
use crate::confirmed_reads::ReplicaProgress;
use crate::effects::{LeaseCell, SnapshotHandle};
use crate::machine::StateMachine;
use crate::record::SplitPoint;
use crate::region::{Peer, Region, RegionEpoch, RegionState};

pub(crate) use self::absorbing::StoppedSources;
pub use self::forced_removal::forced_removal_entries;
pub(crate) use self::life::{LifecycleState, Origin};
pub(crate) use self::lifecycle::stored_state;
pub use self::status::{CatchUpCounts, GroupStatus};
pub(crate) use self::support::{TickRate, Timer};

use self::hibernation::IdleState;
use self::log::LogExtent;
use self::merging::MergeProgress;
use self::requests::Requests;
use self::splitting::{PendingSplit, ProposedSplit};
use self::transfer::Transfer;
use self::voter_check::VoterCheck;
use self::write_times::TimedEntry;

/// One group's peer: its Raft core, region, state machine and pending requests.
///
/// It owns no threads or handles, so a group can be moved to another shard whenever it has no work
/// in progress.
pub struct Replica<S: StateMachine> {
    group: GroupId,
    peer: Peer,
    lifecycle: LifecycleState,
    /// An epoch at which this peer was certainly a member, recorded at its creation.
    birth_epoch: RegionEpoch,
    /// The applied region state, excluding the data. `None` until the first snapshot.
    state: Option<Arc<RegionState>>,
    /// `state.region`, shared with answers.
    region: Arc<Region>,
    /// Whether `state` differs from the value in the LSM, including this run's batch.
    is_state_dirty: bool,
    /// The last applied entry.
    applied: EntryId,
    raft: Raft,
    machine: S,

    /// Committed entries waiting for apply, in order.
    committed: VecDeque<Entry>,
    committed_bytes: usize,
    parked: Option<ParkedEntry>,
    /// The number of upcoming proposals whose keys are prefetched. Prefetching wakes a thread,
    /// which is wasted work while the keys are in memory.
    prefetches_left: u32,
    /// Whether this run applied a check. No later entry may be applied in the same run.
    is_being_checked: bool,
    overlay: Overlay,

    requests: Requests,
    transfer: Option<Transfer>,
    voter_check: Option<Box<VoterCheck>>,
    merging: MergeProgress,

    /// A snapshot that was stepped into the core and awaits its decision.
    offered: Option<Box<OfferedSnapshot>>,
    /// Snapshots requested by the core. They are taken after this run's entries are applied.
    snapshots_wanted: Vec<SnapshotRequest>,
    /// The snapshots being sent: each receiver and the snapshot's last entry.
    sending: BTreeMap<PeerId, EntryId>,
    log: LogExtent,
    /// On a leader, the entry whose write latency is being measured.
    timed_entry: Option<TimedEntry>,

    /// The last published lease.
    published: Option<LeaseCell>,
    /// Whether this run's effects may contain a lease of this peer.
    is_lease_queued: bool,
    /// On a leader, removed peers to dismiss once their votes cannot be needed.
    dismissing: Vec<Peer>,
    /// On a leader, the most recent peers dismissed since the group last hibernated.
    dismissed: Vec<Peer>,
    /// The ticks since the last new dismissal.
    dismissed_ticks: u32,
    /// The last announced role, leader and term.
    leadership: LeadershipChange,
    /// Peers outside the region that contacted this peer, kept so that they can be answered.
    non_members: BTreeMap<PeerId, Peer>,
    /// On a leader, the time of the last message from each peer.
    last_heard: BTreeMap<PeerId, Duration>,
    /// On a leader, the peers that have been silent for a while, and whose stores are too.
    absent: BTreeSet<PeerId>,
    idle: IdleState,
    pub(crate) timer: Timer,
    /// On a leader, whether the shard will list its commit index in the next heartbeats.
    is_commit_queued: bool,
    /// On a leader, the times of the last two proposals, the earlier one first.
    proposed_at: [Duration; 2],
    /// The last commit index that was listed.
    listed_commit: LogIndex,
    /// A commit that another store has listed, until its entry arrives.
    early_commit: Option<EntryId>,
    /// The last published progress.
    progress: ReplicaProgress,
    /// The time to campaign, set when the leader's store is dead.
    campaign_at: Option<Duration>,
    /// The time that this peer waits after its vote hold, so that the peers campaign in turns.
    campaign_delay: Duration,
    /// After a restart, the ticks for which the election timer stands still while no leader is known.
    pub(crate) election_pause_ticks: u64,
    /// Ticks since a leader was last known.
    leaderless_ticks: u32,
    /// The split that created this peer, if any.
    parent: Option<SplitPoint>,
    /// Whether this child was activated on the store of the parent's leader and may campaign
    /// immediately.
    campaigns_first: bool,
    /// On a leader, the split that is proposed but not applied.
    proposed_split: Option<ProposedSplit>,
    /// The committed split that apply has reached.
    splitting: Option<PendingSplit>,
    /// The index of the last split or merge that other local groups depend on.
    split_floor: LogIndex,
}

/// The first committed entry, while it waits for values from disk.
#[derive(Debug)]
struct ParkedEntry {
    entry: EntryId,
    /// Whether the shell is still reading.
    is_waiting: bool,
    fetched: BTreeMap<Bytes, Option<Bytes>>,
}

/// A received snapshot that the core has not yet accepted or rejected.
#[derive(Debug)]
struct OfferedSnapshot {
    state: RegionState,
    handle: SnapshotHandle,
    /// The absorbed regions whose local peers the installation destroys.
    sources: StoppedSources,
}

/// A snapshot being installed.
#[derive(Debug)]
pub(crate) struct Install {
    stage: InstallStage,
    metadata: SnapshotMetadata,
    state: Arc<RegionState>,
    before: Option<Arc<Region>>,
    /// The absorbed regions whose data the installation drops.
    absorbed: Vec<Region>,
    /// The sources that have not yet been notified of their destruction.
    sources: StoppedSources,
    handle: SnapshotHandle,
}

/// The stage of an installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InstallStage {
    /// The peer's birth record is not durable yet.
    Creating,
    /// The `Installing` record is being persisted.
    Recording,
    /// The shell is replacing the data.
    Replacing,
    /// The shell could not start. The request is retried at the next tick.
    Refused,
}

/// Maximum number of remembered peers outside the region. Further ones get no replies.
const NON_MEMBERS_MAX: usize = 64;

impl<S: StateMachine> Replica<S> {
    /// Returns the local peer.
    pub fn peer(&self) -> Peer {
        self.peer
    }

    /// Returns the region, or `None` until the first snapshot is installed.
    pub fn region(&self) -> Option<&Arc<Region>> {
        self.state.as_ref().map(|_| &self.region)
    }

    /// Returns whether this peer is the leader and is neither damaged nor stopped for a merge. A
    /// peer that is being removed counts as leader until it is destroyed.
    pub fn is_leader(&self) -> bool {
        let is_out = self.lifecycle.is_damaged() || self.lifecycle.stop_reason().is_some();
        !is_out && self.raft.role() == Role::Leader
    }

    /// Returns the term, vote and commit index.
    pub fn hard_state(&self) -> HardState {
        self.raft.hard_state()
    }

    /// Returns the membership that the Raft core uses for quorums.
    pub fn configuration(&self) -> &Configuration {
        self.raft.configuration()
    }

    pub(crate) fn machine(&self) -> &S {
        &self.machine
    }

    /// Returns the current leader, including its store, if known.
    pub(crate) fn leader(&self) -> Option<Peer> {
        self.raft.leader().and_then(|id| self.find_peer(id))
    }

    /// Returns the leader, unless it is this peer. A peer that a merge has stopped keeps its Raft role.
    fn other_leader(&self) -> Option<Peer> {
        self.leader().filter(|leader| leader.id != self.peer.id)
    }

    /// Returns the epoch that this peer reports to other peers.
    pub(crate) fn epoch(&self) -> RegionEpoch {
        if self.state.is_some() {
            self.region.epoch
        } else {
            self.birth_epoch
        }
    }

    fn find_peer(&self, id: PeerId) -> Option<Peer> {
        if id == self.peer.id {
            return Some(self.peer);
        }
        self.region
            .peer(id)
            .or_else(|| self.non_members.get(&id).copied())
    }

    fn set_state(&mut self, state: RegionState) -> Arc<RegionState> {
        if let Some(peer) = state.region.peer(self.peer.id) {
            self.peer = peer;
        }
        self.region = Arc::new(state.region.clone());
        let state = Arc::new(state);
        self.state = Some(Arc::clone(&state));
        state
    }
}
