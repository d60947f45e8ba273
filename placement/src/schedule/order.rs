//! The results of advancing an operator: an order to its region's leader, or the operator's end.

use std::fmt;

use bytes::Bytes;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Peer, Region, RegionEpoch, StoreId};

/// An order to a region's leader. The store rejects it if the epoch does not match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// The region.
    pub region: GroupId,
    /// The epoch that the order was made for.
    pub epoch: RegionEpoch,
    /// The leader that executes the order.
    pub leader: Peer,
    /// The change to execute.
    pub change: Change,
}

/// A change that a leader can be ordered to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds this learner.
    AddLearner(Peer),
    /// Promotes this learner to a voter.
    Promote(Peer),
    /// Promotes learners and removes voters in one joint change.
    Joint {
        /// The peers to promote, with their roles after the change.
        promote: Vec<Peer>,
        /// The peers to remove.
        remove: Vec<Peer>,
    },
    /// Removes this peer.
    Remove(Peer),
    /// Transfers leadership to this peer.
    TransferLeader(Peer),
    /// Splits at these keys, or in the middle if there are none.
    Split(Vec<Bytes>),
    /// Merges into the neighbour with this description.
    Merge(Region),
}

/// The result of advancing an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// This order should be sent or resent.
    Order(Order),
    /// There is nothing to send until the next heartbeat.
    Wait,
    /// The operator has ended.
    Ended(OperatorOutcome),
}

/// The outcome of an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperatorOutcome {
    /// All steps are done.
    Success,
    /// A step timed out.
    Timeout,
    /// The operator was cancelled. Rules plan again automatically; a manual request must be
    /// repeated.
    Cancelled(CancelCause),
}

/// The reason why an operator was cancelled. `Display` gives one sentence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CancelCause {
    /// An administrator cancelled the operator.
    #[error("it was cancelled by hand")]
    ByHand,
    /// The region's leader found no key to split at.
    #[error(transparent)]
    Indivisible(crate::view::UnsplittableReason),
    /// The region has disappeared from the routes.
    #[error("the region no longer exists")]
    RegionGone,
    /// The store has received another peer of the region in the meantime.
    #[error("store {store} already has peer {peer} of the region")]
    StoreHasPeer {
        /// The target store.
        store: StoreId,
        /// The peer that is on the store.
        peer: PeerId,
    },
    /// The peer has left the region in the meantime.
    #[error("peer {peer} has left the region")]
    PeerGone {
        /// The missing peer.
        peer: PeerId,
    },
    /// Removing the peer would leave too few healthy voters (M10).
    #[error("without peer {peer} the region would have no majority of healthy voters")]
    PeerNeeded {
        /// The peer that was to be removed.
        peer: PeerId,
    },
    /// The peer cannot currently become leader.
    #[error("peer {peer} cannot lead: it is not a caught-up voter on a live store")]
    PeerCannotLead {
        /// The intended leader.
        peer: PeerId,
    },
    /// The peer is damaged. It never catches up, and its replacement takes priority (D6).
    #[error("peer {peer} is damaged, and a damaged peer is replaced under a new id")]
    PeerDamaged {
        /// The damaged peer.
        peer: PeerId,
    },
    /// The store is being drained, so it gets no new peers.
    #[error("store {store} is leaving the cluster")]
    StoreDraining {
        /// The draining store.
        store: StoreId,
    },
    /// The store's disk has filled since the decision, so it refuses the new peer's snapshot.
    #[error("store {store} has no space for the new peer")]
    StoreFull {
        /// The store of the new peer.
        store: StoreId,
    },
    /// The new peer cannot catch up on its store, and another store can take it.
    #[error("store {from}, which leads the region, cannot reach store {store}")]
    StoreUnreachable {
        /// The store of the new peer.
        store: StoreId,
        /// The store of the leader.
        from: StoreId,
    },
    /// The target of the merge has disappeared.
    #[error("the merge target, region {target}, no longer exists")]
    TargetGone {
        /// The target of the merge.
        target: GroupId,
    },
    /// One of the regions has changed since the merge started.
    #[error("region {region} has changed meanwhile: ask for the merge again if it is still wanted")]
    PartnerChanged {
        /// The source or the target.
        region: GroupId,
    },
    /// The stores rolled the merge back, because its conditions were not met in time.
    #[error(
        "the stores rolled back the merge into region {target}: a peer was too slow, or region \
         {target} changed meanwhile"
    )]
    MergeRolledBack {
        /// The target of the merge.
        target: GroupId,
    },
    /// The region was split at a different key.
    #[error("the region was split elsewhere meanwhile: the key lies inside region {region} now")]
    SplitElsewhere {
        /// The region that contains the requested key after that split.
        region: GroupId,
    },
}

impl fmt::Display for OperatorOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            OperatorOutcome::Success => "success",
            OperatorOutcome::Timeout => "timeout",
            OperatorOutcome::Cancelled(_) => "cancelled",
        })
    }
}
