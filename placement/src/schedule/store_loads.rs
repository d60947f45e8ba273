//! Logic shared by the balancers: the eligible stores, and the choice of the next source and
//! target.
//!
//! Leaders or regions move one at a time from the store with the most to a store with the fewest,
//! and only while the difference exceeds a tolerance (hysteresis). A store is eligible if it is up,
//! has sent heartbeats without a gap for `leader_settle`, and is neither busy nor shutting down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use super::ClusterModel;
use super::Decision;
use super::cluster::Cluster;
use super::patrol::Patrol;
use super::reason::{RejectedStore, Rejection, Rule};
use super::step::Step;
use crate::state::STORE_HEARTBEAT_INTERVAL_MS;
use crate::view::{Counts, RegionView, StoreStats};

/// A store that is silent for longer than this, just over two heartbeats, is excluded from
/// balancing. Transferring a leader to a store that has just died would stall a healthy region.
const SILENCE_MAX: Duration = Duration::from_millis(2 * STORE_HEARTBEAT_INTERVAL_MS as u64 + 200);

/// A larger cluster pairs only this many of its fullest and emptiest stores, and as many others in turn.
const PAIRED_STORES_MAX: usize = 8;

/// The possible leader transfers from each store: a region and its target.
pub(super) type Transfers<'a> = BTreeMap<StoreId, Vec<(&'a RegionView, StoreId)>>;

/// Collects decisions from `next` until it returns `None`. Takes at most `room`, and at most `max`
/// for each 16 stores, including the rule's operators that make progress.
pub(super) fn collect_decisions(
    cluster: Cluster<'_>,
    rule: Rule,
    max: usize,
    room: usize,
    next: impl FnMut() -> Option<Decision>,
) -> Vec<Decision> {
    let operators = cluster.view.operators.progressing(cluster.now);
    let running = operators
        .filter(|operator| operator.reason.rule == rule)
        .count();
    let room = room.min(cluster.scale(max).saturating_sub(running));
    std::iter::from_fn(next).take(room).collect()
}

/// Returns the reason why a store cannot take new peers or leaders, according to its own
/// statistics.
pub(super) fn why_ineligible(stats: &StoreStats) -> Option<Rejection> {
    if stats.is_out_of_space {
        Some(Rejection::NoSpace)
    } else if stats.stalled_ms.is_some() {
        Some(Rejection::Stalled)
    } else if stats.is_stopping {
        Some(Rejection::Stopping)
    } else if stats.is_busy {
        Some(Rejection::Busy)
    } else {
        None
    }
}

/// A store with its count or load.
#[derive(Clone, Copy)]
pub(super) struct StoreLoad {
    pub(super) store: StoreId,
    /// A number of peers or leaders, a size or a rate, depending on the rule.
    pub(super) load: u32,
}

impl StoreLoad {
    pub(super) fn new(store: StoreId, load: u32) -> StoreLoad {
        StoreLoad { store, load }
    }
}

/// The count or load of each eligible store, including the effect of planned decisions.
pub(super) struct StoreLoads {
    /// The count or load of each eligible store.
    pub(super) counts: BTreeMap<StoreId, u32>,
    /// The ineligible stores, each with its reason.
    pub(super) excluded: Vec<RejectedStore>,
}

impl StoreLoads {
    /// Measures all stores. `count` selects the quantity to balance.
    pub(super) fn new(cluster: Cluster<'_>, count: impl Fn(&Counts) -> u32) -> StoreLoads {
        StoreLoads::from_counts(cluster, &cluster.view.store_counts(), count)
    }

    /// Measures all stores by the counts in `held`.
    pub(super) fn from_counts(
        cluster: Cluster<'_>,
        held: &BTreeMap<StoreId, Counts>,
        count: impl Fn(&Counts) -> u32,
    ) -> StoreLoads {
        let mut scales = StoreLoads {
            counts: BTreeMap::new(),
            excluded: Vec::new(),
        };

        for (store, known) in &cluster.view.stores {
            let silent = known.silence(cluster.now) > SILENCE_MAX;
            let why = if let Some(why) = cluster.why_not_up(*store) {
                Some(why)
            } else if silent {
                Some(Rejection::NotUp)
            } else if cluster.is_unreachable(*store) {
                Some(Rejection::Unreachable)
            } else if let Some(why) = why_ineligible(&known.stats) {
                Some(why)
            } else if known.starvation.delay_us.is_some() {
                Some(Rejection::Starved)
            } else if !known.is_steady(cluster.settings, cluster.now) {
                Some(Rejection::NotSteady)
            } else {
                None
            };
            match why {
                Some(why) => scales.excluded.push(RejectedStore { store: *store, why }),
                None => {
                    scales
                        .counts
                        .insert(*store, held.get(store).map_or(0, &count));
                }
            }
        }
        scales
    }

    /// Counts the leaders per store as they will be once the running transfers finish. Stores whose
    /// leaders are being evicted are excluded.
    pub(super) fn from_leader_counts(cluster: Cluster<'_>) -> StoreLoads {
        let mut scales = StoreLoads::new(cluster, |held| held.leaders);
        scales.exclude_evicted(cluster.view);
        for (region, operator) in cluster.view.operators.iter() {
            scales.apply_leader_steps(cluster.view, *region, operator.remaining_steps());
        }
        scales
    }

    /// Excludes the stores whose leaders are being evicted.
    pub(super) fn exclude_evicted(&mut self, view: &ClusterModel) {
        for store in &view.evicted {
            if self.counts.remove(store).is_some() {
                let (store, why) = (*store, Rejection::Evicted);
                self.excluded.push(RejectedStore { store, why });
            }
        }
    }

    /// Applies the effect of the remaining `steps` to the leader counts.
    pub(super) fn apply_leader_steps(&mut self, view: &ClusterModel, id: GroupId, steps: &[Step]) {
        for step in steps {
            if let Step::TransferLeader { to, .. } = step {
                if let Some(leader) = view.regions.get(&id).and_then(|known| known.leader) {
                    self.remove(leader.store);
                }
                self.add(*to);
            }
        }
    }

    /// Applies the effect of the remaining `steps` to the peer counts.
    pub(super) fn apply_peer_steps(&mut self, view: &ClusterModel, id: GroupId, steps: &[Step]) {
        let there = |peer| {
            let region = view.regions.get(&id);
            region.is_some_and(|region| region.region.peer(peer).is_some())
        };
        for step in steps {
            match step {
                Step::AddLearner { peer, store } => {
                    if self.counts.contains_key(store) && !there(*peer) {
                        self.add(*store);
                    }
                }
                Step::Remove { peer, store } => {
                    if self.counts.contains_key(store) && there(*peer) {
                        self.remove(*store);
                    }
                }
                Step::Promote { .. }
                | Step::Exchange { .. }
                | Step::TransferLeader { .. }
                | Step::Split { .. }
                | Step::Merge(_) => {}
            }
        }
    }

    /// Returns the eligible stores, by id.
    pub(super) fn to_vec(&self) -> Vec<StoreLoad> {
        let counts = self.counts.iter();
        counts
            .map(|(store, load)| StoreLoad::new(*store, *load))
            .collect()
    }

    /// Returns a store with its load, if it is eligible.
    pub(super) fn get(&self, store: StoreId) -> Option<StoreLoad> {
        Some(StoreLoad::new(store, *self.counts.get(&store)?))
    }

    /// Returns the pairs of source and target that differ by more than `tolerance`. The fullest
    /// source and the emptiest target come first.
    pub(super) fn imbalanced_pairs(
        &self,
        tolerance: u32,
        patrol: Patrol,
    ) -> Vec<(StoreLoad, StoreLoad)> {
        let mut donors = self.to_vec();
        donors.sort_by_key(|it| (std::cmp::Reverse(it.load), it.store));
        let mut takers = donors.clone();
        takers.sort_by_key(|it| (it.load, it.store));
        let [donors, takers] = [donors, takers].map(|mut first| {
            let others = first.split_off(first.len().min(PAIRED_STORES_MAX));
            first.extend(patrol.sample(&others, PAIRED_STORES_MAX));
            first
        });
        let uneven = |from: StoreLoad| {
            let differ = move |to: &&StoreLoad| from.load.saturating_sub(to.load) > tolerance;
            takers.iter().take_while(differ).map(move |to| (from, *to))
        };
        donors.iter().copied().flat_map(uneven).collect()
    }

    /// Returns whether any two stores differ by more than `tolerance`.
    pub(super) fn is_imbalanced(&self, tolerance: u32) -> bool {
        let extremes = self.counts.values().max().zip(self.counts.values().min());
        extremes.is_some_and(|(most, fewest)| most - fewest > tolerance)
    }

    /// Returns the transfers of these regions that are allowed, to stores with no more leaders.
    pub(super) fn transfers<'a>(
        &self,
        cluster: Cluster<'_>,
        regions: impl Iterator<Item = &'a RegionView>,
    ) -> Transfers<'a> {
        let mut transfers = Transfers::new();
        for (region, from) in regions.filter_map(|it| Some((it, it.leader?.store))) {
            let targets = region.voters().map(|it| it.store).filter(|to| {
                *to != from
                    && self.counts.get(to) <= self.counts.get(&from)
                    && cluster.why_not_lead(region, *to).is_none()
            });
            transfers
                .entry(from)
                .or_default()
                .extend(targets.map(|to| (region, to)));
        }
        transfers
    }

    /// Chooses a transfer between stores that differ by more than `tolerance`: from the fullest source to
    /// its emptiest target.
    pub(super) fn best_transfer<'a>(
        &self,
        transfers: &Transfers<'a>,
        tolerance: u32,
        busy: &BTreeSet<GroupId>,
    ) -> Option<(StoreLoad, StoreLoad, &'a RegionView)> {
        let mut donors = self.to_vec();
        donors.sort_by_key(|it| std::cmp::Reverse(it.load));
        donors.into_iter().find_map(|from| {
            let all = transfers
                .get(&from.store)?
                .iter()
                .filter_map(|(region, to)| Some((from, self.get(*to)?, *region)));
            let useful = all.filter(|(_, to, region)| {
                from.load.saturating_sub(to.load) > tolerance && !busy.contains(&region.region.id)
            });
            useful.min_by_key(|(_, to, _)| (to.load, to.store))
        })
    }

    /// Returns the average over the eligible stores.
    pub(super) fn average(&self) -> u32 {
        let total: u32 = self.counts.values().sum();
        total / u32::try_from(self.counts.len().max(1)).unwrap_or(u32::MAX)
    }

    /// Increments the store's count, if the store is eligible.
    pub(super) fn add(&mut self, store: StoreId) {
        if let Some(count) = self.counts.get_mut(&store) {
            *count += 1;
        }
    }

    /// Decrements the store's count, if the store is eligible.
    pub(super) fn remove(&mut self, store: StoreId) {
        if let Some(count) = self.counts.get_mut(&store) {
            *count = count.saturating_sub(1);
        }
    }

    /// Returns the stores that were not chosen: the ineligible ones, and all others except `from`
    /// and `to`, with the reason that `why` gives.
    pub(super) fn rejected_stores(
        &self,
        from: StoreId,
        to: StoreId,
        why: impl Fn(StoreId, u32) -> Rejection,
    ) -> Vec<RejectedStore> {
        let others = self.counts.iter();
        let others = others.filter(|(store, _)| **store != from && **store != to);
        let mut losers = self.excluded.clone();
        losers.extend(others.map(|(store, count)| RejectedStore {
            store: *store,
            why: why(*store, *count),
        }));
        losers
    }
}
