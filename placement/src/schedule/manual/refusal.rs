//! Errors for rejected manual requests.

use std::fmt;

use bytes::Bytes;
use thiserror::Error;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::StoreId;

use super::SPLIT_KEYS_MAX;
use crate::schedule::operator::PEERS_MAX;
use crate::schedule::{NoMemory, Rule};
use crate::state::Level;
use crate::view::StoreState;

/// The reason why a request is rejected. `Display` gives one sentence that suggests a fix.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ManualRefusal {
    /// The region does not exist.
    #[error("region {region} is not known; see `region list`")]
    UnknownRegion {
        /// The requested region.
        region: GroupId,
    },
    /// Another operator is running on the region.
    #[error(
        "region {region} is busy: operator {operator} ({kind}, {rule}) is running on it; wait for \
         it or cancel it"
    )]
    Busy {
        /// The region.
        region: GroupId,
        /// The id of the running operator.
        operator: u64,
        /// The name of the running operator's action.
        kind: &'static str,
        /// The rule that started the running operator.
        rule: Rule,
    },
    /// The limit on concurrent scatters is reached.
    #[error("{count} scatters are running already: wait until one has ended")]
    TooManyScatters {
        /// The limit.
        count: usize,
    },
    /// The region has no known leader to execute the request.
    #[error("region {region} has no known leader now: ask again once it has one")]
    NoLeader {
        /// The region.
        region: GroupId,
    },
    /// A membership change is in progress.
    #[error("region {region} is changing its members: try again when the change is complete")]
    Joint {
        /// The region.
        region: GroupId,
    },
    /// The split has too many keys.
    #[error("a split takes at most {SPLIT_KEYS_MAX} keys at once, not {count}")]
    TooManyKeys {
        /// Number of keys in the request.
        count: usize,
    },
    /// The key belongs to another region.
    #[error(
        "key {} lies outside region {region}: split the region that contains it",
        DisplayKey(key)
    )]
    KeyOutside {
        /// The region.
        region: GroupId,
        /// The split key.
        key: Bytes,
    },
    /// The split key is longer than any stored key.
    #[error("a split key of {bytes} bytes is longer than any key that is stored")]
    KeyTooLong {
        /// The key's length in bytes.
        bytes: usize,
    },
    /// The key is a boundary of the region, so one part would be empty.
    #[error(
        "key {} is already a boundary of region {region}: a split key must be strictly inside",
        DisplayKey(key)
    )]
    KeyAtBorder {
        /// The region.
        region: GroupId,
        /// The split key.
        key: Bytes,
    },
    /// A key is repeated, so one part would be empty.
    #[error("key {} is given twice: name each split key once", DisplayKey(key))]
    KeyTwice {
        /// The repeated key.
        key: Bytes,
    },
    /// The keys are not in ascending order.
    #[error(
        "key {} follows a larger one: give split keys in ascending order",
        DisplayKey(key)
    )]
    KeysNotAscending {
        /// The key that is smaller than its predecessor.
        key: Bytes,
    },
    /// The store does not exist.
    #[error("store {store} does not exist; see `store list`")]
    UnknownStore {
        /// The requested store.
        store: StoreId,
    },
    /// The store is not up.
    #[error("store {store} is {state}: name a store that is up")]
    StoreNotUp {
        /// The requested store.
        store: StoreId,
        /// The store's current state.
        state: StoreState,
    },
    /// The store reports that it is shutting down.
    #[error("store {store} is shutting down: name a store that stays up")]
    StoreStopping {
        /// The requested store.
        store: StoreId,
    },
    /// The store's disk is full.
    #[error("store {store} has no space on its disk: free some, or name another store")]
    OutOfSpace {
        /// The requested store.
        store: StoreId,
    },
    /// The region would fill the store.
    #[error(
        "the region needs {needed_mib} MiB, and store {store} has room for {room_mib} MiB: name another store"
    )]
    NoRoom {
        /// The requested store.
        store: StoreId,
        /// The region's size.
        needed_mib: u64,
        /// The store's room for replicas.
        room_mib: u64,
    },
    /// A store has no memory for the new replicas.
    #[error(transparent)]
    NoMemory(#[from] NoMemory),
    /// Leaders are being evicted from the store.
    #[error(
        "store {store} may not have leaders: name another store, or end that with \
         `store cancel-evict-leader`"
    )]
    Evicted {
        /// The requested store.
        store: StoreId,
    },
    /// The store already has a peer of the region, and may have only one.
    #[error(
        "store {store} has peer {peer} of region {region} already: name a store that has none \
         (the region is on {})",
        DisplayStores(on)
    )]
    HasPeer {
        /// The region.
        region: GroupId,
        /// The requested store.
        store: StoreId,
        /// The existing peer on that store.
        peer: PeerId,
        /// The stores that hold the region's peers.
        on: Vec<StoreId>,
    },
    /// No store is left for another peer of the region.
    #[error(
        "every store has a replica of region {region} already: add a store (a playground needs \
         --stores 4), or move only the leader with `region transfer-leader`"
    )]
    NoSpareStore {
        /// The region.
        region: GroupId,
    },
    /// The new replica would violate the isolation level.
    #[error(
        "store {store} is too close to another replica of region {region} for isolation_level \
         {level}: name a store elsewhere, or change that setting (the region is on {})",
        DisplayStores(on)
    )]
    TooClose {
        /// The region.
        region: GroupId,
        /// The requested store.
        store: StoreId,
        /// The level on which replicas must be isolated.
        level: Level,
        /// The stores that hold the region's peers.
        on: Vec<StoreId>,
    },
    /// The region's placement rule excludes the store, or prefers another.
    #[error(
        "store {store} does not suit region {region} under {rule}: name another store, or change the rule"
    )]
    AgainstRule {
        /// The region.
        region: GroupId,
        /// The requested store.
        store: StoreId,
        /// The rule's description.
        rule: String,
    },
    /// The merge would remove a bound of a placement rule.
    #[error(
        "a placement rule begins or ends between regions {region} and {target}: see `rule list`"
    )]
    RuleBound {
        /// The source region.
        region: GroupId,
        /// The requested target region.
        target: GroupId,
    },
    /// The store has no peer of the region to move, remove or make leader.
    #[error(
        "store {store} has no peer of region {region}: it is on {}",
        DisplayStores(on)
    )]
    HasNoPeer {
        /// The region.
        region: GroupId,
        /// The requested store.
        store: StoreId,
        /// The stores that hold the region's peers.
        on: Vec<StoreId>,
    },
    /// The request needs no operator. Its caller sees a success.
    #[error("region {region} is already as the request wants it")]
    AlreadyMet {
        /// The region.
        region: GroupId,
    },
    /// The peer is not a caught-up voter, so it cannot lead.
    #[error(
        "peer {peer} on store {store} cannot lead region {region} now: it is not a caught-up voter"
    )]
    CannotLead {
        /// The region.
        region: GroupId,
        /// The requested store.
        store: StoreId,
        /// The peer on that store.
        peer: PeerId,
    },
    /// The region does not have its configured number of voters. The repair takes priority.
    #[error(
        "region {region} has {voters} of {wanted} voters: try again once the automatic \
         repair has finished"
    )]
    Incomplete {
        /// The region.
        region: GroupId,
        /// The current number of voters.
        voters: usize,
        /// The configured number of voters.
        wanted: u32,
    },
    /// A peer is damaged. Its replacement takes priority (D6).
    #[error(
        "peer {peer} of region {region} on store {store} is damaged: try again once it \
         has been replaced automatically"
    )]
    Damaged {
        /// The region.
        region: GroupId,
        /// The store of the damaged peer.
        store: StoreId,
        /// The damaged peer.
        peer: PeerId,
    },
    /// The source and the target of the merge are the same region.
    #[error("region {region} cannot be merged with itself: name a region beside it")]
    WithItself {
        /// The region.
        region: GroupId,
    },
    /// The regions to merge are not adjacent.
    #[error(
        "regions {region} and {target} are not neighbours: region {region} can be merged into {}",
        DisplayRegions(neighbours)
    )]
    NotNeighbours {
        /// The source region.
        region: GroupId,
        /// The requested target region.
        target: GroupId,
        /// The regions adjacent to the source.
        neighbours: Vec<GroupId>,
    },
    /// The merge would remove a keyspace boundary, at which some clients end their scans.
    #[error(
        "the border {} between regions {region} and {target} is the edge of a keyspace, which a \
         merge cannot cross: name a region on the same side of it",
        DisplayKey(key)
    )]
    KeyspaceEdge {
        /// The source region.
        region: GroupId,
        /// The requested target region.
        target: GroupId,
        /// The boundary key.
        key: Bytes,
    },
    /// A peer is not a healthy voter, and a merge needs all peers of both regions.
    #[error(
        "peer {peer} of region {region} on store {store} is down, behind or a learner: try \
         again when it is healthy, because a merge needs all peers of both regions"
    )]
    Unhealthy {
        /// The region.
        region: GroupId,
        /// The store of the unhealthy peer.
        store: StoreId,
        /// The unhealthy peer.
        peer: PeerId,
    },
    /// The merged region would exceed `merged_mib_max`.
    #[error(
        "regions {region} and {target} have {bytes} bytes together, more than merged_mib_max \
         allows ({max_bytes} bytes): merge smaller ones, or raise it"
    )]
    TooLarge {
        /// The source region.
        region: GroupId,
        /// The requested target region.
        target: GroupId,
        /// The combined size in bytes.
        bytes: u64,
        /// The maximum size of a merged region in bytes.
        max_bytes: u64,
    },
    /// The stores would split the merged region again.
    #[error(
        "regions {region} and {target} have {bytes} bytes together, and a store splits regions of \
         {split_bytes} bytes: merge at most two thirds of that in total, or start the stores with \
         a larger --region-split-size"
    )]
    WouldBeSplit {
        /// The source region.
        region: GroupId,
        /// The requested target region.
        target: GroupId,
        /// The combined size in bytes.
        bytes: u64,
        /// The size in bytes at which a store splits a region.
        split_bytes: u64,
    },
    /// The region already has the maximum number of peers.
    #[error("region {region} has {PEERS_MAX} peers, the maximum: remove one first")]
    TooManyPeers {
        /// The region.
        region: GroupId,
    },
    /// Removing the voter would endanger the region's quorum (M10).
    #[error(
        "region {region} needs its voter on store {store}: without it {left} of {wanted} wanted \
         voters would be left, {healthy} of them healthy; add a peer elsewhere first, or move this one"
    )]
    VoterNeeded {
        /// The region.
        region: GroupId,
        /// The requested store.
        store: StoreId,
        /// Number of voters that would remain.
        left: usize,
        /// Number of remaining voters that are healthy.
        healthy: usize,
        /// The configured number of voters.
        wanted: u32,
    },
}

/// Maximum number of key bytes shown in a message.
const SHOWN_BYTES_MAX: usize = 48;

/// Displays a key in a message. Unprintable bytes appear as `\xNN`, and long keys are truncated.
struct DisplayKey<'a>(&'a Bytes);

impl fmt::Display for DisplayKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.0[..self.0.len().min(SHOWN_BYTES_MAX)];
        let more = if shown.len() < self.0.len() {
            "…"
        } else {
            ""
        };
        write!(f, "`{}{more}`", tinykv_keys::escaped(shown))
    }
}

/// Displays a list such as `stores 1, 2 and 3`.
struct DisplayStores<'a>(&'a [StoreId]);

impl fmt::Display for DisplayStores<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_list(f, "store", "stores", self.0)
    }
}

/// Displays a list such as `regions 1 and 2`.
struct DisplayRegions<'a>(&'a [GroupId]);

impl fmt::Display for DisplayRegions<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_list(f, "region", "regions", self.0)
    }
}

fn write_list(
    f: &mut fmt::Formatter<'_>,
    one: &str,
    many: &str,
    ids: &[impl fmt::Display],
) -> fmt::Result {
    match ids {
        [] => write!(f, "no {one}"),
        [only] => write!(f, "{one} {only}"),
        [first, rest @ .., last] => {
            write!(f, "{many} {first}")?;
            for id in rest {
                write!(f, ", {id}")?;
            }
            write!(f, " and {last}")
        }
    }
}
