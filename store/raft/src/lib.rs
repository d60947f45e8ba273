//! One Raft group as a pure state machine: ticks and messages in, [`Ready`]s out.
//!
//! The core does no I/O and reads no clock. Of the entries that are durable and applied, it keeps
//! only a bounded tail. Its owner (the *driver*, `tinykv-replica`) passes in the time and executes
//! each [`Ready`]. The algorithm is Raft (Ongaro, "Consensus: Bridging Theory and Practice") with
//! pre-vote (§9.6), check-quorum (§6.2), leader transfer (§3.10), learners, joint consensus (§4.3)
//! with changes that take effect when applied, pipelined appends, and a lease based on vote holds.
//!
//! # The driver's loop
//!
//! 1. Feed in all pending input: [`Raft::tick`], [`Raft::step`], [`Raft::propose`], …
//! 2. Take one [`Ready`] (repeat until there is none) and, in this order: publish the *current*
//!    result of [`Raft::lease`]; send `send`; write `hard_state`, `entries` and `install` as one
//!    atomic batch; once that batch and all earlier ones are durable, send `send_after_persist` and
//!    call [`Raft::on_persisted`]. Several Readys may be in progress at once.
//! 3. Apply `committed` in order; for every membership entry call [`Raft::apply_membership`]; then
//!    call [`Raft::on_applied`].
//!
//! `now` comes from a monotonic clock that keeps counting during suspension. It must be read after
//! the accompanying input arrives and before the resulting output is sent.
//!
//! # Leadership, reads and the lease
//!
//! Every message from a leader carries a [`HeartbeatRound`]: a `seq` that increases within the
//! term, and a vote hold. A follower echoes the `seq` and then neither grants (pre-)votes nor
//! campaigns for the duration of the hold, measured on its own clock. A quorum of echoes of `seq`
//! therefore confirms the reads that arrived before that `seq` was first sent. It also grants a
//! lease, counted from the send time and shortened by the drift of both clocks. Vote holds are not
//! persisted, so a restarted peer observes the longest possible one.
//!
//! Rounds need not be frequent. A follower can instead bind itself to its store's promises to the
//! leader's store, which cover all their groups. `support.rs` states that invariant.
//!
//! # Invariants (ids as in the project's contract)
//!
//! * R1 one leader per term; R2 log matching; R3 leader completeness; R7 only entries of the
//!   current term are committed by counting replicas. The leader counts itself only up to its
//!   durable index.
//! * R5 term, commit index and applied index never decrease; a vote is sent only after it is
//!   durable.
//! * R6 entries are acknowledged only after they are durable.
//! * R8 one membership change at a time, and only after an entry of the current term is committed.
//!   A peer does not campaign while it knows of a committed change that it has not applied, and the
//!   commit index is written with the entries. Together these rules make the quorums of consecutive
//!   configurations overlap, although changes take effect only when applied.
//! * R9 a snapshot never replaces a newer state. R10 reads wait for a commit in the current term.
//!   R12 there is no lease once a transfer has begun.
//!
//! A change with several steps goes through a joint configuration. In it, elections, commits,
//! reads, leases and check-quorum all need a majority of the old voters *and* a majority of the new
//! voters. Its quorums overlap with those of the previous and the next configuration, so the
//! argument of R8 holds as it does for single steps. The leader, or any later leader, leaves the
//! joint configuration as soon as it has applied it. A leader that is not a voter afterwards
//! transfers leadership and steps down.
//!
//! A removed peer keeps its log and its vote until it is dismissed. Its vote is still needed if a
//! majority has logged the removal but crashes before learning that it is committed. A leader may
//! dismiss the peer ([`Raft::may_dismiss`]) once it has committed an entry that it appended after
//! applying the removal. Every peer that has that entry persisted, in the same write, a commit
//! index that covers the removal.
//!
//! Assertions of these invariants stay enabled in release builds. Input from the network never
//! triggers one: [`Raft::step`] returns a [`StepError`] and changes nothing.
//!
//! # Left out
//!
//! Followers do not forward reads or proposals. The drivers agree among themselves when a group
//! hibernates. This crate only provides [`Raft::hibernate`], which refuses while work is pending.

mod types;

mod config;
mod error;
mod group_map;
mod message;
mod ready;
mod status;

mod raft;
mod requests;
mod view;

mod configuration;
mod drain;
mod election;
mod follower;
mod hibernation;
mod leadership;
mod membership;
mod replication;
mod sending;
mod support;

mod log;
mod persistence;
mod prng;
mod progress;
mod quorum;

pub use config::{Birth, Config, Initial, JointExit, LeaderPriority};
pub use error::{ProposeError, ReadError, SnapshotFailed, StepError, TransferError};
pub use group_map::{GroupHasher, GroupMap};
pub use message::{
    Append, AppendOutcome, AppendReply, HeartbeatRound, Message, MessageBody, Refusal, Seq,
    Snapshot, TimeoutNow, TransferToken, VoteKind, VoteReply, VoteRequest,
};
pub use raft::Raft;
pub use ready::{
    Fetch, FetchPurpose, LeadershipChange, ReadId, ReadReady, Ready, ReadyNumber, SnapshotRequest,
};
pub use status::{Lease, PeerState, PeerStatus, Role, Status};
pub use support::SupportEpoch;
pub use types::{
    Configuration, Entry, EntryId, GroupId, HardState, LogIndex, MembershipChange, MembershipStep,
    Payload, PeerId, SnapshotMetadata, Term, TermStart,
};
