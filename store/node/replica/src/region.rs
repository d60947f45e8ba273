//! Value types for regions and peers: a group's key range and its members.

use std::fmt;

use bytes::Bytes;
use tinykv_raft::{Configuration, EntryId, GroupId, PeerId};

use crate::codec::{Decoder, Encoder, FormatError};
use crate::merge::MergeState;

/// The id of a store, or of a member in placement's own group. Never 0, never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId(pub u64);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A peer's role in its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerRole {
    /// Votes. In a joint membership, it votes in both halves.
    #[default]
    Voter,
    /// Receives the log without a vote.
    Learner,
    /// Joint: votes in the incoming half only.
    IncomingVoter,
    /// Joint: votes in the outgoing half only, and becomes a learner.
    DemotingVoter,
    /// Joint: votes in the outgoing half only, and is removed. TiKV's protocol shows it as a
    /// demoting voter.
    LeavingVoter,
}

impl PeerRole {
    /// Returns whether the role votes, in either half of a joint membership.
    pub fn votes(self) -> bool {
        self != PeerRole::Learner
    }

    /// Returns whether the role exists only in a joint membership.
    pub fn is_joint(self) -> bool {
        !matches!(self, PeerRole::Voter | PeerRole::Learner)
    }
}

/// One replica of a region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer {
    /// The peer's id, unique over the life of the cluster: a replacement peer gets a new id.
    pub id: PeerId,
    /// The store that hosts the peer.
    pub store: StoreId,
    /// The peer's role.
    pub role: PeerRole,
}

impl Peer {
    /// Creates a voter on `store`.
    pub fn voter(id: PeerId, store: StoreId) -> Peer {
        Peer {
            id,
            store,
            role: PeerRole::Voter,
        }
    }

    /// Creates a learner on `store`.
    pub fn learner(id: PeerId, store: StoreId) -> Peer {
        Peer {
            id,
            store,
            role: PeerRole::Learner,
        }
    }
}

/// Counters of a region's changes. Neither ever decreases (M2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RegionEpoch {
    /// Increased by every membership change, by its number of steps.
    pub conf_ver: u64,
    /// Increased by every change of the range (split, merge).
    pub version: u64,
}

impl RegionEpoch {
    /// The epoch of a region that was never changed.
    pub const FIRST: RegionEpoch = RegionEpoch {
        conf_ver: 1,
        version: 1,
    };

    /// Returns whether the epoch is plausible: both counters are far below overflow.
    pub(crate) fn is_plausible(self) -> bool {
        const END: u64 = 1 << 62;
        self.conf_ver < END && self.version < END
    }

    /// Returns whether either counter is lower than in `other`.
    pub fn is_behind(self, other: RegionEpoch) -> bool {
        self.conf_ver < other.conf_ver || self.version < other.version
    }
}

impl fmt::Display for RegionEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.version, self.conf_ver)
    }
}

/// A contiguous range of routing keys and the peers that hold it. Also describes placement's own
/// group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Region {
    /// The group's id, which never changes. A split gives each child a new id.
    pub id: GroupId,
    /// First routing key, inclusive; empty is the beginning of the space.
    pub start: Bytes,
    /// End, exclusive; empty is the end of the space.
    pub end: Bytes,
    /// The region's epoch.
    pub epoch: RegionEpoch,
    /// All peers, sorted by id. At most one per store.
    pub peers: Vec<Peer>,
}

/// A region's range of routing keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutingRange {
    /// First routing key, inclusive; empty is the beginning of the space.
    pub start: Bytes,
    /// End, exclusive; empty is the end of the space.
    pub end: Bytes,
}

impl RoutingRange {
    /// Returns the smallest range that contains both ranges.
    pub(crate) fn hull(&self, other: &RoutingRange) -> RoutingRange {
        let end = if self.end.is_empty() || other.end.is_empty() {
            Bytes::new()
        } else {
            self.end.clone().max(other.end.clone())
        };
        RoutingRange {
            start: self.start.clone().min(other.start.clone()),
            end,
        }
    }

    /// Returns whether the range contains a routing key.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        key >= self.start.as_ref() && (self.end.is_empty() || key < self.end.as_ref())
    }

    /// Returns whether the two ranges share a key.
    pub fn overlaps(&self, other: &RoutingRange) -> bool {
        (self.end.is_empty() || other.start < self.end)
            && (other.end.is_empty() || self.start < other.end)
    }
}

impl Region {
    /// Returns the region's key range.
    pub fn range(&self) -> RoutingRange {
        RoutingRange {
            start: self.start.clone(),
            end: self.end.clone(),
        }
    }

    /// Returns whether the region contains a routing key.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= self.start.as_ref() && (self.end.is_empty() || key < self.end.as_ref())
    }

    /// Returns whether the two regions share a key.
    pub fn overlaps(&self, other: &Region) -> bool {
        (self.end.is_empty() || other.start < self.end)
            && (other.end.is_empty() || self.start < other.end)
    }

    /// Returns the peer with this id.
    pub fn peer(&self, id: PeerId) -> Option<Peer> {
        self.peers.iter().copied().find(|peer| peer.id == id)
    }

    /// Returns the peer on `store`.
    pub fn peer_on(&self, store: StoreId) -> Option<Peer> {
        self.peers.iter().copied().find(|peer| peer.store == store)
    }

    /// Returns whether the region is in a joint membership, which needs majorities of both the old
    /// and the new voters.
    pub fn is_joint(&self) -> bool {
        self.peers.iter().any(|peer| peer.role.is_joint())
    }

    /// Returns whether `peer` is the only one that votes, so that no other can be elected.
    pub fn is_sole_voter(&self, peer: PeerId) -> bool {
        let mut voters = self.peers.iter().filter(|it| it.role.votes());
        voters.next().is_some_and(|it| it.id == peer) && voters.next().is_none()
    }

    /// Returns the Raft configuration that corresponds to the region's peers.
    pub fn configuration(&self) -> Configuration {
        let mut configuration = Configuration::default();
        let joint = self.is_joint();
        for peer in &self.peers {
            match peer.role {
                PeerRole::Voter => {
                    configuration.voters.insert(peer.id);
                    if joint {
                        configuration.voters_outgoing.insert(peer.id);
                    }
                }
                PeerRole::Learner => {
                    configuration.learners.insert(peer.id);
                }
                PeerRole::IncomingVoter => {
                    configuration.voters.insert(peer.id);
                }
                PeerRole::DemotingVoter => {
                    configuration.voters_outgoing.insert(peer.id);
                    configuration.learners_next.insert(peer.id);
                }
                PeerRole::LeavingVoter => {
                    configuration.voters_outgoing.insert(peer.id);
                }
            }
        }
        configuration
    }
}

/// A region's replicated metadata, stored under its metadata key. It is written in the batch that
/// applies a change, and included in snapshots and birth records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionState {
    /// Range, epoch, peers.
    pub region: Region,
    /// Whether commands are accepted. It is false from bootstrap until the region first reaches its
    /// replica count ([`crate::AdminCommand::Open`]), so that no write is acknowledged with fewer
    /// replicas than configured (F4). It never reverts to false. Reads are served regardless.
    pub open: bool,
    /// The state machine's own metadata ([`crate::ApplyContext::set_machine`]), such as the expiry
    /// clock. It should be small, because every change rewrites all of it.
    pub machine: Bytes,
    /// The region's merge phase and merge history.
    pub merges: MergeState,
}

impl RegionState {
    /// Creates a state with no merge history.
    pub fn new(region: Region, open: bool, machine: Bytes) -> RegionState {
        RegionState {
            region,
            open,
            machine,
            merges: MergeState::default(),
        }
    }

    /// Encodes the value of the metadata key. The first byte is the format.
    pub fn encode(&self) -> Bytes {
        let mut to = Encoder::new(FORMAT_REGION_STATE);
        self.encode_into(&mut to);
        to.finish()
    }

    pub(crate) fn encode_into(&self, to: &mut Encoder) {
        to.region(&self.region);
        to.flag(self.open);
        to.bytes(&self.machine);
        self.merges.encode_into(to);
    }

    /// Decodes a value written by [`RegionState::encode`]. Never panics, whatever the input.
    pub fn decode(bytes: &Bytes) -> Result<RegionState, FormatError> {
        let mut from = Decoder::new(bytes, FORMAT_REGION_STATE, "region state")?;
        let state = RegionState::decode_from(&mut from)?;
        from.end()?;
        Ok(state)
    }

    pub(crate) fn decode_from(from: &mut Decoder<'_>) -> Result<RegionState, FormatError> {
        Ok(RegionState {
            region: from.region()?,
            open: from.flag()?,
            machine: from.bytes()?,
            merges: MergeState::decode_from(from)?,
        })
    }
}

/// The log position at which every group starts. It is not 0, so that an empty peer always needs a
/// snapshot first, which also gives it the region's description.
pub const FIRST_ENTRY: EntryId = EntryId {
    term: tinykv_raft::Term(1),
    index: tinykv_raft::LogIndex(1),
};

const FORMAT_REGION_STATE: u8 = 2;
