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
    /// The old regions whose local peer this process has begun to destroy.
    destroying: BTreeSet<GroupId>,
}

impl Recreations {
    /// Creates the local peers of the new regions that may have them.
    pub(super) fn on_response(&mut self, context: &StoreContext, orders: &[pdpb::Recreation]) {
        self.orders = orders.to_vec();
        self.destroying
            .retain(|old| orders.iter().any(|it| it.old_region_id == old.0));
        let regions = orders
            .iter()
            .filter(|it| it.may_create)
            .flat_map(|it| &it.region);
        for birth in regions.filter_map(|it| birth(it, context.store)) {
            context.platform.create(birth);
        }
    }

    /// Destroys the local peers of the old regions. Returns the new regions whose predecessor cannot
    /// return here, even after a crash.
    pub(super) async fn vacate(&mut self, context: &StoreContext) -> Vec<u64> {
        let (platform, mut vacated) = (context.platform.as_ref(), Vec::new());
        for order in &self.orders {
            let old = GroupId(order.old_region_id);
            if let Some(status) = platform.status(old).await {
                if self.destroying.insert(old) {
                    tracing::warn!(group = %old, "destroying the replica of a region that was given up");
                }
                platform.destroy(old, status.peer.id);
                continue;
            }
            // A tombstone is listed once it is durable and the data is gone.
            let is_gone = !self.destroying.contains(&old)
                || platform
                    .tombstones(GroupId(old.0 - 1), 1)
                    .await
                    .iter()
                    .any(|it| it.0 == old);
            vacated.extend(order.region.as_ref().filter(|_| is_gone).map(|it| it.id));
        }
        vacated
    }
}

/// Returns the initial state of a new region's peer on `store`, if it has one there.
fn birth(region: &metapb::Region, store: StoreId) -> Option<BirthParams> {
    let peers = region.peers.iter();
    let region = Region {
        id: GroupId(region.id),
        start: region.start_key.clone(),
        end: region.end_key.clone(),
        epoch: epoch_from_proto(region.region_epoch),
        peers: peers
            .map(|it| Peer::voter(PeerId(it.id), StoreId(it.store_id)))
            .collect(),
    };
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
