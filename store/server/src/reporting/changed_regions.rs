//! Which regions have something new to report.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tinykv_node::node::Hooks;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Observed, RegionChange};
use tokio::sync::Notify;

use crate::watchers::Watchers;

/// Collects what shards tell, one note per region however often it changes.
#[derive(Debug, Default)]
pub struct ChangedRegions {
    changed: Mutex<BTreeSet<GroupId>>,
    damaged: Mutex<BTreeSet<GroupId>>,
    wake: Notify,
    /// They hear of writes through the same hooks.
    pub(crate) watchers: Watchers,
}

impl ChangedRegions {
    /// Notes a region.
    pub fn note(&self, group: GroupId) {
        self.changed.lock().insert(group);
        self.wake.notify_one();
    }

    /// Takes all notes.
    pub fn take(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut *self.changed.lock())
    }

    /// Resolves once there may be a note.
    pub async fn arrived(&self) {
        self.wake.notified().await;
    }

    /// Regions whose peer here is damaged.
    pub fn damaged(&self) -> Vec<u64> {
        self.damaged.lock().iter().map(|group| group.0).collect()
    }
}

impl Hooks for ChangedRegions {
    fn wants_writes(&self) -> bool {
        !self.watchers.is_empty()
    }

    fn observed(&self, observed: &Observed) {
        self.watchers.on_applied(observed);
    }

    fn region_changed(&self, change: &RegionChange) {
        match change {
            RegionChange::Region { state, .. } => self.note(state.region.id),
            RegionChange::Machine(_) => {}
            RegionChange::Leader { group, .. } => self.note(*group),
            RegionChange::Gone { group, .. } => {
                self.damaged.lock().remove(group);
                self.note(*group);
            }
        }
    }

    fn damaged(&self, group: GroupId, _peer: PeerId) {
        self.damaged.lock().insert(group);
    }
}
