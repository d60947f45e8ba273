//! Decides whether a scatter has reached its goal. A plan without a move does not show that: a store or
//! a region may merely be unready, or the plan may have had no room.

use std::time::Duration;

use tinykv_replica::StoreId;

use super::Scatterer;
use super::requests::{SCATTERS_MAX, Scatter};
use crate::schedule::store_loads::StoreLoads;
use crate::schedule::{Cluster, Rejection};
use crate::view::{RegionView, StoreState};

/// A scatter waits this long for a silent store, which is enough for a restart.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// The state of a scatter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// An operator is running, or can start.
    Moving,
    /// A needed move may become possible. Holds the reason for waiting.
    Waiting(String),
    /// Only an administrator can make the needed moves possible. Holds the reason.
    Blocked(String),
    /// No move between suitable stores would spread the regions more evenly.
    Spread,
}

impl Cluster<'_> {
    pub(super) fn scatter_status(self, scatter: &Scatter) -> Status {
        if scatter.operators(self.view).next().is_some() {
            return Status::Moving;
        }
        let scatterer = Scatterer::new(self, scatter, &[]);
        // The counts mean nothing while a region is being repaired, or has not reported yet.
        let is_unwell = |region: &&&RegionView| {
            !self.view.operators.contains_key(&region.region.id)
                && !self.is_settled(region)
                && !self.is_in_cooldown(region)
        };
        if let Some(region) = scatterer.regions.iter().find(is_unwell) {
            let id = region.region.id;
            if let Some(status) = region.voters().find_map(|it| self.silent_status(it.store)) {
                return status;
            }
            return Status::Waiting(format!(
                "region {id} lacks a healthy voter or a known leader"
            ));
        }
        let regions = self.limit_searches(scatterer.regions.iter().copied());
        let mut result = Status::Spread;
        for status in regions.flat_map(|it| scatterer.needed_changes(it)) {
            match status {
                Status::Moving | Status::Waiting(_) => return status,
                Status::Blocked(_) if result == Status::Spread => result = status,
                Status::Blocked(_) | Status::Spread => {}
            }
        }
        result
    }

    /// Returns the status of a scatter that needs this store, if the store is silent.
    fn silent_status(self, store: StoreId) -> Option<Status> {
        let state = self.state(store);
        if !matches!(state, StoreState::Disconnected | StoreState::Down) {
            return None;
        }
        let sentence =
            format!("store {store} is {state}: start it again, or see `explain store {store}`");
        Some(
            if self.view.stores[&store].silence(self.now) >= SILENCE_MAX {
                Status::Blocked(sentence)
            } else {
                Status::Waiting(sentence)
            },
        )
    }
}

impl Scatterer<'_> {
    /// Estimates the number of regions that are moving or must still move.
    pub(super) fn regions_left(&self) -> usize {
        let surplus = |loads: &StoreLoads| -> usize {
            let counts = loads.counts.values().map(|it| *it as usize);
            let share = counts
                .clone()
                .sum::<usize>()
                .div_ceil(loads.counts.len().max(1));
            counts.map(|it| it.saturating_sub(share)).sum()
        };
        let unsettled = self
            .regions
            .iter()
            .filter(|it| !self.cluster.is_settled(it));
        surplus(&self.peers) + surplus(&self.leaders) + unsettled.count()
    }

    /// Returns the status of each move and transfer of the region that would spread the set more evenly.
    fn needed_changes(&self, region: &RegionView) -> Vec<Status> {
        let mut changes = Vec::new();
        for peer in region.voters() {
            for to in emptier_stores(&self.peers, peer.store) {
                let why = self.why_not_move(region, peer, to);
                changes.extend(self.judge(region, "a replica", [peer.store, to], why));
            }
        }
        if let Some(leader) = region.leader {
            for to in emptier_stores(&self.leaders, leader.store) {
                let why = self.why_not_lead(region, to);
                changes.extend(self.judge(region, "the leader", [leader.store, to], why));
            }
        }
        changes
    }

    /// Returns the status of one change, or `None` if its target does not suit the region at all.
    fn judge(
        &self,
        region: &RegionView,
        what: &str,
        [from, to]: [StoreId; 2],
        why: Option<Rejection>,
    ) -> Option<Status> {
        let id = region.region.id;
        let sentence = |cause: &dyn std::fmt::Display| {
            format!("{what} of region {id} cannot move from store {from} to store {to}: {cause}")
        };
        let unready_source = self.unready.get(&from);
        Some(match why {
            Some(
                Rejection::HasPeer
                | Rejection::NoPeer
                | Rejection::PlacementRule
                | Rejection::Isolation,
            ) => return None,
            Some(Rejection::Pinned) => {
                Status::Blocked(sentence(&"it is pinned; release it with `region unpin`"))
            }
            Some(why @ (Rejection::NoSpace | Rejection::NoRoom | Rejection::NoMemory)) => {
                Status::Blocked(sentence(&format_args!("store {to} ({why})")))
            }
            _ if let Some(status) = self.cluster.silent_status(to) => status,
            _ if self.scatter.budgets[&id] == 0 => Status::Blocked(sentence(&format_args!(
                "the region has had {SCATTERS_MAX} operators; see `explain region {id}`"
            ))),
            Some(why) => Status::Waiting(sentence(&format_args!("store {to} ({why})"))),
            None if let Some(why) = unready_source => {
                Status::Waiting(sentence(&format_args!("store {from} ({why})")))
            }
            None if self.cluster.is_in_cooldown(region) => Status::Waiting(sentence(
                &"it is left alone for a minute after a manual command",
            )),
            None => Status::Moving,
        })
    }
}

/// Returns the stores to which a move from `from` would make the counts more even.
fn emptier_stores(loads: &StoreLoads, from: StoreId) -> impl Iterator<Item = StoreId> {
    let stores = loads.counts.keys().copied();
    stores.filter(move |to| super::is_uneven(loads, from, *to))
}
