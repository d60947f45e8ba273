//! Scatters a set of regions: spreads their peers and their leaders evenly over the stores,
//! ignoring all other regions.
//!
//! An administrator requests this before or after a bulk load, because adjacent regions often share
//! their stores and their leader's store. Peers move first, from the store with the most peers of
//! the set to those with the fewest, and then leaders. A move happens only while two stores differ
//! by more than one, and never brings a replica closer to the others. A region gets at most
//! [`SCATTERS_MAX`] operators, so scattering ends regardless of other activity.

use std::collections::{BTreeMap, BTreeSet};

use tinykv_raft::GroupId;
use tinykv_replica::{Peer, StoreId};

use super::additions::PendingAdditions;
use super::cluster::Cluster;
use super::locations::Locations;
use super::reason::{Fact, RejectedStore, Rejection, Rule};
use super::store_loads::{StoreLoad, StoreLoads, Transfers, collect_decisions};
use super::{Action, Decision};
use crate::view::{Purpose, RegionView};

/// Maximum number of operators per region for one scatter request.
pub const SCATTERS_MAX: u32 = 8;

/// Maximum number of concurrent scatter moves and transfers for each 16 stores.
const OPERATORS_MAX: usize = 8;

/// The tolerated difference between two stores.
const TOLERANCE: u32 = 1;

/// Plans at most `room` moves and transfers, skipping the regions in `planned`.
pub(super) fn scatter(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    if cluster.view.scattering.is_empty() {
        return Vec::new();
    }
    let mut scatterer = Scatterer::new(cluster, planned);
    collect_decisions(cluster, Rule::Scatter, OPERATORS_MAX, room, || {
        scatterer.next_move().or_else(|| scatterer.next_transfer())
    })
}

struct Scatterer<'a> {
    cluster: Cluster<'a>,
    locations: Locations<'a>,
    /// Number of the set's peers per store.
    peers: StoreLoads,
    /// Number of the set's leaders per store.
    leaders: StoreLoads,
    additions: PendingAdditions<'a>,
    /// The regions of the set that are eligible for a move, by the stores of their peers.
    free: BTreeMap<StoreId, Vec<&'a RegionView>>,
    transfers: Transfers<'a>,
    /// Regions that already have a decision in this plan.
    busy: BTreeSet<GroupId>,
}

impl<'a> Scatterer<'a> {
    fn new(cluster: Cluster<'a>, planned: &[Decision]) -> Scatterer<'a> {
        let set = || {
            let ids = cluster.view.scattering.keys();
            ids.filter_map(|id| cluster.view.regions.get(id))
        };
        let held = cluster.view.store_counts_for(set());
        let mut peers = StoreLoads::from_counts(cluster, &held, |held| held.regions);
        let mut leaders = StoreLoads::from_counts(cluster, &held, |held| held.leaders);
        leaders.exclude_evicted(cluster.view);
        for (id, operator) in cluster.view.operators.iter() {
            if cluster.view.scattering.contains_key(id) {
                peers.apply_peer_steps(cluster.view, *id, operator.remaining_steps());
                leaders.apply_leader_steps(cluster.view, *id, operator.remaining_steps());
            }
        }
        let settled = || set().filter(|region| cluster.is_settled(region));
        let mut free = BTreeMap::<_, Vec<_>>::new();
        for region in settled() {
            region
                .voters()
                .for_each(|it| free.entry(it.store).or_default().push(region));
        }
        Scatterer {
            cluster,
            transfers: leaders.transfers(cluster, settled()),
            locations: Locations::new(cluster),
            peers,
            leaders,
            additions: PendingAdditions::new(cluster, planned, Purpose::Balance),
            free,
            busy: planned.iter().map(|decision| decision.region).collect(),
        }
    }

    /// Returns the next peer move that spreads the set more evenly, if any.
    fn next_move(&mut self) -> Option<Decision> {
        let (from, to, (region, peer)) = self
            .peers
            .imbalanced_pairs(TOLERANCE, self.cluster.view.patrol)
            .into_iter()
            .filter(|(_, to)| !self.additions.is_at_limit(to.store))
            .find_map(|(from, to)| Some((from, to, self.find_movable(from.store, to.store)?)))?;
        self.busy.insert(region.region.id);
        self.additions.add(to.store, region);
        self.peers.remove(from.store);
        self.peers.add(to.store);
        let losers = self
            .peers
            .rejected_stores(from.store, to.store, |store, held| {
                match region.region.peer_on(store) {
                    Some(_) => Rejection::HasPeer,
                    None if !self.cluster.rule_allows_move(region, peer, store) => {
                        Rejection::PlacementRule
                    }
                    None if self.is_closer(region, peer, store) => Rejection::Isolation,
                    None => Rejection::Score(i64::from(held)),
                }
            });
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
        let (from, to, region) =
            self.leaders
                .best_transfer(&self.transfers, TOLERANCE, &self.busy)?;
        self.busy.insert(region.region.id);
        self.leaders.remove(from.store);
        self.leaders.add(to.store);
        let losers = self
            .leaders
            .rejected_stores(from.store, to.store, |store, led| {
                match self.cluster.may_lead(region, store) {
                    true if !self.cluster.rule_allows_leader(region, store) => {
                        Rejection::PlacementRule
                    }
                    true => Rejection::Score(i64::from(led)),
                    false => Rejection::NotCaughtUp,
                }
            });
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
        let mut free = self.free.get(&from)?.iter();
        free.find_map(|region| {
            let peer = region.region.peer_on(from)?;
            let fits = !self.busy.contains(&region.region.id)
                && region.region.peer_on(to).is_none()
                && !self.cluster.is_avoided(region.region.id, to)
                && self.cluster.rule_allows_move(region, peer, to)
                && self.additions.fits(to, region)
                && !self.is_closer(region, peer, to);
            fits.then_some((*region, peer))
        })
    }

    fn is_closer(&self, region: &RegionView, peer: Peer, to: StoreId) -> bool {
        self.locations.is_closer(region, peer, to)
    }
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
