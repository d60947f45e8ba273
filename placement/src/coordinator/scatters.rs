//! Accepts requests to scatter regions, and reports their progress.

use std::time::Duration;

use tinykv_raft::GroupId;

use super::Coordinator;
use crate::schedule::{Cluster, ManualRefusal, ScatterProgress};
use crate::state::Settings;

impl Coordinator {
    /// Marks these regions, or all regions, to be spread evenly. The pause after a manual change does
    /// not delay that. Fails without marking any region if one of them is unknown.
    pub fn scatter(&mut self, ids: Option<&[GroupId]>, now: Duration) -> Result<(), ManualRefusal> {
        let ids = ids.map_or_else(|| self.view.regions.keys().copied().collect(), Vec::from);
        if let Some(region) = ids.iter().find(|it| !self.view.regions.contains_key(it)) {
            return Err(ManualRefusal::UnknownRegion { region: *region });
        }
        self.view.scatters.begin(&ids, now)?;
        for id in &ids {
            self.view.cooldowns.remove(id);
        }
        self.replan = true;
        Ok(())
    }

    /// Returns the scatter progress of these regions, or of all regions.
    pub fn scatter_progress(
        &self,
        ids: Option<&[GroupId]>,
        settings: &Settings,
        now: Duration,
    ) -> ScatterProgress {
        Cluster::new(&self.view, settings, now).scatter_progress(ids)
    }
}
