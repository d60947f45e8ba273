//! Tracks the pace and the completion of store drains.
//!
//! The placement leader measures from the time it first sees a store draining, and estimates the
//! remaining time from the pace since then. A drain is complete once the store has been empty for
//! [`EMPTY_TIME_MIN`]. The delay exists because a removed peer may still be needed until the remaining
//! peers learn that its removal is committed.
//!
//! The routes may be incomplete or outdated, above all after a rebuild. A store therefore counts as empty
//! only if it says so itself, or if leaders have reported regions for all keys.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_replica::StoreId;

use crate::schedule::ClusterModel;
use crate::schedule::Step;
use crate::state::{State, StoreLifecycle};

/// Time for which a store must be empty before its drain is complete.
const EMPTY_TIME_MIN: Duration = Duration::from_secs(10);

/// The stores that are being drained.
#[derive(Clone, Debug, Default)]
pub(super) struct Drains {
    stores: BTreeMap<StoreId, Drain>,
}

/// The progress of one store's drain.
#[derive(Clone, Copy, Debug)]
struct Drain {
    /// The time at which this leader first saw the drain.
    began_at: Duration,
    /// Number of peers on the store at `began_at`.
    regions: u32,
    /// The time since which the store has been empty.
    empty_since: Option<Duration>,
}

/// The pace of a store's drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DrainProgress {
    /// Number of peers moved off the store since this leader started measuring.
    pub moved: u32,
    /// Estimated time to completion at that pace.
    pub remaining: Option<Duration>,
}

impl Drains {
    /// Updates all drains and returns the stores whose drain is complete.
    pub(super) fn check(
        &mut self,
        state: &State,
        view: &ClusterModel,
        now: Duration,
    ) -> Vec<StoreId> {
        let leaving = state.stores().values();
        let leaving = leaving.filter(|store| store.life == StoreLifecycle::Leaving);
        let leaving: Vec<StoreId> = leaving.map(|store| store.id).collect();
        self.stores.retain(|store, _| leaving.contains(store));
        if leaving.is_empty() {
            return Vec::new();
        }
        let counts = view.store_counts();
        let mut gone = Vec::new();
        for store in leaving {
            let regions = counts.get(&store).map_or(0, |counts| counts.regions);
            let drain = self.stores.entry(store).or_insert(Drain {
                began_at: now,
                regions,
                empty_since: None,
            });
            if regions > 0 || is_target(view, store) {
                drain.empty_since = None;
            } else if now.saturating_sub(*drain.empty_since.get_or_insert(now)) >= EMPTY_TIME_MIN
                && state.region_on(store).is_none()
                && (reports_no_replicas(view, store) || are_routes_confirmed(state, view))
            {
                gone.push(store);
            }
        }
        gone
    }

    /// Returns the pace of the drain of a store that currently has `regions` peers.
    pub(super) fn progress(&self, store: StoreId, regions: u32, now: Duration) -> DrainProgress {
        let Some(drain) = self.stores.get(&store) else {
            return DrainProgress::default();
        };
        let moved = drain.regions.saturating_sub(regions);
        let spent = now.saturating_sub(drain.began_at);
        DrainProgress {
            moved,
            remaining: (moved > 0).then(|| spent * regions / moved),
        }
    }
}

fn reports_no_replicas(view: &ClusterModel, store: StoreId) -> bool {
    let store = view.stores.get(&store);
    store.is_some_and(|it| it.heard_at.is_some() && it.stats.regions == 0)
}

fn are_routes_confirmed(state: &State, view: &ClusterModel) -> bool {
    view.regions.values().all(|it| it.heard_at.is_some()) && state.routes().gaps().is_empty()
}

/// Returns whether a running operator has yet to add a peer on the store.
fn is_target(view: &ClusterModel, store: StoreId) -> bool {
    let mut steps = view
        .operators
        .values()
        .flat_map(|operator| operator.remaining_steps());
    steps.any(|step| matches!(step, Step::AddLearner { store: to, .. } if *to == store))
}
