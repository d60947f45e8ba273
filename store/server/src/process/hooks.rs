//! Passes the node's events to the features that need them.

use std::sync::Arc;

use tinykv_node::hooks::Hooks;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Observed, RegionChange};

use crate::feed::Watchers;
use crate::regions::changed::ChangedRegions;

/// The receivers of a store's node events.
#[derive(Default)]
pub(super) struct StoreHooks {
    pub(super) changed_regions: Arc<ChangedRegions>,
    pub(super) watchers: Arc<Watchers>,
}

impl Hooks for StoreHooks {
    fn region_changed(&self, change: &RegionChange) {
        self.changed_regions.region_changed(change);
    }

    fn damaged(&self, group: GroupId, peer: PeerId) {
        Hooks::damaged(self.changed_regions.as_ref(), group, peer);
    }

    fn wants_writes(&self) -> bool {
        !self.watchers.is_empty()
    }

    fn observed(&self, observed: &Observed) {
        self.watchers.on_applied(observed);
    }
}
