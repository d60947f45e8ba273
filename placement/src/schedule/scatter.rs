//! Scatters a set of regions: spreads their peers and their leaders evenly over the stores,
//! ignoring all other regions.
//!
//! An administrator requests this before or after a bulk load, because adjacent regions often share
//! their stores and their leader's store. Peers move first, from the store with the most peers of
//! the set to those with the fewest, and then leaders. A move happens only while two stores differ
//! by more than one, and never brings a replica closer to the others. A region gets at most
//! [`SCATTERS_MAX`] operators, so scattering ends regardless of other activity.
//!
//! One region is as even as it can be. Regions that are named one at a time therefore form a *series*,
//! and each is placed so that the series is even.

mod requests;
mod status;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::GroupId;
use tinykv_replica::{Peer, StoreId};

use super::additions::PendingAdditions;
use super::cluster::Cluster;
use super::locations::Locations;
use super::reason::{Fact, RejectedStore, Rejection, Rule};
use super::store_loads::{StoreLoad, StoreLoads, collect_decisions};
use super::{Action, Decision, TINY_BYTES};
use crate::state::StoreLifecycle;
use crate::view::{Counts, Purpose, RegionView, StoreState};
use requests::Scatter;

pub use requests::{SCATTERS_MAX, ScatterProgress, Scatters};

/// Maximum number of concurrent scatter moves and transfers for each 16 stores. The rest of the limit on
/// all operators remains for other rules.
const OPERATORS_MAX: usize = 56;

/// Maximum number of those operators whose regions are not tiny.
const LARGE_OPERATORS_MAX: usize = 8;

/// A tiny region moves in about a second. An operator that takes this long shows that the cluster is
/// overloaded, and no region counts as tiny meanwhile.
const TINY_TIME_MAX: Duration = Duration::from_secs(5);

/// The tolerated difference between two stores.
const TOLERANCE: u32 = 1;

/// Plans at most `room` moves and transfers, skipping the regions in `planned`.
pub(super) fn scatter(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    let mut decisions = Vec::new();
    for scatter in cluster.view.scatters.running() {
        let planned = [planned, &decisions[..]].concat();
        let mut scatterer = None;
        let next = || {
            let new = || Scatterer::new(cluster, scatter, &planned);
            scatterer.get_or_insert_with(new).next()
        };
        let max = OPERATORS_MAX.saturating_sub(decisions.len());
        let more = collect_decisions(cluster, Rule::Scatter, max, room - decisions.len(), next);
        decisions.extend(more);
    }
    decisions
}

struct Scatterer<'a> {
    cluster: Cluster<'a>,
    scatter: &'a Scatter,
    locations: Locations<'a>,
    /// Number of the set's peers on each store that stays in the cluster and is not down.
    peers: StoreLoads,
    /// Number of the set's leaders on each of those stores that is not evicted.
    leaders: StoreLoads,
    /// The stores that cannot take part at the moment, each with its reason.
    unready: BTreeMap<StoreId, Rejection>,
    additions: PendingAdditions<'a>,
    /// The regions of the scatter, those with the fewest operators so far first. Neighbours thus end up
    /// on different stores.
    regions: Vec<&'a RegionView>,
    /// The same regions, by the stores of their peers.
    by_store: BTreeMap<StoreId, Vec<&'a RegionView>>,
    /// Regions that already have a decision in this plan.
    busy: BTreeSet<GroupId>,
    /// Number of further operators that regions may get unless they are tiny.
    large_left: usize,
    /// The size below which a region counts as tiny.
    tiny_bytes: u64,
    /// Whether a peer is moving. Leaders wait for that, because a move can change the leader.
    is_moving_peers: bool,
    /// Number of `regions` that have been examined for a transfer.
    examined: usize,
}

impl<'a> Scatterer<'a> {
    fn new(cluster: Cluster<'a>, scatter: &'a Scatter, planned: &[Decision]) -> Scatterer<'a> {
        let view = cluster.view;
        let counted = view.scatters.counted(scatter);
        let held = view.store_counts_for(counted.iter().filter_map(|id| view.regions.get(id)));
        let mut peers = suitable_stores(cluster, &held, |held| held.regions);
        let mut leaders = suitable_stores(cluster, &held, |held| held.leaders);
        leaders.exclude_evicted(view);
        for (id, operator) in view.operators.iter().filter(|it| counted.contains(it.0)) {
            peers.apply_peer_steps(view, *id, operator.remaining_steps());
            leaders.apply_leader_steps(view, *id, operator.remaining_steps());
        }
        let unready = StoreLoads::from_counts(cluster, &held, |_| 0).excluded;
        let is_overloaded = view.operators.values().any(|it| {
            it.reason.rule == Rule::Scatter
                && it.bytes < TINY_BYTES
                && cluster.now >= it.began_at + TINY_TIME_MAX
        });
        let tiny_bytes = if is_overloaded { 0 } else { TINY_BYTES };
        let is_tiny = |region: &RegionView| region.stats.size_bytes < tiny_bytes;
        let running = view.operators.progressing(cluster.now);
        let running = running.map(|it| (it.region, it.reason.rule));
        let large = running
            .chain(planned.iter().map(|it| (it.region, it.reason.rule)))
            .filter(|(id, rule)| {
                *rule == Rule::Scatter && !view.regions.get(id).is_some_and(is_tiny)
            });
        let mut scatterer = Scatterer {
            cluster,
            scatter,
            locations: Locations::new(cluster),
            peers,
            leaders,
            unready: unready.iter().map(|it| (it.store, it.why)).collect(),
            additions: PendingAdditions::new(cluster, planned, Purpose::Balance),
            regions: Vec::from_iter(scatter.budgets.keys().filter_map(|id| view.regions.get(id))),
            by_store: BTreeMap::new(),
            busy: planned.iter().map(|decision| decision.region).collect(),
            large_left: cluster
                .scale(LARGE_OPERATORS_MAX)
                .saturating_sub(large.count()),
            tiny_bytes,
            is_moving_peers: (scatter.operators(view))
                .any(|it| matches!(it.action, Action::ReplaceReplica { .. })),
            examined: 0,
        };
        scatterer.collect_candidates();
        scatterer
    }

    fn collect_candidates(&mut self) {
        let budgets = &self.scatter.budgets;
        self.regions
            .sort_by_cached_key(|it| Reverse(budgets[&it.region.id]));
        for region in self.regions.iter().copied() {
            for peer in region.voters() {
                self.by_store.entry(peer.store).or_default().push(region);
            }
        }
    }

    fn next(&mut self) -> Option<Decision> {
        let decision = self.next_move().or_else(|| self.next_transfer())?;
        self.busy.insert(decision.region);
        self.large_left -= usize::from(!self.is_tiny(&self.cluster.view.regions[&decision.region]));
        Some(decision)
    }

    /// Returns the next peer move that spreads the set more evenly, if any.
    fn next_move(&mut self) -> Option<Decision> {
        let is_ready = |it: &StoreLoad| !self.unready.contains_key(&it.store);
        let (from, to, (region, peer)) = self
            .peers
            .imbalanced_pairs(TOLERANCE, self.cluster.view.patrol)
            .into_iter()
            .filter(|(from, to)| {
                is_ready(from) && is_ready(to) && !self.additions.is_at_limit(to.store)
            })
            .find_map(|(from, to)| Some((from, to, self.find_movable(from.store, to.store)?)))?;
        let losers = self
            .peers
            .rejected_stores(from.store, to.store, |store, held| {
                let why = self.why_not_move(region, peer, store);
                why.unwrap_or(Rejection::Score(i64::from(held)))
            });
        self.is_moving_peers = true;
        self.additions.add_scattered(to.store, region);
        self.peers.remove(from.store);
        self.peers.add(to.store);
        let action = Action::ReplaceReplica {
            old: peer.id,
            from: from.store,
            to: to.store,
        };
        let names = ["peers of the set there", "peers of the set at the target"];
        Some(decision(region, action, from, to, names, losers))
    }

    /// Returns the next leader transfer that spreads the set more evenly, if any.
    fn next_transfer(&mut self) -> Option<Decision> {
        if self.is_moving_peers {
            return None;
        }
        let (region, from, to) = loop {
            let region = *self.regions.get(self.examined)?;
            self.examined += 1;
            if let Some((from, to)) = self.find_transfer(region) {
                break (region, from, to);
            }
        };
        let losers = self
            .leaders
            .rejected_stores(from.store, to.store, |store, led| {
                let why = self.why_not_lead(region, store);
                why.unwrap_or(Rejection::Score(i64::from(led)))
            });
        self.leaders.remove(from.store);
        self.leaders.add(to.store);
        let action = Action::TransferLeader {
            from: from.store,
            to: to.store,
        };
        let names = [
            "leaders of the set there",
            "leaders of the set at the target",
        ];
        Some(decision(region, action, from, to, names, losers))
    }

    fn find_movable(&self, from: StoreId, to: StoreId) -> Option<(&'a RegionView, Peer)> {
        let mut regions = self.by_store.get(&from)?.iter();
        regions.find_map(|region| {
            let peer = region.region.peer_on(from)?;
            let fits = region.region.peer_on(to).is_none()
                && self.is_free(region)
                && self.why_not_move(region, peer, to).is_none();
            fits.then_some((*region, peer))
        })
    }

    /// Returns the leader's store, and the voter's store with the fewest leaders that should take over.
    fn find_transfer(&self, region: &RegionView) -> Option<(StoreLoad, StoreLoad)> {
        let from = self.leaders.get(region.leader?.store)?;
        let targets = region.voters().filter(|it| {
            is_uneven(&self.leaders, from.store, it.store)
                && self.why_not_lead(region, it.store).is_none()
        });
        let targets = targets.filter_map(|it| self.leaders.get(it.store));
        let to = targets.min_by_key(|it| (it.load, it.store))?;
        (!self.unready.contains_key(&from.store) && self.is_free(region)).then_some((from, to))
    }

    fn is_tiny(&self, region: &RegionView) -> bool {
        region.stats.size_bytes < self.tiny_bytes
    }

    /// Returns whether the region may get an operator now.
    fn is_free(&self, region: &RegionView) -> bool {
        !self.busy.contains(&region.region.id)
            && self.scatter.budgets[&region.region.id] > 0
            && (self.large_left > 0 || self.is_tiny(region))
            && self.cluster.is_settled(region)
    }

    /// Returns the reason why the peer cannot move to a store. Lasting reasons come first.
    fn why_not_move(&self, region: &RegionView, peer: Peer, to: StoreId) -> Option<Rejection> {
        if region.region.peer_on(to).is_some() {
            Some(Rejection::HasPeer)
        } else if self.locations.is_closer(region, peer, to) {
            Some(Rejection::Isolation)
        } else {
            let is_avoided = || self.cluster.is_avoided(region.region.id, to);
            (self.cluster.why_not_move(region, peer, to))
                .or_else(|| self.unready.get(&to).copied())
                .or_else(|| self.additions.why_refused(to, region))
                .or_else(|| is_avoided().then_some(Rejection::Avoided))
        }
    }

    fn why_not_lead(&self, region: &RegionView, to: StoreId) -> Option<Rejection> {
        (self.cluster.why_not_lead(region, to)).or_else(|| self.unready.get(&to).copied())
    }
}

/// Returns the counts of the stores that a scatter must use, even if they are briefly silent or busy.
fn suitable_stores(
    cluster: Cluster<'_>,
    held: &BTreeMap<StoreId, Counts>,
    count: impl Fn(&Counts) -> u32,
) -> StoreLoads {
    let mut loads = StoreLoads::from_counts(cluster, held, &count);
    let unready = loads.excluded.extract_if(.., |it| {
        cluster.view.stores[&it.store].record.life == StoreLifecycle::Serving
            && cluster.state(it.store) != StoreState::Down
    });
    (loads.counts).extend(unready.map(|it| (it.store, count(&held[&it.store]))));
    loads
}

/// Returns whether a move between two stores would make their counts more even.
fn is_uneven(loads: &StoreLoads, from: StoreId, to: StoreId) -> bool {
    let counts = loads.get(from).zip(loads.get(to));
    counts.is_some_and(|(from, to)| from.load.saturating_sub(to.load) > TOLERANCE)
}

fn decision(
    region: &RegionView,
    action: Action,
    from: StoreLoad,
    to: StoreLoad,
    [there, at_target]: [&'static str; 2],
    losers: Vec<RejectedStore>,
) -> Decision {
    let facts = [
        ("from store", from.store.0),
        (there, u64::from(from.load)),
        (at_target, u64::from(to.load)),
        ("difference left alone", u64::from(TOLERANCE)),
    ];
    Decision::new(region, action, Rule::Scatter, Fact::list(facts), to, losers)
}
