//! Counts the peers and the bytes on their way to each store, so that no move overloads or fills its target.

use std::collections::BTreeMap;

use tinykv_mutants::{Mutant, planted};
use tinykv_replica::StoreId;

use super::cluster::Cluster;
use super::memory::{NoMemory, PendingMemory};
use super::operator::replicas_copied;
use super::{Action, ClusterModel, Decision, Operator, Rejection, Rule, Step, TINY_BYTES};
use crate::view::{Purpose, RegionView, replica_memory_bytes};

/// The weight of an addition against a store's limit. That of a tiny region in a scatter is 1, because it
/// copies next to nothing.
const ADDITION_WEIGHT: u32 = 4;

/// The peers being added to each store, checked against its limit, its room and its memory.
pub(super) struct PendingAdditions<'a> {
    cluster: Cluster<'a>,
    purpose: Purpose,
    /// The weight of the additions to each store.
    weights: BTreeMap<StoreId, u32>,
    bytes: BTreeMap<StoreId, u64>,
    memory: PendingMemory<'a>,
}

impl<'a> PendingAdditions<'a> {
    /// Counts the additions of running operators, and the bytes of the `planned` decisions.
    pub(super) fn new(
        cluster: Cluster<'a>,
        planned: &[Decision],
        purpose: Purpose,
    ) -> PendingAdditions<'a> {
        let (mut weights, mut bytes) = (BTreeMap::new(), BTreeMap::new());
        for operator in cluster.view.operators.progressing(cluster.now) {
            for store in targets(operator.remaining_steps()) {
                *weights.entry(store).or_default() += weight(operator.reason.rule, operator.bytes);
            }
        }
        for operator in cluster.view.operators.values() {
            for store in targets(&operator.steps) {
                *bytes.entry(store).or_default() +=
                    operator.bytes / replicas_copied(&operator.steps);
            }
        }
        for decision in planned {
            if let Action::AddReplica { to } | Action::ReplaceReplica { to, .. } = decision.action {
                *bytes.entry(to).or_default() +=
                    cluster.view.regions[&decision.region].stats.size_bytes;
            }
        }
        PendingAdditions {
            cluster,
            purpose,
            weights,
            bytes,
            memory: PendingMemory::new(cluster, planned),
        }
    }

    /// Counts one more addition to the store.
    pub(super) fn add(&mut self, store: StoreId, region: &RegionView) {
        self.add_weighted(store, region, ADDITION_WEIGHT);
    }

    /// Counts one more addition of a scatter to the store.
    pub(super) fn add_scattered(&mut self, store: StoreId, region: &RegionView) {
        self.add_weighted(
            store,
            region,
            weight(Rule::Scatter, region.stats.size_bytes),
        );
    }

    fn add_weighted(&mut self, store: StoreId, region: &RegionView, weight: u32) {
        *self.weights.entry(store).or_default() += weight;
        *self.bytes.entry(store).or_default() += region.stats.size_bytes;
        self.memory.add_replica(store, &region.region);
    }

    /// Returns the [room](crate::view::StoreView::room) that remains after the additions.
    pub(super) fn room(&self, store: StoreId, purpose: Purpose) -> i64 {
        let room = self
            .cluster
            .view
            .stores
            .get(&store)
            .map_or(0, |it| it.room(purpose));
        room.saturating_sub_unsigned(self.bytes.get(&store).copied().unwrap_or(0))
    }

    /// Returns whether the store has room and memory for a replica of the region.
    pub(super) fn fits(&self, store: StoreId, region: &RegionView) -> bool {
        self.fits_disk(store, region) && self.check_memory(store, region).is_ok()
    }

    /// Checks that the store has memory for a replica of the region.
    pub(super) fn check_memory(&self, store: StoreId, region: &RegionView) -> Result<(), NoMemory> {
        let bytes = replica_memory_bytes(&region.region);
        self.memory.check(store, bytes, self.purpose)
    }

    fn fits_disk(&self, store: StoreId, region: &RegionView) -> bool {
        self.room(store, self.purpose) >= region.stats.size_bytes.cast_signed()
            || planted(Mutant::RoomIgnored)
    }

    /// Returns the reason if the store cannot take a replica of the region now.
    pub(super) fn why_refused(&self, store: StoreId, region: &RegionView) -> Option<Rejection> {
        if !self.fits_disk(store, region) {
            Some(Rejection::NoRoom)
        } else if self.check_memory(store, region).is_err() {
            Some(Rejection::NoMemory)
        } else {
            self.why_at_limit(store)
        }
    }

    /// Returns whether the store has reached its limit of concurrent additions.
    pub(super) fn is_at_limit(&self, store: StoreId) -> bool {
        self.why_at_limit(store).is_some()
    }

    /// Returns the reason if the store has reached its limit of concurrent additions.
    fn why_at_limit(&self, store: StoreId) -> Option<Rejection> {
        let additions = self.weights.get(&store).copied().unwrap_or_default() / ADDITION_WEIGHT;
        let (known, settings) = (self.cluster.view.stores.get(&store)?, self.cluster.settings);
        let is_full = additions >= known.addition_limit.additions_max(settings);
        is_full.then(|| {
            if known.addition_limit.is_reduced(settings) {
                Rejection::Slow(known.stats.slow_score)
            } else {
                Rejection::AdditionLimit
            }
        })
    }
}

impl ClusterModel {
    /// Keeps counting the replicas of an ended operator until their stores' heartbeats include them.
    pub(crate) fn record_arrivals(&mut self, operator: &Operator) {
        for store in targets(&operator.steps) {
            if let Some(store) = self.stores.get_mut(&store) {
                store
                    .space_history
                    .on_arrival(operator.bytes / replicas_copied(&operator.steps));
            }
        }
    }
}

fn weight(rule: Rule, bytes: u64) -> u32 {
    if rule == Rule::Scatter && bytes < TINY_BYTES {
        1
    } else {
        ADDITION_WEIGHT
    }
}

fn targets(steps: &[Step]) -> impl Iterator<Item = StoreId> {
    steps.iter().filter_map(|step| match step {
        Step::AddLearner { store, .. } => Some(*store),
        _ => None,
    })
}
