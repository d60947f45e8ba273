//! The outcome of a command: its reply, or why it was refused.

use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::StoreId;

use super::records::StoreLife;

/// The outcome of a command, for its proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The id the cluster has.
    Cluster {
        /// Not 0.
        id: u64,
    },
    /// Ids that belong to the proposer alone: `first` and the `count - 1` after it.
    Ids {
        /// The first of the run.
        first: u64,
        /// How many.
        count: u32,
    },
    /// How far back transactional keys can be read.
    History {
        /// Reads below this timestamp are refused.
        safe_point: u64,
        /// The earliest timestamp that is held; the safe point if none is.
        readable_from: u64,
    },
    /// The bound in force, at least the proposed one.
    TimestampBound {
        /// Milliseconds since the Unix epoch.
        bound_ms: u64,
    },
    /// The regions are in the routes.
    Routed {
        /// Regions that are gone because newer ones took their place.
        removed: Vec<GroupId>,
    },
    /// Done, or it was so already.
    Done,
    /// Refused; nothing changed.
    Refused(Refusal),
}

/// Why a command was refused. `Display` is the sentence the caller reads.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Another store was first.
    #[error("the cluster is already bootstrapped")]
    AlreadyBootstrapped,
    /// A store or region came before the bootstrap.
    #[error("the cluster is not bootstrapped yet")]
    NotBootstrapped,
    /// The first regions do not tile the key space with one peer each on the given store.
    #[error("the first regions are wrong: {what}")]
    BadBootstrap {
        /// The reason.
        what: String,
    },
    /// The record lacks something.
    #[error("store {store} cannot join: {what}")]
    BadStore {
        /// The store's id.
        store: StoreId,
        /// The reason.
        what: String,
    },
    /// No such store.
    #[error("store {store} does not exist: list the stores for those that do")]
    UnknownStore {
        /// The id asked for.
        store: StoreId,
    },
    /// The id belongs to another data directory.
    #[error(
        "store {store} is another data directory (incarnation {known:016x}, this one is {found:016x}): \
         start with an empty directory to join as a new store"
    )]
    ForeignStore {
        /// The id both claim.
        store: StoreId,
        /// The incarnation that registered it.
        known: u64,
        /// The one refused.
        found: u64,
    },
    /// The data directory is an old copy.
    #[error(
        "store {store} came back with an older data directory (start {found}, start {known} was seen \
         already): it has forgotten what it promised and must join as a new store"
    )]
    OutdatedStore {
        /// The store's id.
        store: StoreId,
        /// The latest start seen.
        known: u64,
        /// The one refused.
        found: u64,
    },
    /// Another process was started on a copy of the data directory.
    #[error(
        "{who} was let in at {address} on another copy of this data directory; this copy lacks what it \
         promised since, so delete it"
    )]
    CopiedDirectory {
        /// The store or member, for people.
        who: String,
        /// Where the other process is reached.
        address: String,
    },
    /// The store was removed for good.
    #[error("store {store} was removed from the cluster: join with an empty data directory")]
    TombstoneStore {
        /// The store's id.
        store: StoreId,
    },
    /// Two stores may not share an address.
    #[error("address {address} belongs to store {holder}")]
    AddressTaken {
        /// The address asked for.
        address: String,
        /// The store that has it.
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
        /// How many would stay.
        others: usize,
        /// Voters a region should have now.
        wanted: u32,
    },
    /// The life of a store does not go from there to here.
    #[error("store {store} cannot go from {from:?} to {to:?}")]
    BadLife {
        /// The store.
        store: StoreId,
        /// Its present state.
        from: StoreLife,
        /// The requested state.
        to: StoreLife,
    },
    /// Only what has left is forgotten.
    #[error("store {store} is no tombstone: drain it first, then it becomes one")]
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
    /// A label says nothing about where a store stands.
    #[error(
        "there is no level `{level}`: a label names one of {levels} (the setting location_labels)"
    )]
    UnknownLevel {
        /// The key of the label.
        level: String,
        /// Those there are.
        levels: String,
    },
    /// Something came back to a store after it had left.
    #[error("region {region} still names store {store}: wait until its peer there is replaced")]
    HeldStore {
        /// The store.
        store: StoreId,
        /// The first such region.
        region: GroupId,
    },
    /// A member whose identity does not fit what it registered with.
    #[error("member {name} cannot join: {what}")]
    BadMember {
        /// Its name.
        name: String,
        /// The mismatch.
        what: String,
    },
    /// No such member of the placement group.
    #[error(
        "there is no member {member} of the placement group: list the members for those there are"
    )]
    UnknownMember {
        /// The id asked for.
        member: PeerId,
    },
    /// The group needs at least one member.
    #[error("{name} is the last member of the placement group: add another one first")]
    LastMember {
        /// Its name.
        name: String,
    },
    /// A region descriptor that no region can have.
    #[error("region {region} is malformed: {what}")]
    BadRegion {
        /// Its id.
        region: GroupId,
        /// The reason.
        what: String,
    },
    /// No route leads to it.
    #[error("region {region} is not known")]
    UnknownRegion {
        /// The id asked for.
        region: GroupId,
    },
    /// A newer description of the region, or of one that overlaps it, is known (M8).
    #[error("region {region} is outdated: {what}")]
    StaleRegion {
        /// Its id.
        region: GroupId,
        /// The newer description.
        what: String,
    },
    /// Settings that make no sense together.
    #[error("{what}")]
    BadSettings {
        /// One sentence that names the value.
        what: String,
    },
    /// A count or id out of range.
    #[error("{what}")]
    OutOfRange {
        /// One sentence that names the value.
        what: String,
    },
}
