//! Executes placement's orders to replace a lost region by an empty one (D11).

use std::collections::BTreeSet;

use tinykv_proto::{metapb, pdpb};
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{BirthParams, Peer, Region, RegionState, StoreId};

use crate::context::StoreContext;
use crate::context::convert::epoch_from_proto;

/// The orders of the last heartbeat response, and their progress.
#[derive(Debug, Default)]
pub(super) struct Recreations {
    orders: Vec<pdpb::Recreation>,
    /// The regions whose local peer is being destroyed.
    destroying: BTreeSet<GroupId>,
}

/// The ids of the new regions, by the state of their keys on this store.
#[derive(Debug, Default)]
pub(super) struct Vacancies {
    /// The keys have no replica, and none can return, even after a crash.
    pub(super) vacated: Vec<u64>,
    /// The keys have a replica that must stay.
    pub(super) occupied: Vec<u64>,
}

impl Recreations {
    /// Creates the local peers of the new regions that may have them.
    pub(super) fn on_response(&mut self, context: &StoreContext, orders: &[pdpb::Recreation]) {
        self.orders = orders.to_vec();
        let regions = orders
            .iter()
            .filter(|it| it.may_create)
            .flat_map(|it| &it.region);
        for birth in regions.filter_map(|it| birth(it, context.store)) {
            context.platform.create(birth);
        }
    }

    /// Destroys the replicas that the orders give up.
    pub(super) async fn vacate(&mut self, context: &StoreContext) -> Vacancies {
        let (platform, mut vacancies) = (context.platform.as_ref(), Vacancies::default());
        for order in self.orders.iter().filter(|it| !it.may_create) {
            let Some(new) = order.region.as_ref().map(region_from_proto) else {
                continue;
            };
            let Some(peers) = peers_to_destroy(context, order, &new).await else {
                vacancies.occupied.push(new.id.0);
                continue;
            };
            for (group, peer) in peers.iter().copied() {
                if self.destroying.insert(group) {
                    tracing::warn!(%group, "destroying a replica of keys that were given up");
                }
                platform.destroy(group, peer);
            }
            if peers.is_empty() {
                vacancies.vacated.push(new.id.0);
            }
        }
        // A tombstone is listed once it is durable and the data is gone.
        for group in self.destroying.clone() {
            let tombstone = platform.tombstones(GroupId(group.0 - 1), 1).await;
            if tombstone.iter().any(|it| it.0 == group) {
                self.destroying.remove(&group);
            }
        }
        if self.orders.is_empty() {
            self.destroying.clear();
        } else if !self.destroying.is_empty() {
            vacancies.vacated.clear();
        }
        vacancies
    }
}

/// Returns the local peers that have some of a new region's keys, or `None` if one of them must stay.
async fn peers_to_destroy(
    context: &StoreContext,
    order: &pdpb::Recreation,
    new: &Region,
) -> Option<Vec<(GroupId, PeerId)>> {
    let old = GroupId(order.old_region_id);
    let mut peers: Vec<_> = context
        .platform
        .status(old)
        .await
        .map(|it| (old, it.peer.id))
        .into_iter()
        .collect();
    for entry in context.platform.directory().all() {
        let view = entry.view();
        let Some(region) = view
            .region
            .as_ref()
            .filter(|it| it.id != old && it.overlaps(new))
        else {
            continue;
        };
        let is_inside = region.start >= new.start
            && (new.end.is_empty() || (!region.end.is_empty() && region.end <= new.end));
        if !is_inside || view.leader.is_some() {
            return None;
        }
        peers.push((region.id, view.peer));
    }
    (order.may_destroy || peers.is_empty()).then_some(peers)
}

fn region_from_proto(region: &metapb::Region) -> Region {
    let peers = region.peers.iter();
    Region {
        id: GroupId(region.id),
        start: region.start_key.clone(),
        end: region.end_key.clone(),
        epoch: epoch_from_proto(region.region_epoch),
        peers: peers
            .map(|it| Peer::voter(PeerId(it.id), StoreId(it.store_id)))
            .collect(),
    }
}

/// Returns the initial state of a new region's peer on `store`, if it has one there.
fn birth(region: &metapb::Region, store: StoreId) -> Option<BirthParams> {
    let region = region_from_proto(region);
    Some(BirthParams {
        peer: region.peer_on(store)?,
        // It has all the voters that it can get.
        state: RegionState {
            region,
            open: true,
            ..RegionState::default()
        },
    })
}
