//! Operator steps: the completion condition of each, and the order sent to the region's leader
//! until it holds.
//!
//! A step is done when the region is in the desired state, regardless of the cause. A conflict,
//! such as another peer on the store or a voter that is still needed, ends the operator with a
//! [`CancelCause`].
//!
//! No order is sent while a region is in a joint configuration, regardless of its origin. The
//! leader leaves that configuration on its own as soon as it takes effect, and so does the next
//! leader after a failure (M11). An operator that ends early leaves at most a learner behind, which
//! the rules remove.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use tinykv_raft::PeerId;
use tinykv_replica::{Peer, PeerRole, StoreId};

use super::ClusterModel;
use super::cluster::Cluster;
use super::merging::Merge;
use super::order::{CancelCause, Change, OperatorOutcome, Order, Progress};
use crate::view::RegionView;

/// Timeout for a leader transfer or a membership change that copies no data.
const STEP_TIME_MAX: Duration = Duration::from_secs(10);
/// Timeout for a learner to catch up. It is extended by one second per [`LEARNER_BYTES_PER_SECOND`]
/// of region size.
const LEARNER_TIME_MAX: Duration = Duration::from_mins(1);
/// The snapshot throughput that even a slow disk achieves.
const LEARNER_BYTES_PER_SECOND: u64 = 1 << 20;
/// Timeout for a split, in which the leader finds the keys, requests ids and applies the split.
const SPLIT_TIME_MAX: Duration = Duration::from_secs(30);
/// Timeout for a merge. Stores roll back a merge that does not complete within a few seconds.
const MERGE_TIME_MAX: Duration = Duration::from_secs(30);

/// One step of an operator. It is done when the region is in the desired state, regardless of the
/// cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Adds a learner on the store. Done when the peer exists, in any role, and has caught up.
    AddLearner {
        /// The new peer.
        peer: PeerId,
        /// The store for the new peer.
        store: StoreId,
    },
    /// Promotes a learner once it has caught up.
    Promote {
        /// The learner to promote.
        peer: PeerId,
        /// The learner's store.
        store: StoreId,
    },
    /// Promotes the caught-up learner `new` and removes the voter `old` in one joint change (Raft
    /// §4.3). The region thus never needs a larger majority and never has fewer voters. If `old` is
    /// the leader, leadership first moves to another voter, if there is one.
    Exchange {
        /// The peer to promote.
        new: Peer,
        /// The peer to remove.
        old: Peer,
    },
    /// Removes a peer. If it is the leader, leadership first moves to another voter.
    Remove {
        /// The peer to remove.
        peer: PeerId,
        /// The peer's store.
        store: StoreId,
    },
    /// Transfers leadership to the peer on a store.
    TransferLeader {
        /// The store of the new leader.
        to: StoreId,
        /// The new leader.
        peer: PeerId,
    },
    /// Splits the region. Done when its version has increased and a region starts at each key.
    Split {
        /// The region's version before the split.
        version: u64,
        /// Keys strictly inside the region, in ascending order. If empty, the leader splits in the
        /// middle.
        keys: Vec<Bytes>,
    },
    /// Merges the region into its neighbour.
    Merge(Merge),
}

impl Step {
    pub(super) fn is_done(&self, view: &ClusterModel, region: &RegionView) -> bool {
        match self {
            Step::AddLearner { peer, .. } => {
                region.region.peer(*peer).is_some() && region.is_caught_up(*peer)
            }
            Step::Promote { peer, .. } => region
                .region
                .peer(*peer)
                .is_some_and(|known| known.role == PeerRole::Voter),
            // If the old peer is still a voter, the removal step handles it.
            Step::Exchange { new, .. } => {
                let known = region.region.peer(new.id);
                !region.is_joint() && known.is_some_and(|known| known.role == PeerRole::Voter)
            }
            Step::Remove { peer, .. } => region.region.peer(*peer).is_none(),
            Step::TransferLeader { peer, .. } => {
                region.leader.is_some_and(|leader| leader.id == *peer)
            }
            Step::Split { version, keys } => {
                region.region.epoch.version > *version && regions_start_at(view, keys)
            }
            Step::Merge(merge) => merge.is_done(view),
        }
    }

    /// Returns the store whose new peer must catch up for this step.
    pub(super) fn learner_store(&self) -> Option<StoreId> {
        match self {
            Step::AddLearner { store, .. } | Step::Promote { store, .. } => Some(*store),
            Step::Exchange { new, .. } => Some(new.store),
            Step::Remove { .. }
            | Step::TransferLeader { .. }
            | Step::Split { .. }
            | Step::Merge(_) => None,
        }
    }

    pub(super) fn timeout(&self, region: &RegionView) -> Duration {
        match self {
            Step::AddLearner { .. } | Step::Promote { .. } | Step::Exchange { .. } => {
                let seconds = region.stats.size_bytes / LEARNER_BYTES_PER_SECOND;
                LEARNER_TIME_MAX + Duration::from_secs(seconds)
            }
            Step::Remove { .. } | Step::TransferLeader { .. } => STEP_TIME_MAX,
            Step::Split { .. } => SPLIT_TIME_MAX,
            Step::Merge(_) => MERGE_TIME_MAX,
        }
    }

    /// Returns the order for the leader that completes this step, or waits or cancels.
    pub(super) fn order(&self, cluster: Cluster<'_>, region: &RegionView) -> Progress {
        let Some(leader) = region.leader else {
            return Progress::Wait;
        };
        if region.is_joint() {
            return Progress::Wait;
        }
        if let Some(peer) = self.awaited_damaged_peer(cluster, region) {
            return cancelled(CancelCause::PeerDamaged { peer });
        }
        let change = match self {
            Step::AddLearner { peer, store } => match region.region.peer_on(*store) {
                None => Change::AddLearner(Peer::learner(*peer, *store)),
                Some(there) if there.id == *peer => return Progress::Wait,
                Some(there) => {
                    return cancelled(CancelCause::StoreHasPeer {
                        store: *store,
                        peer: there.id,
                    });
                }
            },
            Step::Promote { peer, store } => match region.region.peer(*peer) {
                None => return cancelled(CancelCause::PeerGone { peer: *peer }),
                Some(_) if !region.is_caught_up(*peer) => return Progress::Wait,
                Some(_) => Change::Promote(Peer::voter(*peer, *store)),
            },
            Step::Exchange { new, old } => {
                match next_exchange_change(cluster, region, *new, *old) {
                    Ok(Some(change)) => change,
                    Ok(None) => return Progress::Wait,
                    Err(cause) => return cancelled(cause),
                }
            }
            Step::Remove { peer, .. } => {
                let Some(there) = region.region.peer(*peer) else {
                    return Progress::Wait;
                };
                // Check again at send time, against the current view (M10).
                if !cluster.may_remove(region, *peer) {
                    return cancelled(CancelCause::PeerNeeded { peer: *peer });
                }
                // A leader cannot remove itself, so transfer leadership to a healthy voter first.
                if leader.id == *peer {
                    match cluster.successor(region, *peer) {
                        Some(successor) => Change::TransferLeader(successor),
                        None => return cancelled(CancelCause::PeerNeeded { peer: *peer }),
                    }
                } else {
                    Change::Remove(there)
                }
            }
            Step::TransferLeader { peer, .. } => match region.region.peer(*peer) {
                Some(there) if cluster.is_healthy(region, there) => Change::TransferLeader(there),
                _ => return cancelled(CancelCause::PeerCannotLead { peer: *peer }),
            },
            Step::Split { version, keys } => {
                if region.region.epoch.version > *version {
                    return after_split(cluster.view, *version, keys);
                }
                // The repair takes priority, and its rule cannot run until this operator ends.
                if let Some(damaged) = cluster.first_damaged(region) {
                    return cancelled(CancelCause::PeerDamaged { peer: damaged.id });
                }
                if let Some(why) = region.stats.indivisible.filter(|_| keys.is_empty()) {
                    return cancelled(CancelCause::Indivisible(why));
                }
                Change::Split(keys.clone())
            }
            Step::Merge(merge) => match merge.change(cluster, region) {
                Some(change) => change,
                None => return Progress::Wait,
            },
        };
        Progress::Order(Order {
            region: region.region.id,
            epoch: region.region.epoch,
            leader,
            change,
        })
    }

    /// Returns the peer that must catch up for this step, or the leader that must send its
    /// snapshot, if it is damaged.
    fn awaited_damaged_peer(&self, cluster: Cluster<'_>, region: &RegionView) -> Option<PeerId> {
        let peer = match self {
            Step::AddLearner { peer, .. } | Step::Promote { peer, .. } => *peer,
            Step::Exchange { new, .. } => new.id,
            Step::Remove { .. }
            | Step::TransferLeader { .. }
            | Step::Split { .. }
            | Step::Merge(_) => return None,
        };
        let there = region.region.peer(peer)?;
        let leader = cluster
            .leader_to_relieve(region)
            .filter(|_| !region.is_caught_up(peer));
        cluster
            .is_damaged(region, there)
            .then_some(peer)
            .or(leader.map(|(leader, _)| leader.id))
    }
}

/// Returns the next change toward promoting `new` and removing `old`, or `None` until `new` has
/// caught up.
fn next_exchange_change(
    cluster: Cluster<'_>,
    region: &RegionView,
    new: Peer,
    old: Peer,
) -> Result<Option<Change>, CancelCause> {
    let Some(learner) = region.region.peer(new.id) else {
        return Err(CancelCause::PeerGone { peer: new.id });
    };
    if !region.is_caught_up(new.id) {
        return Ok(None);
    }
    let there = region.region.peer(old.id);
    if there.is_none_or(|there| there.role != PeerRole::Voter) {
        return Ok(Some(Change::Promote(new)));
    }
    // Check at send time, against the current view (M10).
    if !cluster.may_exchange(region, learner, old.id) {
        return Err(CancelCause::PeerNeeded { peer: old.id });
    }
    let leads = region.leader.is_some_and(|leader| leader.id == old.id);
    let can_lead = |peer: &Peer| {
        let store = cluster.view.stores.get(&peer.store);
        store.is_some_and(|it| !it.stats.cannot_write())
    };
    let successor = cluster.successor(region, old.id);
    let successor = successor.filter(|it| leads && can_lead(it));
    Ok(Some(match successor {
        Some(successor) => Change::TransferLeader(successor),
        // A leader without a successor transfers leadership to the new voter when it leaves the joint
        // configuration. A peer on a full or stalled store would ignore a transfer.
        None => Change::Joint {
            promote: vec![new],
            remove: vec![old],
        },
    }))
}

/// Returns whether a region starts at each of the keys.
fn regions_start_at(view: &ClusterModel, keys: &[Bytes]) -> bool {
    keys.iter().all(|key| {
        view.regions
            .containing(key)
            .is_some_and(|it| it.region.start == *key)
    })
}

/// Handles a split whose parts are not all known. The region that contains a key either has not
/// reported since the split, or resulted from a different split.
fn after_split(view: &ClusterModel, version: u64, keys: &[Bytes]) -> Progress {
    let elsewhere = keys.iter().find_map(|key| {
        let holder = view.regions.containing(key);
        holder.filter(|it| it.region.epoch.version > version && it.region.start != *key)
    });
    match elsewhere {
        Some(known) => cancelled(CancelCause::SplitElsewhere {
            region: known.region.id,
        }),
        None => Progress::Wait,
    }
}

fn cancelled(cause: CancelCause) -> Progress {
    Progress::Ended(OperatorOutcome::Cancelled(cause))
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::AddLearner { peer, store } => write!(f, "add learner {peer} on store {store}"),
            Step::Promote { peer, store } => write!(f, "promote {peer} on store {store}"),
            Step::Exchange { new, old } => write!(
                f,
                "exchange {} on store {} for {} on store {}",
                old.id, old.store, new.id, new.store
            ),
            Step::Remove { peer, store } => write!(f, "remove {peer} from store {store}"),
            Step::TransferLeader { to, peer } => {
                write!(f, "transfer leader to {peer} on store {to}")
            }
            Step::Split { keys, .. } => match keys.len() {
                0 => f.write_str("split in the middle"),
                1 => f.write_str("split at 1 key"),
                count => write!(f, "split at {count} keys"),
            },
            Step::Merge(merge) => write!(f, "merge into region {}", merge.target),
        }
    }
}
