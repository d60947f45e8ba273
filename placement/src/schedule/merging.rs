//! The execution of a merge by an operator: the source's peers move to the target's stores, and
//! then the source's leader receives the merge order.
//!
//! The stores execute the rest and may roll it back. First the source is frozen, which raises its
//! version by one. Then either all of its data reaches all of its peers and the target absorbs it,
//! with a version above both, or the source is unfrozen and its version rises once more. Placement
//! detects a completed merge by one sign only: the source's first key is in another region, and the
//! source has no route. It detects a rollback from the source's version.
//!
//! The operator holds both regions from start to end. It is cancelled if either region changes
//! anyway (stores split regions on their own) or has a damaged peer, so that more urgent work can
//! run.

use bytes::Bytes;
use tinykv_raft::GroupId;
use tinykv_replica::{Peer, PeerRole, Region, RegionEpoch, StoreId};

use super::ClusterModel;
use super::cluster::Cluster;
use super::locations::Locations;
use super::order::{CancelCause, Change};
use crate::state::StoreLifecycle;
use crate::view::{RegionView, SplitThresholds};

/// The two regions of a merge, as of the operator's start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Merge {
    /// The region that is merged away.
    source: GroupId,
    /// The source's key range.
    range: (Bytes, Bytes),
    /// The source's version. It is one higher while frozen, and two higher after a rollback.
    version: u64,
    /// The region that absorbs the source.
    pub target: GroupId,
    /// The target's epoch. The merge is valid only for exactly this epoch.
    target_epoch: RegionEpoch,
}

impl Merge {
    pub(super) fn new(source: &Region, target: &Region) -> Merge {
        Merge {
            source: source.id,
            range: (source.start.clone(), source.end.clone()),
            version: source.epoch.version,
            target: target.id,
            target_epoch: target.epoch,
        }
    }

    /// Returns whether the merge has completed. Only a merge moves a region's first key to another
    /// region.
    pub(super) fn is_done(&self, view: &ClusterModel) -> bool {
        let holder = view.regions.containing(&self.range.0);
        !view.regions.contains_key(&self.source)
            && holder.is_some_and(|it| it.region.epoch.version > self.version)
    }

    /// Returns the reason to cancel the merge, if there is one. `source` still exists.
    pub(super) fn cancel_cause(
        &self,
        cluster: Cluster<'_>,
        source: &RegionView,
    ) -> Option<CancelCause> {
        let Some(target) = cluster.view.regions.get(&self.target) else {
            let target = self.target;
            return Some(CancelCause::TargetGone { target });
        };
        let damaged = [source, target].map(|known| cluster.first_damaged(known));
        if let Some(peer) = damaged.into_iter().flatten().next() {
            return Some(CancelCause::PeerDamaged { peer: peer.id });
        }
        let region = &source.region;
        if region.epoch.version > self.version + 1 && self.is_range_unchanged(region) {
            let target = self.target;
            return Some(CancelCause::MergeRolledBack { target });
        }
        if !self.is_range_unchanged(region) {
            return Some(CancelCause::PartnerChanged { region: region.id });
        }
        (target.region.epoch != self.target_epoch).then_some(CancelCause::PartnerChanged {
            region: self.target,
        })
    }

    fn is_range_unchanged(&self, source: &Region) -> bool {
        (&source.start, &source.end) == (&self.range.0, &self.range.1)
    }

    /// Returns the order for the source's leader. Returns `None` while any peer is unhealthy, or
    /// once the source is frozen.
    pub(super) fn change(&self, cluster: Cluster<'_>, source: &RegionView) -> Option<Change> {
        let target = cluster.view.regions.get(&self.target)?;
        let all_vote = |known: &RegionView| {
            let mut peers = known.region.peers.iter();
            peers.all(|peer| peer.role == PeerRole::Voter)
        };
        let both = [source, target];
        let ready = both
            .iter()
            .all(|known| all_vote(known) && cluster.all_healthy(known));
        let is_frozen = source.region.epoch.version > self.version;
        (ready && !is_frozen).then(|| Change::Merge(target.region.clone()))
    }
}

/// Returns the moves that put the source's peers on the target's stores. Peers and stores are
/// paired so that the replicas stay as far apart as possible in between.
pub(super) fn required_moves(
    locations: &Locations<'_>,
    source: &Region,
    target: &Region,
) -> Vec<(Peer, StoreId)> {
    let mut staying = source.peers.clone();
    let mut leaving = source.peers.clone();
    leaving.retain(|peer| target.peer_on(peer.store).is_none());
    let wanted = target.peers.iter().map(|peer| peer.store);
    let mut moves = Vec::new();
    for to in wanted.filter(|store| source.peer_on(*store).is_none()) {
        let closeness = |peer: &Peer| {
            let others = staying.iter().copied();
            locations.closeness(to, others.filter(|other| other.id != peer.id))
        };
        let Some(goes) = leaving.iter().copied().min_by_key(closeness) else {
            break;
        };
        leaving.retain(|peer| peer.id != goes.id);
        staying.retain(|peer| peer.id != goes.id);
        staying.push(Peer { store: to, ..goes });
        moves.push((goes, to));
    }
    moves
}

/// Returns the boundary key of two regions, if they are adjacent.
pub(super) fn shared_boundary<'a>(one: &'a Region, other: &'a Region) -> Option<&'a Bytes> {
    let meet = |left: &'a Region, right: &Region| {
        let end = &left.end;
        (!end.is_empty() && *end == right.start).then_some(end)
    };
    meet(one, other).or_else(|| meet(other, one))
}

/// Returns the approximate combined size in bytes and key count of two regions.
pub(super) fn combined_size(one: &RegionView, other: &RegionView) -> (u64, u64) {
    (
        one.stats.size_bytes.saturating_add(other.stats.size_bytes),
        one.stats.keys.saturating_add(other.stats.keys),
    )
}

/// Returns the lowest split thresholds of all stores, because a region may move to any of them.
pub(super) fn lowest_split_thresholds(view: &ClusterModel) -> SplitThresholds {
    let stores = view.stores.values();
    let there = stores.filter(|store| store.record.life != StoreLifecycle::Tombstone);
    there.fold(SplitThresholds::default(), |lowest, store| {
        lowest.lowest(store.stats.splits)
    })
}

/// Returns whether `amount` is at most two thirds of a split threshold, so that it must grow by
/// half before a split. A threshold of 0 disables splitting.
pub(super) fn has_split_headroom(amount: u64, threshold: u64) -> bool {
    threshold == 0 || amount <= threshold / 3 * 2
}
