//! Local routing for the store's embedded client. Commands for local regions keep working without
//! placement, and call its handlers directly if this store leads the region.

use std::fmt;
use std::sync::Arc;

use tinykv_client::routing::{Point, Route, StoreId};
use tinykv_client::{DirectStore, RouteFallback, wire};
use tinykv_keys::KeyView;
use tinykv_machine::apply::StoreMachine;
use tinykv_node::convert::peer_to_proto;
use tinykv_node::handle::NodeHandle;
use tinykv_node::regions::directory::RegionEntry;
use tinykv_node::transport::Resolver;
use tinykv_replica as replica;

use super::services::Services;
use crate::context::convert::region_to_proto;
use crate::context::placement::Stores;

/// The routing information that a store has locally.
pub(crate) struct OwnRegions {
    /// The node with this store's regions.
    pub(crate) node: NodeHandle<StoreMachine>,
    /// The addresses of all stores.
    pub(crate) stores: Arc<Stores>,
    /// The kind of keys that the client routes.
    pub(crate) key_view: KeyView,
    /// This store's handlers, if the client calls them directly.
    pub(crate) services: Option<Arc<Services>>,
}

impl OwnRegions {
    pub(crate) fn new(
        node: NodeHandle<StoreMachine>,
        stores: &Arc<Stores>,
        key_view: KeyView,
    ) -> OwnRegions {
        OwnRegions {
            node,
            stores: Arc::clone(stores),
            key_view,
            services: None,
        }
    }
}

impl fmt::Debug for OwnRegions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnRegions").finish_non_exhaustive()
    }
}

impl RouteFallback for OwnRegions {
    fn route(&self, point: &Point) -> Option<Route> {
        let routes = self.node.directory().all().into_iter();
        let mut routes = routes.filter_map(|entry| route(&entry, self.key_view));
        routes.find(|route| route.contains(point))
    }

    fn address(&self, store: StoreId) -> Option<String> {
        if store.0 == self.node.identity().member_id {
            Some(self.stores.own_address())
        } else {
            self.stores.cached_address(replica::StoreId(store.0))
        }
    }

    fn cluster_id(&self) -> Option<u64> {
        Some(self.node.identity().cluster_id)
    }

    fn direct_store(&self) -> Option<DirectStore> {
        let id = StoreId(self.node.identity().member_id);
        Some(DirectStore::new(id, self.services.clone()?))
    }
}

fn route(entry: &RegionEntry, key_view: KeyView) -> Option<Route> {
    let view = entry.view();
    let region = &view.state.as_ref()?.region;
    let leader = view.leader.and_then(|id| region.peer(id));
    let leader = leader.map(peer_to_proto);
    let region = region_to_proto(region, key_view)?;
    let region = match key_view {
        KeyView::Encoded => wire::decode_bounds(region),
        KeyView::Raw | KeyView::Stored => region,
    };
    wire::route(region, leader.as_ref())
}
