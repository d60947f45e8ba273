//! Spreads hot regions, balancing stores by load instead of by region count.
//!
//! A store's load is the sum of its peers' [`Work`](crate::view::Work). Stores above the average give
//! load away, the busiest first: by a leader transfer if possible, and otherwise by moving a peer,
//! which keeps its leadership. The move that best equalizes the two stores is chosen.
//!
//! The target must stay a tenth below the source's previous load. Every move therefore lowers the sum
//! of the squared loads, so moves end, noise does not reverse them, and a single hot region stays in
//! place. Balancing by count (`balance_regions`, `balance_leaders`) skips hot peers.
//!
//! A round examines each hot peer once, and those of a source again after each decision. It tries a
//! bounded number of targets for each.

pub(super) mod splits;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::GroupId;
use tinykv_replica::{Peer, StoreId};

use super::additions::PendingAdditions;
use super::cluster::Cluster;
use super::heat::HotThreshold;
use super::locations::Locations;
use super::reason::{Fact, Rejection, Rule};
use super::store_loads::{StoreLoad, StoreLoads, collect_decisions};
use super::{Action, Decision, Step};
use crate::view::{Purpose, RegionView};

/// Time for which a region must have had load before it is moved.
const SUSTAINED_MIN: Duration = Duration::from_secs(5);

/// The target must stay below the source's load by that load divided by this.
const MARGIN_DIVISOR: u32 = 10;

/// A peer is offered to this many of the least loaded stores, and to as many others.
const TARGETS_MAX: usize = 16;

/// Plans at most `room` moves and transfers, skipping the regions in `planned`.
pub(super) fn spread(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    let heat = HotThreshold::new(cluster);
    if !heat.is_active() {
        return Vec::new();
    }
    let mut sources: BTreeMap<StoreId, Vec<_>> = BTreeMap::new();
    for region in cluster.window_and(cluster.view.regions.busiest()) {
        if heat.is_hot(region)
            && region.flow.work(cluster.now).sustained_for >= SUSTAINED_MIN
            && cluster.is_settled(region)
        {
            for peer in region.voters().filter(|it| heat.is_hot_peer(region, *it)) {
                sources.entry(peer.store).or_default().push((region, peer));
            }
        }
    }
    if sources.is_empty() {
        return Vec::new();
    }
    let mut balancer = HotBalancer {
        cluster,
        sources,
        busy: planned.iter().map(|decision| decision.region).collect(),
        locations: Locations::new(cluster),
        additions: PendingAdditions::new(cluster, planned, Purpose::Balance),
        loads: store_loads(cluster),
    };
    let max = cluster.settings.hot_limit as usize;
    collect_decisions(cluster, Rule::HotRegion, max, room, || balancer.next())
}

/// Returns the load of each eligible store as it will be once the running operators finish.
fn store_loads(cluster: Cluster<'_>) -> StoreLoads {
    let mut loads = StoreLoads::from_counts(cluster, &BTreeMap::new(), |_| 0);
    for (store, load) in &mut loads.counts {
        *load = u32::try_from(cluster.view.regions.store_work_kib(*store)).unwrap_or(u32::MAX);
    }
    for (id, operator) in cluster.view.operators.iter() {
        let Some(region) = cluster.view.regions.get(id) else {
            continue;
        };
        let [leading, following] = region.flow.last_work().kib();
        let mut change = |stores: &[StoreId], leader, by: fn(u32, u32) -> u32| {
            for store in stores {
                if let Some(load) = loads.counts.get_mut(store) {
                    let leads = leader == Some(*store);
                    *load = by(*load, if leads { leading } else { following });
                }
            }
        };
        let mut leader = region.leader.map(|it| it.store);
        let mut stores = Vec::from_iter(region.region.peers.iter().map(|it| it.store));
        change(&stores, leader, u32::saturating_sub);
        for step in operator.remaining_steps() {
            match step {
                Step::AddLearner { store, .. } if !stores.contains(store) => stores.push(*store),
                Step::Remove { store, .. } => stores.retain(|it| it != store),
                Step::TransferLeader { to, .. } => leader = Some(*to),
                _ => {}
            }
        }
        change(&stores, leader, u32::saturating_add);
    }
    loads
}

/// Returns the average load. Unlike counts, loads can add up to more than 32 bits.
fn average_load(loads: &StoreLoads) -> u64 {
    let total: u64 = loads.counts.values().copied().map(u64::from).sum();
    total / loads.counts.len().max(1) as u64
}

struct HotBalancer<'a> {
    cluster: Cluster<'a>,
    /// The movable hot peers of each store. A store is removed once it has no useful move.
    sources: BTreeMap<StoreId, Vec<(&'a RegionView, Peer)>>,
    /// Regions with a planned decision.
    busy: BTreeSet<GroupId>,
    locations: Locations<'a>,
    additions: PendingAdditions<'a>,
    /// The load of each store, in KiB per second.
    loads: StoreLoads,
}

/// A move of a peer, or only of its leadership if the target has a peer of the region.
#[derive(Clone, Copy)]
struct Move<'a> {
    region: &'a RegionView,
    peer: Peer,
    from: StoreLoad,
    to: StoreLoad,
}

impl Move<'_> {
    fn is_transfer(&self) -> bool {
        self.region.region.peer_on(self.to.store).is_some()
    }

    fn moves_leader(&self) -> bool {
        self.region.leader.is_some_and(|it| it.id == self.peer.id)
    }

    /// Returns the load that passes from the source to the target.
    fn load(&self, now: Duration) -> u32 {
        let [leading, following] = self.region.flow.work(now).kib();
        match (self.moves_leader(), self.is_transfer()) {
            (true, true) => leading - following,
            (true, false) => leading,
            (false, _) => following,
        }
    }

    /// Returns the loads of the source and the target after the move.
    fn loads_after(&self, now: Duration) -> [u32; 2] {
        let load = self.load(now);
        [
            self.from.load.saturating_sub(load),
            self.to.load.saturating_add(load),
        ]
    }

    /// Returns half of the decrease in the sum of the squared loads, if the move keeps the margin.
    fn gain(&self, now: Duration) -> Option<u64> {
        let [_, target] = self.loads_after(now);
        let margin = self.from.load.saturating_sub(target);
        let gain = u64::from(margin) * u64::from(self.load(now));
        (margin > self.from.load / MARGIN_DIVISOR).then_some(gain)
    }
}

impl<'a> HotBalancer<'a> {
    fn next(&mut self) -> Option<Decision> {
        let mut stores = self.loads.to_vec();
        stores.sort_by_key(|it| it.load);
        let (average, targets) = (average_load(&self.loads), self.targets(&stores));
        stores.retain(|it| u64::from(it.load) > average);
        let chosen = stores.into_iter().rev().find_map(|from| {
            let chosen = self.choose(from, &targets);
            if chosen.is_none() {
                self.sources.remove(&from.store);
            }
            chosen
        })?;
        let decision = self.decide(chosen);
        let [source, target] = chosen.loads_after(self.cluster.now);
        self.loads
            .counts
            .extend([(chosen.from.store, source), (chosen.to.store, target)]);
        if !chosen.is_transfer() {
            self.additions.add(chosen.to.store, chosen.region);
        }
        self.busy.insert(decision.region);
        Some(decision)
    }

    /// Selects the targets for peers from stores in ascending order of load. Labels may rule out the
    /// least loaded ones, so the others take turns from second to second.
    fn targets(&self, stores: &[StoreLoad]) -> Vec<StoreLoad> {
        let (least, others) = stores.split_at(stores.len().min(TARGETS_MAX));
        let stride = others.len().div_ceil(TARGETS_MAX).max(1);
        let turn = self.cluster.now.as_secs() as usize % stride;
        let others = others.iter().skip(turn).step_by(stride);
        least.iter().chain(others).copied().collect()
    }

    /// Chooses the best transfer from a store or, if there is none, the best move of a peer.
    fn choose(&self, from: StoreLoad, targets: &[StoreLoad]) -> Option<Move<'a>> {
        let peers = self.sources.get(&from.store)?.iter().copied();
        let peers = peers.filter(|(region, _)| !self.busy.contains(&region.region.id));
        let moves = peers.flat_map(|(region, peer)| {
            let voters = region.voters();
            let voters = voters.filter_map(|it| self.loads.get(it.store));
            let stores = voters.chain(targets.iter().copied());
            stores.map(move |to| Move {
                region,
                peer,
                from,
                to,
            })
        });
        let (now, settle) = (self.cluster.now, self.cluster.settings.leader_settle());
        let mut best = None;
        for it in moves {
            let Some(gain) = it.gain(now) else { continue };
            let rank = (it.is_transfer(), gain);
            if best.is_none_or(|(best, _)| rank > best)
                && now.saturating_sub(it.region.leader_since) >= settle
                && self.why_rejected(it).is_none()
            {
                best = Some((rank, it));
            }
        }
        best.map(|(_, it)| it)
    }

    /// Returns the reason why the target cannot take the peer or its leadership, whatever its load.
    fn why_rejected(&self, it: Move<'_>) -> Option<Rejection> {
        let (region, to) = (it.region, it.to.store);
        if it.moves_leader() && self.cluster.view.evicted.contains(&to) {
            Some(Rejection::Evicted)
        } else if (it.moves_leader() && !self.cluster.rule_allows_leader(region, to))
            || (!it.is_transfer() && !self.cluster.rule_allows_move(region, it.peer, to))
        {
            Some(Rejection::PlacementRule)
        } else if (it.moves_leader() && self.cluster.pinned_leader(region).is_some())
            || (!it.is_transfer() && self.cluster.is_pinned(region, it.peer.store))
        {
            Some(Rejection::Pinned)
        } else if it.is_transfer() {
            (!it.moves_leader()).then_some(Rejection::HasPeer)
        } else if self.cluster.is_avoided(region.region.id, to) {
            Some(Rejection::Avoided)
        } else if self.locations.is_closer(region, it.peer, to) {
            Some(Rejection::Isolation)
        } else {
            self.additions.why_refused(to, region)
        }
    }

    fn decide(&self, chosen: Move<'_>) -> Decision {
        let (from, to) = (chosen.from.store, chosen.to.store);
        let losers = self.loads.rejected_stores(from, to, |store, load| {
            let to = StoreLoad::new(store, load);
            self.why_rejected(Move { to, ..chosen })
                .unwrap_or(Rejection::Score(i64::from(load)))
        });
        let facts = Fact::list([
            ("from store", from.0),
            ("KiB/s there", u64::from(chosen.from.load)),
            ("KiB/s at the target", u64::from(chosen.to.load)),
            (
                "KiB/s of the region",
                u64::from(chosen.load(self.cluster.now)),
            ),
        ]);
        let old = chosen.peer.id;
        let action = if chosen.is_transfer() {
            Action::TransferLeader { from, to }
        } else {
            Action::ReplaceReplica { old, from, to }
        };
        Decision::new(
            chosen.region,
            action,
            Rule::HotRegion,
            facts,
            chosen.to,
            losers,
        )
    }
}
