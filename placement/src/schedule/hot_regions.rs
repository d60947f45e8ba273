//! Spreads hot regions, balancing stores by load instead of by region count.
//!
//! Every peer of a region executes its writes, but only the leader serves reads and replicates the
//! writes. Peers of hot regions are therefore moved by write load, and then leaders by total load.
//! They move one at a time from the most loaded store, and only if both stores end up at least a
//! tenth below that store's previous load. As a result no move is undone by the next, and a single
//! hot region stays in place. Balancing by count (`balance_regions`, `balance_leaders`) skips hot
//! regions, because it would undo these moves.
//!
//! Among the eligible regions, the one that best equalizes the two stores is moved.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::GroupId;
use tinykv_replica::{Peer, StoreId};

use super::cluster::Cluster;
use super::heat::HotThreshold;
use super::locations::Locations;
use super::reason::{Fact, Rejection, Rule};
use super::store_loads::{PendingAdditions, StoreLoad, StoreLoads, collect_decisions};
use super::{Action, Decision, Step};
use crate::view::RegionView;

/// Minimum load of a source store, in KiB per second.
const STORE_LOAD_MIN: u32 = 1_024;

/// A move must reduce the higher load of the two stores by at least a tenth.
const GAIN_DIVISOR: u32 = 10;

/// Plans at most `room` moves and transfers, skipping the regions in `planned`.
pub(super) fn spread(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    let heat = HotThreshold::new(cluster);
    let hot = cluster
        .view
        .regions
        .values()
        .filter(|region| heat.is_hot(region));
    let hot: Vec<&RegionView> = hot.filter(|region| cluster.is_settled(region)).collect();
    if hot.is_empty() {
        return Vec::new();
    }
    let planned = planned.iter().map(|decision| decision.region);
    let mut spreader = HotBalancer {
        cluster,
        hot,
        busy: planned.chain(cluster.view.operators.regions()).collect(),
        locations: Locations::new(cluster),
        additions: PendingAdditions::new(cluster),
        peers: store_loads(cluster, Kind::Peer),
        leaders: store_loads(cluster, Kind::Leader),
    };
    let max = cluster.settings.hot_limit as usize;
    collect_decisions(cluster, Rule::HotRegion, max, room, || {
        spreader
            .next(Kind::Peer)
            .or_else(|| spreader.next(Kind::Leader))
    })
}

/// The unit that is moved, which determines the load measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A peer, weighted by write load.
    Peer,
    /// A leader, weighted by read and write load.
    Leader,
}

impl Kind {
    /// Returns the load that the region's peer or leader puts on its store, in KiB per second.
    fn load(self, region: &RegionView, now: Duration) -> u32 {
        let flow = region.flow.at(now);
        let bytes = match self {
            Kind::Peer => flow.written.load(),
            Kind::Leader => flow.load(),
        };
        u32::try_from(bytes >> 10).unwrap_or(u32::MAX)
    }
}

/// Returns the load of each eligible store as it will be once the running operators finish.
fn store_loads(cluster: Cluster<'_>, kind: Kind) -> StoreLoads {
    let mut loads: BTreeMap<StoreId, u32> = BTreeMap::new();
    let mut add = |store: StoreId, load: u32| {
        let sum = loads.entry(store).or_default();
        *sum = sum.saturating_add(load);
    };
    for (id, region) in &cluster.view.regions {
        let operator = cluster
            .view
            .operators
            .get(id)
            .filter(|operator| operator.region == *id);
        let steps = operator
            .map(|operator| operator.remaining_steps())
            .unwrap_or_default();
        let load = kind.load(region, cluster.now);
        match kind {
            Kind::Leader => {
                let to = steps.iter().find_map(|step| match step {
                    Step::TransferLeader { to, .. } => Some(*to),
                    _ => None,
                });
                if let Some(store) = to.or(region.leader.map(|leader| leader.store)) {
                    add(store, load);
                }
            }
            Kind::Peer => {
                let leaves = |peer: &Peer| {
                    let gone = |step: &Step| matches!(step, Step::Remove { peer: id, .. } if *id == peer.id);
                    steps.iter().any(gone)
                };
                let peers = region.region.peers.iter().filter(|peer| !leaves(peer));
                let comes = steps.iter().filter_map(|step| match step {
                    Step::AddLearner { peer, store } if region.region.peer(*peer).is_none() => {
                        Some(*store)
                    }
                    _ => None,
                });
                for store in peers.map(|peer| peer.store).chain(comes) {
                    add(store, load);
                }
            }
        }
    }
    let mut scales = StoreLoads::new(cluster, |_| 0);
    for (store, load) in &mut scales.counts {
        *load = loads.get(store).copied().unwrap_or_default();
    }
    if kind == Kind::Leader {
        scales.exclude_evicted(cluster.view);
    }
    scales
}

struct HotBalancer<'a> {
    cluster: Cluster<'a>,
    /// The hot regions that are eligible for a move.
    hot: Vec<&'a RegionView>,
    /// Regions with a running operator or a planned decision.
    busy: BTreeSet<GroupId>,
    locations: Locations<'a>,
    additions: PendingAdditions<'a>,
    /// The write load of each store, in KiB per second.
    peers: StoreLoads,
    /// The read and write load of each store's leaders, in KiB per second.
    leaders: StoreLoads,
}

/// A candidate move: the source store, the target store, the region and its peer on the source.
type CandidateMove<'a> = (StoreLoad, StoreLoad, &'a RegionView, Peer);

impl<'a> HotBalancer<'a> {
    fn next(&mut self, kind: Kind) -> Option<Decision> {
        let scales = self.loads(kind);
        let pairs = scales.imbalanced_pairs(0).into_iter();
        let mut pairs = pairs.filter(|(from, _)| from.1 >= STORE_LOAD_MIN);
        let choice = pairs.find_map(|(from, to)| self.choose(kind, from, to))?;
        let decision = self.decide(kind, choice);
        let (from, to, region, _) = choice;
        let load = kind.load(region, self.cluster.now);
        let scales = match kind {
            Kind::Peer => &mut self.peers,
            Kind::Leader => &mut self.leaders,
        };
        for (store, moved) in [(from.0, from.1 - load), (to.0, to.1.saturating_add(load))] {
            scales.counts.insert(store, moved);
        }
        if kind == Kind::Peer {
            self.additions.add(to.0);
        }
        self.busy.insert(region.region.id);
        Some(decision)
    }

    fn loads(&self, kind: Kind) -> &StoreLoads {
        match kind {
            Kind::Peer => &self.peers,
            Kind::Leader => &self.leaders,
        }
    }

    /// Among the regions whose move gains enough, chooses the one that best equalizes the two
    /// stores.
    fn choose(&self, kind: Kind, from: StoreLoad, to: StoreLoad) -> Option<CandidateMove<'a>> {
        let worst = |region: &RegionView| {
            let load = kind.load(region, self.cluster.now);
            let left = from.1.checked_sub(load)?;
            let worst = left.max(to.1.saturating_add(load));
            (worst <= from.1 - from.1 / GAIN_DIVISOR && worst < from.1).then_some(worst)
        };
        let fit = self.hot.iter().filter_map(|region| {
            let peer = self.movable_peer(kind, region, from.0, to.0)?;
            Some((worst(region)?, region.region.id, *region, peer))
        });
        let (_, _, region, peer) = fit.min_by_key(|(worst, id, _, _)| (*worst, *id))?;
        Some((from, to, region, peer))
    }

    /// Returns the region's peer on `from`, if that peer or its leadership can move to `to`.
    fn movable_peer(
        &self,
        kind: Kind,
        region: &RegionView,
        from: StoreId,
        to: StoreId,
    ) -> Option<Peer> {
        if self.busy.contains(&region.region.id) {
            return None;
        }
        let peer = region.region.peer_on(from)?;
        let there = region.region.peer_on(to);
        let can_go = match kind {
            Kind::Leader => {
                let leads = region.leader.is_some_and(|leader| leader.id == peer.id);
                let led = self.cluster.now.saturating_sub(region.leader_since);
                let follows = |peer| self.cluster.is_healthy(region, peer);
                leads && led >= self.cluster.settings.leader_settle() && there.is_some_and(follows)
            }
            Kind::Peer => {
                there.is_none()
                    && !self.cluster.is_avoided(region.region.id, to)
                    && !self.additions.is_at_limit(to)
                    && !self.locations.is_closer(region, peer, to)
            }
        };
        can_go.then_some(peer)
    }

    fn decide(&self, kind: Kind, (from, to, region, peer): CandidateMove<'_>) -> Decision {
        let losers = self
            .loads(kind)
            .rejected_stores(from.0, to.0, |store, load| {
                match (kind, region.region.peer_on(store)) {
                    (Kind::Peer, Some(_)) => Rejection::HasPeer,
                    (Kind::Leader, None) => Rejection::NotCaughtUp,
                    (Kind::Peer, None) if self.locations.is_closer(region, peer, store) => {
                        Rejection::Isolation
                    }
                    _ => Rejection::Score(i64::from(load)),
                }
            });
        let facts = [
            ("from store", from.0.0),
            ("KiB/s there", u64::from(from.1)),
            ("KiB/s at the target", u64::from(to.1)),
            (
                "KiB/s of the region",
                u64::from(kind.load(region, self.cluster.now)),
            ),
        ];
        let action = match kind {
            Kind::Peer => Action::ReplaceReplica {
                old: peer.id,
                from: from.0,
                to: to.0,
            },
            Kind::Leader => Action::TransferLeader {
                from: from.0,
                to: to.0,
            },
        };
        Decision::new(
            region,
            action,
            Rule::HotRegion,
            Fact::list(facts),
            to,
            losers,
        )
    }
}
