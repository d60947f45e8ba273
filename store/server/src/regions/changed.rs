//! Tracks the regions that have changes to report.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tinykv_node::hooks::Hooks;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::RegionChange;
use tokio::sync::Notify;

/// Collects change notifications from the shards, keeping one per region however often it changes.
#[derive(Debug, Default)]
pub struct ChangedRegions {
    changed: Mutex<BTreeSet<GroupId>>,
    damaged: Mutex<BTreeSet<GroupId>>,
    /// The regions whose heartbeat placement has refused.
    refused: Mutex<BTreeSet<GroupId>>,
    wake: Notify,
}

impl ChangedRegions {
    /// Marks a region as changed.
    pub fn mark_changed(&self, group: GroupId) {
        self.changed.lock().insert(group);
        self.wake.notify_one();
    }

    /// Returns the changed regions and clears the set.
    pub fn take(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut *self.changed.lock())
    }

    /// Resolves once a region may have changed.
    pub async fn wait_for_change(&self) {
        self.wake.notified().await;
    }

    /// Records that placement has refused a region's heartbeat.
    pub(crate) fn mark_refused(&self, group: GroupId) {
        self.refused.lock().insert(group);
    }

    /// Returns the regions whose heartbeat was refused, and clears the set.
    pub(crate) fn take_refused(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut *self.refused.lock())
    }

    /// Returns the regions whose local peer is damaged.
    pub fn damaged(&self) -> Vec<u64> {
        self.damaged.lock().iter().map(|group| group.0).collect()
    }
}

impl Hooks for ChangedRegions {
    fn on_region_changed(&self, change: &RegionChange) {
        match change {
            RegionChange::Region { state, .. } => self.mark_changed(state.region.id),
            RegionChange::Machine(_) => {}
            RegionChange::Leader { group, .. } => self.mark_changed(*group),
            RegionChange::Gone { group, .. } => {
                self.damaged.lock().remove(group);
                self.mark_changed(*group);
            }
        }
    }

    fn on_damaged(&self, group: GroupId, _peer: PeerId) {
        self.damaged.lock().insert(group);
    }
}
