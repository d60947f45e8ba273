//! The outcome of a command: a reply or a refusal.

use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::StoreId;

use super::records::StoreLifecycle;

/// The outcome of a command, for its proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The cluster's id.
    Cluster {
        /// The id, which is never 0.
        id: u64,
    },
    /// A range of `count` ids starting at `first`, reserved for the proposer.
    Ids {
        /// The first id of the range.
        first: u64,
        /// Number of ids.
        count: u32,
    },
    /// The timestamps from which transactional keys can be read.
    History {
        /// Reads below this timestamp are refused.
        safe_point: u64,
        /// The earliest held timestamp, or the safe point if there are no holds.
        readable_from: u64,
    },
    /// The current timestamp bound, which is at least the proposed one.
    TimestampBound {
        /// Milliseconds since the Unix epoch.
        bound_ms: u64,
    },
    /// The regions are in the routes.
    Routed {
        /// The regions that were replaced by newer ones.
        removed: Vec<GroupId>,
    },
    /// The command took effect, or its effect was already in place.
    Done,
    /// The command was rejected and changed nothing.
    Refused(Refusal),
}

/// The reason why a command was rejected. `Display` gives the message for the caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Another store has already bootstrapped the cluster.
    #[error("the cluster is already bootstrapped")]
    AlreadyBootstrapped,
    /// A store or region was reported before the bootstrap.
    #[error("the cluster is not bootstrapped yet")]
    NotBootstrapped,
    /// The first regions do not cover the key space exactly, with one peer each on the given store.
    #[error("the first regions are wrong: {what}")]
    BadBootstrap {
        /// The reason.
        what: String,
    },
    /// The store's record is incomplete or invalid.
    #[error("store {store} cannot join: {what}")]
    BadStore {
        /// The store's id.
        store: StoreId,
        /// The reason.
        what: String,
    },
    /// The store does not exist.
    #[error("store {store} does not exist; see `store list`")]
    UnknownStore {
        /// The requested store.
        store: StoreId,
    },
    /// The id belongs to another data directory.
    #[error(
        "store {store} is registered with another data directory (incarnation {known:016x}, this \
         one is {found:016x}): start with an empty directory to join as a new store"
    )]
    ForeignStore {
        /// The id that both directories claim.
        store: StoreId,
        /// The registered incarnation.
        known: u64,
        /// The rejected incarnation.
        found: u64,
    },
    /// The data directory is an old copy.
    #[error(
        "store {store} came back with an older data directory (start {found}, start {known} was \
         seen already): it may have lost acknowledged writes; use the newer directory, or join with \
         an empty one"
    )]
    OutdatedStore {
        /// The store's id.
        store: StoreId,
        /// The highest registered start number.
        known: u64,
        /// The rejected start number.
        found: u64,
    },
    /// Another process was started on a copy of the data directory.
    #[error(
        "{who} was admitted at {address} with another copy of this data directory; this copy is \
         outdated: use the other one, or join with an empty directory"
    )]
    CopiedDirectory {
        /// The store or member, for display.
        who: String,
        /// The address of the other process.
        address: String,
    },
    /// The store was permanently removed.
    #[error("store {store} was removed from the cluster: join with an empty data directory")]
    TombstoneStore {
        /// The store's id.
        store: StoreId,
    },
    /// Two stores may not share an address.
    #[error("address {address} belongs to store {holder}")]
    AddressTaken {
        /// The requested address.
        address: String,
        /// The store that has the address.
        holder: StoreId,
    },
    /// Without the store regions would have fewer replicas than they have now.
    #[error(
        "store {store} is needed: {others} others would stay for {wanted} replicas of each region; \
         add a store first, or lower replica_count"
    )]
    NeededStore {
        /// The store.
        store: StoreId,
        /// Number of stores that would remain.
        others: usize,
        /// Number of voters that each region currently needs.
        wanted: u32,
    },
    /// The requested lifecycle transition is not allowed.
    #[error("store {store} cannot go from {from:?} to {to:?}")]
    BadLife {
        /// The store.
        store: StoreId,
        /// Its present state.
        from: StoreLifecycle,
        /// The requested state.
        to: StoreLifecycle,
    },
    /// Only a tombstone store can be forgotten.
    #[error("store {store} is not a tombstone; drain it first")]
    NoTombstone {
        /// The store.
        store: StoreId,
    },
    /// At least one store must be allowed to lead.
    #[error(
        "store {store} is the last that may lead: end the eviction of another one first, or add a \
         store"
    )]
    LastLeader {
        /// The store.
        store: StoreId,
    },
    /// A label's key is not one of the location levels.
    #[error(
        "there is no level `{level}`: a label names one of {levels} (the setting location_labels)"
    )]
    UnknownLevel {
        /// The key of the label.
        level: String,
        /// The configured levels.
        levels: String,
    },
    /// A region has a peer on a store that has already left.
    #[error("region {region} still names store {store}: wait until its peer there is replaced")]
    HeldStore {
        /// The store.
        store: StoreId,
        /// The first such region.
        region: GroupId,
    },
    /// The member's identity does not match its registration.
    #[error("member {name} cannot join: {what}")]
    BadMember {
        /// The member's name.
        name: String,
        /// The mismatch.
        what: String,
    },
    /// The placement group has no such member.
    #[error("there is no member {member} of the placement group: see `tinykv-ctl member list`")]
    UnknownMember {
        /// The requested member.
        member: PeerId,
    },
    /// The group needs at least one member.
    #[error("{name} is the last member of the placement group: add another one first")]
    LastMember {
        /// The member's name.
        name: String,
    },
    /// The region descriptor is invalid.
    #[error("region {region} is malformed: {what}")]
    BadRegion {
        /// The region's id.
        region: GroupId,
        /// The reason.
        what: String,
    },
    /// The region is not in the routes.
    #[error("region {region} is not known")]
    UnknownRegion {
        /// The requested region.
        region: GroupId,
    },
    /// A newer description of the region, or of one that overlaps it, is known (M8).
    #[error("region {region} is outdated: {what}")]
    StaleRegion {
        /// The region's id.
        region: GroupId,
        /// The newer description.
        what: String,
    },
    /// The settings are invalid or inconsistent.
    #[error("{what}")]
    BadSettings {
        /// One sentence that names the value.
        what: String,
    },
    /// A count or id is out of range.
    #[error("{what}")]
    OutOfRange {
        /// One sentence that names the value.
        what: String,
    },
}
