//! The merge checker. It merges small adjacent regions, so that deleted or moved data does not
//! leave nearly empty regions that still have a cost.
//!
//! Two regions are merged under these conditions:
//!
//! - Each is small (`merge_mib_max`, `merge_keys_max`), and so is their sum (`merged_mib_max`).
//! - Together they reach at most two thirds of the size, request rate and byte rate at which any
//!   store splits, so that the result is not split again.
//! - Each has exactly its configured replicas, all healthy, and is not hot.
//! - Neither was split within `split_merge_interval_ms`. A new placement leader also waits that
//!   long, because it has not seen the earlier splits.
//! - Their boundary is not the edge of a keyspace or of a placement rule.
//! - No pin keeps their boundary or one of their replicas.
//!
//! A region is merged into the neighbour that requires fewer peer moves, or else into the smaller
//! one. Concurrent merges are limited to one per region, `merge_limit` in total and
//! `merges_per_store_max` per store. The merge of a tiny region counts an eighth, because it mostly waits
//! for messages. Thousands of empty regions thus merge within minutes.

use std::collections::{BTreeMap, BTreeSet};

use tinykv_keys::is_bootstrap_edge;
use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use super::additions::PendingAdditions;
use super::cluster::Cluster;
use super::heat::HotThreshold;
use super::locations::Locations;
use super::merging::{combined_size, has_split_headroom, lowest_split_thresholds, required_moves};
use super::reason::{Fact, Neighbour, Reason, Rejection, Rule};
use super::store_loads::why_ineligible;
use super::{Action, Decision, TINY_BYTES};
use crate::view::{Purpose, RegionView, SplitThresholds};

/// The weight of a merge against the limits. That of a tiny region is 1.
const MERGE_WEIGHT: usize = 8;

/// Plans at most `room` merges, skipping the regions in `planned`.
pub(super) fn plan(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    let max = cluster.settings.merge_limit as usize;
    if max == 0
        || cluster.view.refuses_merges
        || cluster.now.saturating_sub(cluster.view.since) < cluster.settings.split_merge_interval()
    {
        return Vec::new();
    }
    let mut merger = Merger::new(cluster, planned);
    let weight_max = cluster.scale(max) * MERGE_WEIGHT;
    let next = || {
        (merger.weight < weight_max)
            .then(|| merger.next())
            .flatten()
    };
    std::iter::from_fn(next).take(room).collect()
}

/// The cost of a merge: the number of peer moves, then the target's size in bytes.
type Cost = (usize, u64);

struct Merger<'a> {
    cluster: Cluster<'a>,
    /// The small regions of the window, in key order.
    regions: Vec<&'a RegionView>,
    /// Number of regions examined so far.
    examined: usize,
    /// Regions that already have a decision in this plan.
    busy: BTreeSet<GroupId>,
    /// The weight of this rule's merges that make progress.
    weight: usize,
    /// The weight of all merges that involve each store.
    merges: BTreeMap<StoreId, usize>,
    additions: PendingAdditions<'a>,
    heat: HotThreshold,
    locations: Locations<'a>,
    /// The lowest thresholds at which any store splits a region.
    splits: SplitThresholds,
}

impl<'a> Merger<'a> {
    fn new(cluster: Cluster<'a>, planned: &[Decision]) -> Merger<'a> {
        let small = |it: &&RegionView| it.stats.size_bytes <= cluster.settings.merge_size_max();
        let mut regions = Vec::from_iter(cluster.view.window().filter(small));
        regions.sort_by(|one, other| one.region.start.cmp(&other.region.start));
        let mut merger = Merger {
            cluster,
            regions,
            examined: 0,
            busy: planned.iter().map(|decision| decision.region).collect(),
            weight: 0,
            merges: BTreeMap::new(),
            additions: PendingAdditions::new(cluster, planned, Purpose::Merge),
            heat: HotThreshold::new(cluster),
            locations: Locations::new(cluster),
            splits: lowest_split_thresholds(cluster.view),
        };
        for operator in cluster.view.operators.values() {
            if let Some(target) = operator.action.target()
                && let [Some(source), Some(target)] =
                    [operator.region, target].map(|id| cluster.view.regions.get(&id))
            {
                merger.record_merge(source, target);
                if operator.reason.rule == Rule::MergeSmall
                    && operator.stuck_for(cluster.now).is_none()
                {
                    merger.weight += merge_weight(source);
                }
            }
        }
        merger
    }

    /// Returns a decision for the next region that can be merged into a neighbour.
    fn next(&mut self) -> Option<Decision> {
        while let Some(source) = self.regions.get(self.examined).copied() {
            self.examined += 1;
            // While merges run, most plans find the stores at their limit. That check is the cheapest.
            let mut peers = source.region.peers.iter();
            if !peers.any(|it| self.is_full(it.store))
                && self.why_ineligible(source).is_none()
                && let Some(decision) = self.merge(source)
            {
                return Some(decision);
            }
        }
        None
    }

    fn merge(&mut self, source: &RegionView) -> Option<Decision> {
        let view = self.cluster.view;
        let judged = view
            .regions
            .neighbours(source)
            .map(|known| (self.merge_cost(source, known), known));
        let judged: Vec<(Result<Cost, Rejection>, &RegionView)> = judged.collect();
        let possible = judged.iter();
        let possible = possible.filter_map(|(cost, known)| Some((cost.ok()?, *known)));
        let (_, target) = possible.min_by_key(|(cost, known)| (*cost, known.region.id))?;
        let neighbours = judged.into_iter().map(|(cost, known)| Neighbour {
            region: known.region.id,
            is_chosen: known.region.id == target.region.id,
            why: cost.map_or_else(|why| why, |(moves, _)| score_rejection(moves)),
        });
        let (bytes, keys) = combined_size(source, target);
        let facts = [
            ("bytes", source.stats.size_bytes),
            ("keys", source.stats.keys),
            ("bytes together", bytes),
            ("keys together", keys),
        ];
        let reason = Reason {
            neighbours: neighbours.collect(),
            ..Reason::new(Rule::MergeSmall, Fact::list(facts))
        };
        for (_, to) in self.required_moves(source, target) {
            self.additions.add(to, source);
        }
        self.record_merge(source, target);
        self.weight += merge_weight(source);
        let target = target.region.id;
        self.busy.extend([source.region.id, target]);
        Some(Decision {
            region: source.region.id,
            epoch: source.region.epoch,
            action: Action::Merge { target },
            reason,
        })
    }

    /// Returns the cost of merging `source` into `target`, or the reason why that is not possible.
    fn merge_cost(&self, source: &RegionView, target: &RegionView) -> Result<Cost, Rejection> {
        let (one, other) = (&source.region, &target.region);
        let border = if one.start < other.start {
            (&one.end, &other.start)
        } else {
            (&other.end, &one.start)
        };
        if border.0 != border.1
            || is_bootstrap_edge(border.1)
            || self.cluster.view.rules.is_bound(border.1)
        {
            return Err(Rejection::Border);
        }
        if self.cluster.view.pins.contains_key(border.1) {
            return Err(Rejection::Pinned);
        }
        if let Some(why) = self.why_ineligible(target) {
            return Err(why);
        }
        let (bytes, keys) = combined_size(source, target);
        let keys_max = 2 * u64::from(self.cluster.settings.merge_keys_max);
        if bytes > self.cluster.settings.merged_size_max() || keys > keys_max {
            return Err(Rejection::TooLarge);
        }
        if self.would_be_split(source, target, bytes) {
            return Err(Rejection::WouldBeSplit);
        }
        if self
            .involved_stores(source, target)
            .into_iter()
            .any(|it| self.is_full(it))
        {
            return Err(Rejection::MergeLimit);
        }
        let moves = self.required_moves(source, target);
        for (_, to) in &moves {
            if !self.cluster.is_allowed(source, *to) {
                return Err(Rejection::PlacementRule);
            }
            if let Some(why) = self.additions.why_refused(*to, source) {
                return Err(why);
            }
        }
        Ok((moves.len(), target.stats.size_bytes))
    }

    /// Returns whether the stores would split the merged region again.
    fn would_be_split(&self, source: &RegionView, target: &RegionView, bytes: u64) -> bool {
        let flows = [source, target].map(|known| known.flow.at(self.cluster.now));
        let amounts = flows.iter().flat_map(|flow| [flow.read, flow.written]);
        let (flow, keys) = amounts.fold((0_u64, 0_u64), |(flow, keys), amount| {
            let flow = flow.saturating_add(amount.bytes);
            (flow, keys.saturating_add(amount.keys))
        });
        let splits = self.splits;
        !(has_split_headroom(bytes, splits.size_bytes)
            && has_split_headroom(flow, splits.bytes_per_s)
            && has_split_headroom(keys, splits.requests_per_s))
    }

    /// Returns the reason why the region cannot currently be merged with any neighbour.
    fn why_ineligible(&self, known: &RegionView) -> Option<Rejection> {
        let id = known.region.id;
        let settings = self.cluster.settings;
        let since_cut = known.split_at.map(|at| self.cluster.now.saturating_sub(at));
        let why_unfit = |store: StoreId| {
            let stats = self.cluster.view.stores.get(&store).map(|it| &it.stats);
            (self.cluster.why_not_up(store)).or_else(|| stats.and_then(why_ineligible))
        };
        if known.stats.size_bytes > settings.merge_size_max()
            || known.stats.keys > u64::from(settings.merge_keys_max)
        {
            Some(Rejection::NotSmall)
        } else if since_cut.is_some_and(|since| since < settings.split_merge_interval()) {
            Some(Rejection::RecentlySplit)
        } else if self.cluster.has_pinned_replica(known) {
            Some(Rejection::Pinned)
        } else if self.heat.is_hot(known) {
            Some(Rejection::Hot)
        } else if self.busy.contains(&id) || self.cluster.view.scatters.contains(id) {
            Some(Rejection::Busy)
        } else if !self.cluster.is_settled(known) {
            Some(Rejection::NotSettled)
        } else {
            known.region.peers.iter().find_map(|it| why_unfit(it.store))
        }
    }

    fn required_moves(
        &self,
        source: &RegionView,
        target: &RegionView,
    ) -> Vec<(tinykv_replica::Peer, StoreId)> {
        required_moves(&self.locations, &source.region, &target.region)
    }

    /// Returns the stores involved in a merge.
    fn involved_stores(&self, source: &RegionView, target: &RegionView) -> BTreeSet<StoreId> {
        let peers = source.region.peers.iter().chain(&target.region.peers);
        peers.map(|peer| peer.store).collect()
    }

    fn record_merge(&mut self, source: &RegionView, target: &RegionView) {
        for store in self.involved_stores(source, target) {
            *self.merges.entry(store).or_default() += merge_weight(source);
        }
    }

    fn is_full(&self, store: StoreId) -> bool {
        let merges = self.merges.get(&store).copied().unwrap_or_default();
        merges >= self.cluster.settings.merges_per_store_max as usize * MERGE_WEIGHT
    }
}

fn merge_weight(source: &RegionView) -> usize {
    if source.has_current_stats && source.stats.size_bytes < TINY_BYTES {
        1
    } else {
        MERGE_WEIGHT
    }
}

fn score_rejection(moves: usize) -> Rejection {
    Rejection::Score(i64::try_from(moves).unwrap_or(i64::MAX))
}
