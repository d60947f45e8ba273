//! Tracks the regions that are being scattered, from the request until completion.

use std::time::Duration;

use tinykv_raft::GroupId;

use super::Coordinator;
use crate::schedule::{Cluster, Decision, ManualRefusal, Operator, Rule, SCATTERS_MAX};
use crate::state::Settings;

/// Maximum number of messages in `blocked_by`.
const BLOCKED_MAX: usize = 5;

/// The progress of a scatter request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScatterProgress {
    /// Number of regions that may still be moved.
    pub left: u32,
    /// Number of those regions that have a scatter operator running.
    pub moving: u32,
    /// The first few reasons for waiting, one sentence each.
    pub blocked_by: Vec<String>,
}

impl Coordinator {
    /// Marks these regions, or all regions, to be spread evenly. Earlier manual changes to them do
    /// not delay scattering. Fails without marking any region if one of them is unknown.
    pub fn scatter(&mut self, ids: Option<&[GroupId]>) -> Result<(), ManualRefusal> {
        let unknown = |region: &&GroupId| !self.view.regions.contains_key(region);
        if let Some(region) = ids.and_then(|ids| ids.iter().find(unknown)) {
            return Err(ManualRefusal::UnknownRegion { region: *region });
        }
        for id in self.selected_regions(ids) {
            self.view.cooldowns.remove(&id);
            self.view.scattering.insert(id, SCATTERS_MAX);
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
        let cluster = Cluster::new(&self.view, settings, now);
        let mut found = ScatterProgress::default();
        for id in self.selected_regions(ids) {
            if !self.view.scattering.contains_key(&id) {
                continue;
            }
            found.left += 1;
            let operator = self.view.operators.get(&id);
            found.moving += u32::from(operator.is_some_and(is_scatter));
            let known = self.view.regions.get(&id);
            let waits = operator.is_none() && known.is_some_and(|known| !cluster.is_settled(known));
            if waits && found.blocked_by.len() < BLOCKED_MAX {
                let sentence = format!("region {id} lacks a healthy voter or a known leader");
                found.blocked_by.push(sentence);
            }
        }
        found
    }

    fn selected_regions(&self, ids: Option<&[GroupId]>) -> Vec<GroupId> {
        match ids {
            Some(ids) => ids.to_vec(),
            None => self.view.regions.keys().copied().collect(),
        }
    }

    /// Counts an ended scatter operator against its region's budget.
    pub(super) fn charge_scatter_budget(&mut self, operator: &Operator) {
        if is_scatter(operator)
            && let Some(left) = self.view.scattering.get_mut(&operator.region)
        {
            *left = left.saturating_sub(1);
        }
    }

    /// Stops scattering the settled regions once no scatter operator is planned or running for the
    /// whole set. Regions that have used up their operator budget or have disappeared are dropped
    /// immediately.
    pub(super) fn end_scattering(
        &mut self,
        planned: &[Decision],
        settings: &Settings,
        now: Duration,
    ) {
        let view = &self.view;
        let rests = !planned.iter().any(|next| next.reason.rule == Rule::Scatter)
            && !view.operators.values().any(is_scatter);
        let cluster = Cluster::new(view, settings, now);
        let mut scattering = view.scattering.clone();
        scattering.retain(|id, left| {
            let known = view.regions.get(id);
            let waits = |known| !rests || !cluster.is_settled(known);
            *left > 0 && known.is_some_and(waits)
        });
        self.view.scattering = scattering;
    }
}

fn is_scatter(operator: &Operator) -> bool {
    operator.reason.rule == Rule::Scatter
}
