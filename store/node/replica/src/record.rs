//! Payloads of the log's peer lifecycle records (the log's fourth and fifth invariants).

use bytes::Bytes;
use tinykv_raft::{GroupId, LogIndex, PeerId};

use crate::codec::{Decoder, Encoder, FormatError};
use crate::effects::SnapshotHandle;
use crate::merge::MergeTarget;
use crate::region::{Peer, Region, RegionEpoch, RegionState};

const FORMAT_BIRTH: u8 = 3;
const FORMAT_TOMBSTONE: u8 = 3;
const FORMAT_INSTALLING: u8 = 2;

/// The split that created a group: an entry in its parent's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitPoint {
    /// The parent.
    pub group: GroupId,
    /// The parent's peer on the same store. A newer peer of the parent never applies the split.
    pub peer: PeerId,
    /// The index of the split in the parent's log.
    pub index: LogIndex,
}

/// Payload of [`tinykv_wal::Record::Birth`]: the created peer and its initial state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BirthRecord {
    /// The peer.
    pub peer: Peer,
    /// An epoch at which the peer was certainly a member: that of its first state, or of the
    /// message that created it.
    pub epoch: RegionEpoch,
    /// The region's first key at that epoch. Only a merge can take this key from the region, so the
    /// key's later owner reveals what happened to the region.
    pub start: Bytes,
    /// The peer's first state. `None` if a leader's message created the peer, which then waits for
    /// a snapshot.
    pub state: Option<RegionState>,
    /// The split that created the peer, if any. The engine has no data for this peer until the
    /// local parent has applied that split.
    pub parent: Option<SplitPoint>,
    /// Whether the peer may have existed and voted on this store before part of the log was lost.
    /// Such a peer is created by a message, has no state and does not participate (D6).
    pub may_have_existed: bool,
}

/// Tags for the first state in a birth record.
const NO_STATE: u8 = 0;
const STATE: u8 = 1;
const STATE_LOST: u8 = 2;

impl BirthRecord {
    /// Encodes the payload.
    pub fn encode(&self) -> Bytes {
        let mut to = Encoder::new(FORMAT_BIRTH);
        to.peer(self.peer);
        to.epoch(self.epoch);
        to.bytes(&self.start);
        match &self.state {
            None if self.may_have_existed => to.u8(STATE_LOST),
            None => to.u8(NO_STATE),
            Some(state) => {
                to.u8(STATE);
                state.encode_into(&mut to);
            }
        }
        to.option(self.parent, encode_parent);
        to.finish()
    }

    /// Decodes a payload written by [`BirthRecord::encode`].
    pub fn decode(bytes: &Bytes) -> Result<BirthRecord, FormatError> {
        let mut from = Decoder::new(bytes, FORMAT_BIRTH, "birth record")?;
        let peer = from.peer()?;
        let epoch = from.epoch()?;
        let start = from.bytes()?;
        let (state, may_have_lived) = match from.u8()? {
            NO_STATE => (None, false),
            STATE => (Some(RegionState::decode_from(&mut from)?), false),
            STATE_LOST => (None, true),
            _ => return Err(from.error("unknown tag for the first state")),
        };
        let parent = from.option(decode_parent)?;
        from.end()?;
        Ok(BirthRecord {
            peer,
            epoch,
            start,
            state,
            parent,
            may_have_existed: may_have_lived,
        })
    }
}

/// Payload of [`tinykv_wal::Record::Tombstone`]: the destroyed peer and its leftover data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TombstoneRecord {
    /// The destroyed peer. Neither it nor an older peer of the group is ever recreated on this
    /// store.
    pub peer: Peer,
    /// The peer's last region, while its data may still be in the engine. `None` once the data is
    /// dropped, or if there never was any.
    pub leftover: Option<Region>,
    /// The split that created the peer, as in [`BirthRecord::parent`]. Until the local parent has
    /// reapplied that split, replaying its log may restore this peer's data.
    pub parent: Option<SplitPoint>,
    /// The region that absorbed the peer, if a merge destroyed it. The data then belongs to that
    /// region and is kept.
    pub merged_into: Option<MergeTarget>,
}

impl TombstoneRecord {
    /// Encodes the payload.
    pub fn encode(&self) -> Bytes {
        let mut to = Encoder::new(FORMAT_TOMBSTONE);
        to.peer(self.peer);
        to.option(self.leftover.as_ref(), Encoder::region);
        to.option(self.parent, encode_parent);
        to.option(self.merged_into.as_ref(), |to, into| into.encode_into(to));
        to.finish()
    }

    /// Decodes a payload written by [`TombstoneRecord::encode`].
    pub fn decode(bytes: &Bytes) -> Result<TombstoneRecord, FormatError> {
        let mut from = Decoder::new(bytes, FORMAT_TOMBSTONE, "tombstone record")?;
        let record = TombstoneRecord {
            peer: from.peer()?,
            leftover: from.option(Decoder::region)?,
            parent: from.option(decode_parent)?,
            merged_into: from.option(MergeTarget::decode_from)?,
        };
        from.end()?;
        Ok(record)
    }
}

fn encode_parent(to: &mut Encoder, parent: SplitPoint) {
    to.u64(parent.group.0);
    to.u64(parent.peer.0);
    to.u64(parent.index.0);
}

fn decode_parent(from: &mut Decoder<'_>) -> Result<SplitPoint, FormatError> {
    Ok(SplitPoint {
        group: GroupId(from.u64()?),
        peer: PeerId(from.u64()?),
        index: LogIndex(from.u64()?),
    })
}

/// Payload of [`tinykv_wal::Record::Installing`] and [`tinykv_wal::Record::Installed`]: enough to
/// redo the ingest after a crash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallRecord {
    /// The snapshot's files.
    pub handle: SnapshotHandle,
    /// The region before the installation, whose ranges are dropped as well. `None` for a new peer.
    pub before: Option<Region>,
    /// The region's state after the installation.
    pub after: RegionState,
    /// Regions that were merged into this one while the peer lagged. The installation destroys
    /// their local peers and drops their ranges as well.
    pub absorbed: Vec<Region>,
}

impl InstallRecord {
    /// Returns all regions whose existing data the installation drops.
    pub fn dropped_regions(&self) -> impl Iterator<Item = &Region> {
        let others = self.before.iter().chain(&self.absorbed);
        std::iter::once(&self.after.region).chain(others)
    }

    /// Encodes the payload.
    pub fn encode(&self) -> Bytes {
        let mut to = Encoder::new(FORMAT_INSTALLING);
        to.u64(self.handle.0);
        to.option(self.before.as_ref(), Encoder::region);
        self.after.encode_into(&mut to);
        to.list(&self.absorbed, Encoder::region);
        to.finish()
    }

    /// Decodes a payload written by [`InstallRecord::encode`].
    pub fn decode(bytes: &Bytes) -> Result<InstallRecord, FormatError> {
        let mut from = Decoder::new(bytes, FORMAT_INSTALLING, "install record")?;
        let record = InstallRecord {
            handle: SnapshotHandle(from.u64()?),
            before: from.option(Decoder::region)?,
            after: RegionState::decode_from(&mut from)?,
            absorbed: from.list(Decoder::region)?,
        };
        from.end()?;
        Ok(record)
    }
}
