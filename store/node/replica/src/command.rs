//! The content of log entries: the header of every command, and the driver's own commands.
//!
//! Byte 0 is the format and byte 1 the kind. The proposer's epoch follows (`conf_ver`, `version`, 8
//! bytes each, little endian), then the body. Header and body share one allocation, so a command is
//! encoded once and the same bytes pass through log, network and apply.

use bytes::{BufMut, Bytes, BytesMut};
use tinykv_raft::{
    Entry, EntryId, GroupId, LogIndex, MembershipChange, MembershipStep, Payload, PeerId,
};

use crate::codec::{Decoder, Encoder, FormatError};
use crate::region::{Peer, Region, RegionEpoch, RegionState};
use crate::split::{CHILDREN_MAX, SplitIds};

const FORMAT_COMMAND: u8 = 1;
const FORMAT_MEMBERSHIP: u8 = 1;
const FORMAT_SPLIT: u8 = 1;
const FORMAT_MERGE: u8 = 1;
const KIND_MACHINE: u8 = 0;
const KIND_OPEN: u8 = 1;
const KIND_SPLIT: u8 = 2;
const KIND_PREPARE_MERGE: u8 = 3;
const KIND_COMMIT_MERGE: u8 = 4;
const KIND_DECLINE_MERGE: u8 = 5;
const KIND_ROLLBACK_MERGE: u8 = 6;
const KIND_CHECK: u8 = 7;
const HEADER_LEN: usize = 18;

/// A command with its header, ready to be proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    epoch: RegionEpoch,
    encoded: Bytes,
    /// The index at which the leader's log must end. It is not part of the entry.
    after: Option<LogIndex>,
}

impl Command {
    /// Builds a state machine command. `write` appends the body, of about `body_len` bytes, after
    /// the header.
    pub fn build(
        epoch: RegionEpoch,
        body_len: usize,
        write: impl FnOnce(&mut BytesMut),
    ) -> Command {
        let mut out = header(epoch, KIND_MACHINE, body_len);
        write(&mut out);
        Command {
            epoch,
            encoded: out.freeze(),
            after: None,
        }
    }

    /// Builds a state machine command by copying an existing body.
    pub fn new(epoch: RegionEpoch, body: &[u8]) -> Command {
        Command::build(epoch, body.len(), |out| out.put_slice(body))
    }

    pub(crate) fn admin(epoch: RegionEpoch, command: &AdminCommand) -> Command {
        let (kind, body) = match command {
            AdminCommand::Open => (KIND_OPEN, Bytes::new()),
            AdminCommand::Split { keys, ids } => (KIND_SPLIT, encode_split(keys, ids)),
            AdminCommand::PrepareMerge { target } => {
                (KIND_PREPARE_MERGE, encode_merge(|to| to.region(target)))
            }
            AdminCommand::CommitMerge { source } => {
                (KIND_COMMIT_MERGE, encode_merge(|to| source.encode_into(to)))
            }
            AdminCommand::DeclineMerge { source } => {
                (KIND_DECLINE_MERGE, encode_merge(|to| to.u64(source.0)))
            }
            AdminCommand::RollbackMerge { prepared } => (
                KIND_ROLLBACK_MERGE,
                encode_merge(|to| to.entry_id(*prepared)),
            ),
            AdminCommand::Check { id } => (KIND_CHECK, Bytes::copy_from_slice(&id.to_le_bytes())),
        };
        let mut out = header(epoch, kind, body.len());
        out.put_slice(&body);
        Command {
            epoch,
            encoded: out.freeze(),
            after: None,
        }
    }

    /// Makes the leader refuse the command with [`crate::Refusal::LogMoved`], unless its log ends at
    /// `last`. A proposer that has read the state at that index thus knows that no entry comes between.
    #[must_use]
    pub fn only_after(self, last: LogIndex) -> Command {
        Command {
            after: Some(last),
            ..self
        }
    }

    /// Returns whether the command may be appended to a log that ends at `last`.
    pub(crate) fn may_follow(&self, last: LogIndex) -> bool {
        self.after.is_none_or(|it| it == last)
    }

    /// Returns the epoch that the proposer expects the region to have.
    pub fn epoch(&self) -> RegionEpoch {
        self.epoch
    }

    /// Returns the command's size in the log, in bytes.
    pub fn len(&self) -> usize {
        self.encoded.len()
    }

    /// Returns whether the body is empty.
    pub fn is_empty(&self) -> bool {
        self.encoded.len() <= HEADER_LEN
    }

    /// Returns the state machine's part of the command.
    pub fn body(&self) -> Bytes {
        self.encoded.slice(HEADER_LEN..)
    }

    /// Returns the payload of the command's log entry.
    pub fn into_encoded(self) -> Bytes {
        self.encoded
    }
}

/// The driver's own commands, which every replica applies identically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// Opens the region for commands, once it has reached its replica count (F4).
    Open,
    /// Splits the region. The region keeps its id and the left part `[start, keys[0])`. Child `i`
    /// gets `[keys[i], keys[i + 1])`, and the last child extends to the region's end. Every replica
    /// applies the split to all parts atomically, or rejects it if either component of the region's
    /// epoch has changed.
    Split {
        /// The split points: ascending routing keys strictly inside the region.
        keys: Vec<Bytes>,
        /// The children's ids, one set per key.
        ids: Vec<SplitIds>,
    },
    /// Freezes the source of a merge, if its whole epoch still matches the proposer's. Increments
    /// both components of the epoch.
    PrepareMerge {
        /// The target, at the one epoch at which it can commit the merge.
        target: Region,
    },
    /// Merges the source into the target, if the target's whole epoch is still the one named in the
    /// source's freeze. The new version is the larger of both versions, plus one.
    CommitMerge {
        /// The frozen source. All its peers have its whole log.
        source: Box<RegionState>,
    },
    /// Declines a merge in the target's log. Increments the version, so that the merge can never be
    /// committed. Rejected if the epoch is not the one named in the freeze.
    DeclineMerge {
        /// The source.
        source: GroupId,
    },
    /// Unfreezes the source of a merge that the target can never commit. Increments the version.
    RollbackMerge {
        /// The entry that froze the source.
        prepared: EntryId,
    },
    /// Makes every replica checksum its state and data as of this entry
    /// ([`crate::Effects::checks`]), so that the replicas can be compared (F3). Changes no state.
    Check {
        /// A random number that identifies the check.
        id: u64,
    },
}

/// A decoded log entry.
pub(crate) enum DecodedEntry {
    Machine {
        epoch: RegionEpoch,
        body: Bytes,
    },
    Admin {
        epoch: RegionEpoch,
        command: AdminCommand,
    },
}

pub(crate) fn decode_entry(encoded: &Bytes) -> Result<DecodedEntry, FormatError> {
    let mut from = Decoder::new(encoded, FORMAT_COMMAND, "command")?;
    let kind = from.u8()?;
    let epoch = from.epoch()?;
    let command = match kind {
        KIND_MACHINE => {
            let body = encoded.slice(HEADER_LEN..);
            return Ok(DecodedEntry::Machine { epoch, body });
        }
        KIND_OPEN => AdminCommand::Open,
        KIND_SPLIT => decode_split(from.rest())?,
        KIND_PREPARE_MERGE | KIND_COMMIT_MERGE | KIND_DECLINE_MERGE | KIND_ROLLBACK_MERGE => {
            decode_merge(kind, from.rest())?
        }
        KIND_CHECK => {
            let id = from.u64()?;
            from.end()?;
            AdminCommand::Check { id }
        }
        _ => return Err(from.error("unknown kind of command")),
    };
    Ok(DecodedEntry::Admin { epoch, command })
}

fn encode_merge(write: impl FnOnce(&mut Encoder)) -> Bytes {
    let mut to = Encoder::new(FORMAT_MERGE);
    write(&mut to);
    to.finish()
}

fn decode_merge(kind: u8, body: &[u8]) -> Result<AdminCommand, FormatError> {
    let mut from = Decoder::new(body, FORMAT_MERGE, "merge")?;
    let command = match kind {
        KIND_PREPARE_MERGE => AdminCommand::PrepareMerge {
            target: from.region()?,
        },
        KIND_COMMIT_MERGE => AdminCommand::CommitMerge {
            source: Box::new(RegionState::decode_from(&mut from)?),
        },
        KIND_DECLINE_MERGE => AdminCommand::DeclineMerge {
            source: GroupId(from.u64()?),
        },
        _ => AdminCommand::RollbackMerge {
            prepared: from.entry_id()?,
        },
    };
    from.end()?;
    Ok(command)
}

/// Returns whether [`decode_entry`] and [`MembershipContext::decode`] can decode `entry`. The body
/// of a state machine command is not checked.
pub(crate) fn is_readable(entry: &Entry) -> bool {
    match &entry.payload {
        Payload::Empty => true,
        Payload::Command(encoded) => decode_entry(encoded).is_ok(),
        Payload::Membership(change) if change.steps.is_empty() => true,
        Payload::Membership(change) => MembershipContext::decode(&change.context)
            .is_ok_and(|context| context.matches_change(change)),
    }
}

fn encode_split(keys: &[Bytes], ids: &[SplitIds]) -> Bytes {
    let mut to = Encoder::new(FORMAT_SPLIT);
    to.list(keys, Encoder::bytes);
    to.list(ids, |to, child| {
        to.u64(child.region.0);
        to.list(&child.peers, |to, peer| to.u64(peer.0));
    });
    to.finish()
}

fn decode_split(body: &[u8]) -> Result<AdminCommand, FormatError> {
    let mut from = Decoder::new(body, FORMAT_SPLIT, "split")?;
    let keys: Vec<Bytes> = from.list(Decoder::bytes)?;
    let ids: Vec<SplitIds> = from.list(|from| {
        Ok(SplitIds {
            region: GroupId(from.u64()?),
            peers: from.list(|from| from.u64().map(PeerId))?,
        })
    })?;
    if keys.len() > CHILDREN_MAX || ids.len() > CHILDREN_MAX {
        return Err(from.error("too many keys or children"));
    }
    from.end()?;
    Ok(AdminCommand::Split { keys, ids })
}

fn header(epoch: RegionEpoch, kind: u8, body_len: usize) -> BytesMut {
    let mut out = BytesMut::with_capacity(HEADER_LEN + body_len);
    out.put_u8(FORMAT_COMMAND);
    out.put_u8(kind);
    out.put_u64_le(epoch.conf_ver);
    out.put_u64_le(epoch.version);
    out
}

/// One step of a membership change, as requested by placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerChange {
    /// Adds a peer that receives the log but does not vote. Its role is set to learner.
    AddLearner(Peer),
    /// The learner becomes a voter.
    Promote(PeerId),
    /// The voter becomes a learner.
    Demote(PeerId),
    /// Removes the peer, which destroys itself once it is notified.
    Remove(PeerId),
}

impl PeerChange {
    /// Returns the peer that this step affects.
    pub fn peer(&self) -> PeerId {
        match *self {
            PeerChange::AddLearner(peer) => peer.id,
            PeerChange::Promote(id) | PeerChange::Demote(id) | PeerChange::Remove(id) => id,
        }
    }

    /// Returns the corresponding Raft membership step.
    pub(crate) fn step(&self) -> MembershipStep {
        match *self {
            PeerChange::AddLearner(peer) => MembershipStep::AddLearner(peer.id),
            PeerChange::Promote(id) => MembershipStep::AddVoter(id),
            PeerChange::Demote(id) => MembershipStep::AddLearner(id),
            PeerChange::Remove(id) => MembershipStep::Remove(id),
        }
    }
}

/// The context of a membership entry: the details of the change that are opaque to Raft.
pub(crate) struct MembershipContext {
    /// The epoch that the proposer expects the region to have. Its `conf_ver` is checked at apply.
    pub(crate) epoch: RegionEpoch,
    pub(crate) changes: Vec<PeerChange>,
    /// The epoch to which a recovery raises the region's, if any.
    pub(crate) raised_epoch: Option<RegionEpoch>,
}

impl MembershipContext {
    /// Returns whether the context describes the same steps as the Raft `change`.
    pub(crate) fn matches_change(&self, change: &MembershipChange) -> bool {
        let steps = self.changes.iter().map(PeerChange::step);
        steps.eq(change.steps.iter().copied())
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut to = Encoder::new(FORMAT_MEMBERSHIP);
        to.epoch(self.epoch);
        to.list(&self.changes, |to, change| {
            to.u8(match change {
                PeerChange::AddLearner(_) => 0,
                PeerChange::Promote(_) => 1,
                PeerChange::Remove(_) => 2,
                PeerChange::Demote(_) => 3,
            });
            match change {
                PeerChange::AddLearner(peer) => to.peer(*peer),
                other => to.u64(other.peer().0),
            }
        });
        if let Some(epoch) = self.raised_epoch {
            to.epoch(epoch);
        }
        to.finish()
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<MembershipContext, FormatError> {
        let mut from = Decoder::new(bytes, FORMAT_MEMBERSHIP, "membership change")?;
        let epoch = from.epoch()?;
        let changes = from.list(|from| {
            Ok(match from.u8()? {
                0 => PeerChange::AddLearner(from.peer()?),
                1 => PeerChange::Promote(PeerId(from.u64()?)),
                2 => PeerChange::Remove(PeerId(from.u64()?)),
                3 => PeerChange::Demote(PeerId(from.u64()?)),
                _ => return Err(from.error("unknown kind of change")),
            })
        })?;
        let raised_epoch = (!from.is_at_end()).then(|| from.epoch()).transpose()?;
        from.end()?;
        Ok(MembershipContext {
            epoch,
            changes,
            raised_epoch,
        })
    }
}
