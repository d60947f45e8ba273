//! The replication driver: turns Raft's `Ready` into log writes, messages, applied entries and
//! replies.
//!
//! Both stores and placement use it: a store runs thousands of groups through it, placement runs
//! one. It does no I/O, reads no clock and generates no randomness. [`Shard::run_once`] takes the
//! pending events ([`Event`]) and the time, and returns the work to do ([`Effects`]). The shell
//! executes one [`Effect`] at a time, in the order given by [`Effects::execute`], and reports the
//! results as further events. The replicated application is a [`StateMachine`].
//!
//! # The write path
//!
//! An [`Event::Propose`] is checked (leader, epoch, range, deadline, limits) and proposed. The
//! entry goes to the followers in [`Effects::messages`] and to the local log in [`Effects::wal`].
//! Each follower acknowledges it in [`Effects::messages_after_persist`] once it is durable. The
//! entry is applied once a majority has it *and* it is durable locally. The state machine executes
//! it through [`ApplyContext`]. Its writes, the region's state and the applied index go into one
//! batch ([`Effects::apply`]), and the waiter receives its [`Outcome`]. A command that needs a
//! value from disk parks only its own group ([`Effects::value_fetches`]), which resumes with
//! exactly the requested values.
//!
//! # Invariants
//!
//! * A message that implies durability (a vote, an acknowledgement, a peer's creation or
//!   destruction) is sent only after its record is durable (D1).
//! * Only locally durable entries are applied. The applied index and the region's state are written
//!   in the same batch as the data. A founding member's first state is written once its birth
//!   record is durable.
//! * Epoch and range are checked at propose and again at apply, using only replicated values.
//! * A peer is in exactly one lifecycle state at a time. `replica/life.rs` lists the states and
//!   their transitions.
//! * Every waiter receives exactly one outcome: applied; rejected; superseded by another entry
//!   *committed* at its index; or undetermined. The outcome is undetermined at the deadline, when a
//!   snapshot skips the entry, when the replica is destroyed or damaged, and at shutdown. Losing
//!   leadership alone decides nothing: the waiter stays until its log index is decided.
//! * The lease is published only after an entry of the current term is applied. It is revoked
//!   before any message that could end it is sent.
//! * A tombstone is durable before the data is deleted, and the deletion is durable before a newer
//!   peer of the group may be created. The destroyed peer, or an older one, is never recreated
//!   (M7).
//! * A snapshot replaces data only after its `Installing` record is durable. Nothing is applied
//!   until the snapshot is installed.
//! * The log is compacted only up to the engine's flushed index. Entries that live peers still need
//!   are kept, up to a limit ([`ShardConfig::log_bytes_max`]).
//!
//! * No two groups hold the same keys on one store, across all its shards ([`RangeOwners`]). No
//!   peer is created, and no snapshot is accepted, for keys that another local region still holds.
//! * A region is removed from the directory as soon as a snapshot is about to replace its data.
//!
//! # Splits
//!
//! The driver, not the state machine, applies [`AdminCommand::Split`], because a split creates
//! peers and changes ranges. `shard/splitting.rs` describes how parents and children interact and
//! how each crash is recovered. In short:
//!
//! * The children's birth records are durable before the split is applied. One batch then holds the
//!   parent's new state and the children's first states.
//! * If a restart finds a child whose parent has lost the split, the child stays inactive until the
//!   local parent has reapplied the split from its own log. A parent is not destroyed until its
//!   last split is flushed.
//! * The lease is not renewed between proposing a split and applying it, and a new child neither
//!   votes nor campaigns for one vote hold. No child therefore has a leader while the parent's old
//!   leader may still serve its keys. The child on the store of a parent's leader that has applied
//!   the split need not wait, because no lease covers its keys.
//! * A child's peers on other stores may never have been created, because their parents skipped the
//!   split with a snapshot. The child's vote requests create them.
//! * A request with a stale epoch is answered with the region and the regions split from it.
//!
//! # Membership changes
//!
//! [`AdminAction::ChangePeers`] takes one or more steps. Several steps that change the voters go
//! through a joint membership. The region shows the joint roles ([`PeerRole`]) until the leader or
//! its successor has left that membership. A leader that is not a voter afterwards transfers
//! leadership. A joint region cannot be split.
//!
//! # Removed peers
//!
//! A removed peer serves no region but continues to vote until a leader dismisses it
//! ([`PeerBody::Gone`]). Peers that do not yet know that the removal is committed may need its
//! vote. A damaged peer stops voting and periodically asks whether it was removed
//! ([`PeerBody::Probe`]). A follower reports a removed peer's probes and vote requests to the
//! leader ([`PeerBody::AskedBy`]), so the removed peer need not know the leader.
//!
//! The peer's tombstone is kept until no message can recreate the peer
//! ([`Event::ForgetTombstone`]). Placement releases it once no store has a peer whose membership
//! still includes the removed one ([`PeerDigest`]).
//!
//! # Damage
//!
//! If a restart finds a peer's log or state damaged, the peer stops responding and voting and is
//! reported in [`Effects::damaged`]. Placement replaces it with a peer that has a new id (D6). A
//! group that lost its birth record is identified from its region, or destroyed unidentified
//! (`shard/unidentified.rs`). A peer that the damage may have erased completely is not created
//! again (`shard/creation.rs`).
//!
//! # Time
//!
//! A timer wheel ticks each replica at its own pace (`shard/timers.rs`). A replica with work in
//! progress gets every tick. If the stores support each other ([`ShardConfig::uses_support`]), a
//! settled one gets every hundredth, and the stores' heartbeats renew its lease and detect failures
//! (`store_support.rs`). A hibernating one gets none.
//!
//! # Hibernation
//!
//! An idle group hibernates: it gets no ticks, sends no messages, and its lease expires
//! ([`ShardConfig::hibernate_after_ticks`]). The leader first asks all peers. Once all are caught
//! up and have agreed, it instructs them to hibernate and does so itself ([`HibernationMessage`]).
//! Hibernation affects cost, never safety: a peer's vote holds still apply while it hibernates.
//!
//! * Any request, entry or heartbeat wakes a peer. A hibernating voter that receives a vote request
//!   refuses it once, wakes, and wakes the leader ([`HibernationMessage::Wake`]). The leader sends
//!   heartbeats immediately; if it does not, the voter is free to vote. A client request wakes a
//!   hibernating follower and its leader in the same way. A follower stops waiting for its leader
//!   if that leader requests its vote or sends [`HibernationMessage::Disown`].
//! * A peer hibernates only while the stores it depends on are fresh: all peers' stores for a
//!   leader, the leader's store for the others. When a store is lost, the peers that depended on it
//!   wake, and the groups that it led start staggered campaigns
//!   ([`ShardConfig::campaign_stagger`]).
//! * A leader does not hibernate while it has a removed peer to dismiss, a snapshot to send, a
//!   child to wait for, or a membership change or split in progress. A hibernating leader still
//!   dismisses peers and compacts its log.
//! * A hibernating peer misses its own removal if every message about it is lost. The leader
//!   therefore notifies it again before the others hibernate.
//!
//! The shell has one [`StoreLiveness`] per process. That type's documentation describes how to
//! drive it.
//!
//! # Merges
//!
//! [`AdminAction::Merge`] freezes a region, which is then either merged into its neighbour or
//! unfrozen. One entry in the neighbour's log decides the outcome. `shard/merging.rs` describes the
//! steps, why the outcomes exclude each other, and how each crash is recovered. In short:
//!
//! * The source serves no reads and accepts no proposals from proposing the freeze until the end of
//!   the freeze is applied.
//! * The target commits the merge only when all peers of the source have the source's whole log. On
//!   each store, it absorbs the source only after the local source peer has applied that log.
//! * A merge is committed only at the target epoch that the freeze names. It is rolled back only
//!   after the target has left that epoch without committing it.
//! * One batch holds the target's new range and the source's final state. The source's log is kept
//!   until that batch is flushed. The source peer is then destroyed, and its data stays.
//!
//! # Checks
//!
//! [`AdminCommand::Check`] changes no state. Every replica that applies it asks the shell for a
//! checksum of its state and data as of that entry ([`Effects::checks`]), so that the replicas can
//! be compared (F3). The shell takes its snapshot after writing the run's batch. A group therefore
//! applies nothing after a check in the same run, and continues in its next run, at the next tick
//! at the latest. A replay after a restart computes the checksum again, which is harmless although
//! no caller waits for it.

mod codec;

mod command;
mod merge;
mod outcome;
mod region;
mod split;

mod balance;
mod config;
mod confirmed_reads;
mod effect;
mod effects;
mod event;
mod event_routing;
mod lsm_reader;
mod machine;
mod peer_digest;
mod record;
mod stall;
mod store_liveness;
mod store_support;

mod apply;
mod range_owners;
mod replica;
mod run;
mod shard;
mod supports;
mod tombstone;

// Not behind a feature, because enabling it for tests would recompile every dependent crate.
pub mod testing;

pub use balance::{home_shard, plan_moves};
pub use codec::{Decoder, Encoder, FormatError};
pub use command::{AdminCommand, Command, PeerChange};
pub use config::ShardConfig;
pub use confirmed_reads::{
    Arrival, Evidence, Freshness, LeaderState, NotFresh, PeerState, QuestionId, Questions,
    ReadMessage, ReadState, ReadStep, ReplicaAnswer, ReplicaProgress, WaitingRead, WakeReason,
};
pub use effect::Effect;
pub use effects::{
    ChecksumRequest, DestroyRequest, DropReason, DroppedMessage, Effects, EntryFetch, LeaseCell,
    LogWrite, ObservedEntry, PersistToken, RegionChange, SnapshotHandle, SnapshotInstall,
    SnapshotSend, Supporters, ValueFetch,
};
pub use event::{
    AdminAction, AdminRequest, BirthParams, Event, HibernationMessage, InstallError, LocalBody,
    LocalMessage, MergeMessage, MergeRequest, PeerBody, PeerMessage, Proposal, ReadRequest,
    ReceivedSnapshot, SourceStopped,
};
pub use lsm_reader::{LsmReader, Retry, read_pairs};
pub use machine::{
    ApplyContext, KeyRange, Lookup, NeedsKeys, Observation, ObservationKind, ReadError, Reader,
    Reshape, StateMachine, Write,
};
pub use merge::{AbsorbedGroup, Freeze, MergePhase, MergeState, MergeStatus, MergeTarget};
pub use outcome::{
    Answer, BusyReason, MembershipRefusal, MergeRefusal, Outcome, ReadGrant, Refusal, SplitRefusal,
    UndeterminedReason, WaiterId,
};
pub use peer_digest::PeerDigest;
pub use range_owners::RangeOwners;
pub use record::{BirthRecord, InstallRecord, SplitPoint, TombstoneRecord};
pub use region::{
    FIRST_ENTRY, Peer, PeerRole, Region, RegionEpoch, RegionState, RoutingRange, StoreId,
};
pub use replica::{CatchUpCounts, GroupStatus, Replica, forced_removal_entries};
pub use shard::{
    Factory, Handover, RecoverError, RecoveredReplica, RecoveredShard, RecoveredTombstone, Shard,
    divide_recovered,
};
pub use split::SplitIds;
pub use store_liveness::{
    Heartbeat, KEEP_ALIVE_INTERVAL, LivenessChanges, LivenessConfig, STUCK_AFTER, StoreLiveness,
};
pub use store_support::{SupportChange, SupportPromise, SupportRenewal, SupportRequest};
