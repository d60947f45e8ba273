//! The scatters that administrators have requested. They are dropped when the leadership ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::GroupId;

use super::Scatterer;
use super::status::Status;
use crate::schedule::{Cluster, ClusterModel, ManualRefusal, Operator, Rule};
use crate::state::Settings;

/// Maximum number of operators per region for one scatter request.
pub const SCATTERS_MAX: u32 = 8;

/// Maximum number of scatters. A new one replaces the oldest that has failed, or else is refused.
const REQUESTS_MAX: usize = 64;

/// A scatter fails after this time without an operator.
const PATIENCE: Duration = Duration::from_mins(5);

/// The time that a region may take to settle after its operator. Such a wait is not reported.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// A series of single regions ends after this time without a further one, or at this length.
const SERIES_PAUSE_MAX: Duration = Duration::from_mins(10);
const SERIES_REGIONS_MAX: usize = 4_096;

/// The running scatters, and the latest failed ones.
#[derive(Clone, Debug, Default)]
pub struct Scatters {
    /// Oldest first. No two have a region in common.
    requests: Vec<Scatter>,
    /// The regions that were named one at a time, including those that are done.
    series: BTreeSet<GroupId>,
    /// The time at which the series got its latest region.
    series_at: Duration,
}

/// A set of regions that is spread by itself.
#[derive(Clone, Debug)]
pub(super) struct Scatter {
    /// The regions, each with the number of operators that it may still get.
    pub(super) budgets: BTreeMap<GroupId, u32>,
    /// Whether the regions were named one at a time. The rest of the series then counts, but stays.
    is_series: bool,
    /// The latest time at which it was requested or had an operator.
    progressed_at: Duration,
    /// The reason why it has ended before its regions were spread.
    failure: Option<String>,
}

/// The progress of a scatter request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScatterProgress {
    /// An estimate of the regions that must still move. It is 0 only once the scatter has ended.
    pub left: u32,
    /// Number of those regions that have a scatter operator running.
    pub moving: u32,
    /// The reasons for waiting, one sentence for each scatter that waits.
    pub blocked_by: Vec<String>,
    /// The reason why a scatter of some of the regions has failed.
    pub failure: Option<String>,
}

impl Scatters {
    /// Starts to scatter these regions, which leave any earlier scatter.
    pub(crate) fn begin(&mut self, ids: &[GroupId], now: Duration) -> Result<(), ManualRefusal> {
        let budgets = BTreeMap::from_iter(ids.iter().map(|id| (*id, SCATTERS_MAX)));
        let is_series = budgets.len() == 1;
        let others = self.running().filter(|it| {
            let is_joined = is_series && it.is_series;
            !is_joined && it.budgets.keys().any(|id| !budgets.contains_key(id))
        });
        if others.count() >= REQUESTS_MAX {
            return Err(ManualRefusal::TooManyScatters {
                count: REQUESTS_MAX,
            });
        }
        self.requests.retain_mut(|earlier| {
            earlier.budgets.retain(|id, _| !budgets.contains_key(id));
            !earlier.budgets.is_empty()
        });
        self.series.retain(|id| !budgets.contains_key(id));
        if is_series {
            if now > self.series_at + SERIES_PAUSE_MAX || self.series.len() >= SERIES_REGIONS_MAX {
                self.series.clear();
            }
            self.series.extend(budgets.keys());
            self.series_at = now;
            let mut requests = self.requests.iter_mut();
            if let Some(series) = requests.find(|it| it.is_series && it.failure.is_none()) {
                series.budgets.extend(budgets);
                series.progressed_at = now;
                return Ok(());
            }
        }
        if self.requests.len() >= REQUESTS_MAX
            && let Some(oldest) = self.requests.iter().position(|it| it.failure.is_some())
        {
            self.requests.remove(oldest);
        }
        self.requests.push(Scatter {
            budgets,
            is_series,
            progressed_at: now,
            failure: None,
        });
        Ok(())
    }

    /// Returns whether a running scatter may move the region.
    pub(crate) fn contains(&self, id: GroupId) -> bool {
        self.running().any(|it| it.budgets.contains_key(&id))
    }

    /// Counts an ended operator against its region's budget, if it belongs to a scatter.
    pub(crate) fn on_operator_ended(&mut self, operator: &Operator, now: Duration) {
        for scatter in &mut self.requests {
            if operator.reason.rule == Rule::Scatter
                && let Some(left) = scatter.budgets.get_mut(&operator.region)
            {
                *left = left.saturating_sub(1);
                scatter.progressed_at = now;
            }
        }
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Scatter> {
        self.requests.iter().filter(|it| it.failure.is_none())
    }

    /// Returns the regions whose peers and leaders count for a scatter.
    pub(super) fn counted(&self, scatter: &Scatter) -> BTreeSet<GroupId> {
        let series = self.series.iter().filter(|_| scatter.is_series);
        scatter.budgets.keys().chain(series).copied().collect()
    }
}

impl Scatter {
    /// Returns its running operators.
    pub(super) fn operators<'a>(
        &self,
        view: &'a ClusterModel,
    ) -> impl Iterator<Item = &'a Operator> {
        let operators = view.operators.values();
        operators
            .filter(|it| it.reason.rule == Rule::Scatter && self.budgets.contains_key(&it.region))
    }
}

impl ClusterModel {
    /// Forgets the scatters whose regions are spread, and fails those that cannot continue.
    pub(crate) fn end_scatters(&mut self, settings: &Settings, now: Duration) {
        let cluster = Cluster::new(self, settings, now);
        let status = |it: &Scatter| it.failure.is_none().then(|| cluster.scatter_status(it));
        let mut statuses = Vec::from_iter(self.scatters.requests.iter().map(status)).into_iter();
        self.scatters.requests.retain_mut(|scatter| {
            let is_overdue = now.saturating_sub(scatter.progressed_at) >= PATIENCE;
            match statuses.next().flatten() {
                Some(Status::Spread) => return false,
                Some(Status::Blocked(sentence)) => scatter.failure = Some(sentence),
                Some(Status::Waiting(sentence)) if is_overdue => scatter.failure = Some(sentence),
                Some(Status::Waiting(_) | Status::Moving) | None => {}
            }
            true
        });
    }
}

impl Cluster<'_> {
    /// Returns the progress of the scatters of these regions, or of all regions.
    pub(crate) fn scatter_progress(self, ids: Option<&[GroupId]>) -> ScatterProgress {
        let ids = ids.map(BTreeSet::from_iter);
        let is_named = |id: &GroupId| ids.as_ref().is_none_or(|ids| ids.contains(id));
        let mut progress = ScatterProgress::default();
        for scatter in &self.view.scatters.requests {
            let named = scatter.budgets.keys().filter(|id| is_named(id));
            let left = named
                .filter(|id| self.view.regions.contains_key(id))
                .count();
            if left == 0 {
                continue;
            }
            if scatter.failure.is_some() {
                progress.failure.clone_from(&scatter.failure);
                continue;
            }
            let moving = scatter
                .operators(self.view)
                .filter(|it| is_named(&it.region));
            let left = Scatterer::new(self, scatter, &[])
                .regions_left()
                .clamp(1, left);
            progress.left += u32::try_from(left).unwrap_or(u32::MAX);
            progress.moving += u32::try_from(moving.count()).unwrap_or(u32::MAX);
            let is_settling = scatter.budgets.values().any(|it| *it < SCATTERS_MAX)
                && self.now < scatter.progressed_at + SETTLE_TIME;
            if !is_settling && let Status::Waiting(sentence) = self.scatter_status(scatter) {
                progress.blocked_by.push(sentence);
            }
        }
        progress
    }
}
