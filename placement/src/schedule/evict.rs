//! Moves leaders off evicted stores, for example before maintenance or while a machine is slow. It
//! also moves them off a store whose disk is stalled or full, because its regions cannot accept
//! writes, and off one that lacks processor time. Leaders stay if the other stores are in the same state.
//!
//! Each region led from such a store gets a new leader: the caught-up voter on the store with the
//! fewest leaders, among the preferred stores if possible.
//! A peer that later wins an election on such a store transfers leadership again.
//! Peers do not move.

use std::collections::BTreeSet;
use std::time::Duration;

use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use super::ClusterModel;
use super::cluster::Cluster;
use super::reason::{Fact, RejectedStore, Rejection, Rule};
use super::store_loads::{StoreLoad, StoreLoads, collect_decisions};
use super::{Action, Decision, WINDOW_REGIONS};
use crate::state::Settings;
use crate::view::RegionView;

/// Maximum number of messages about obstacles to an eviction.
const BLOCKED_MAX: usize = 5;

/// Plans at most `room` leader transfers, skipping the regions in `planned`.
pub(super) fn plan(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    let mut stores = cluster.view.stores.keys();
    if !stores.any(|store| must_evict_leaders(cluster.view, *store)) {
        return Vec::new();
    }
    let planned: BTreeSet<GroupId> = planned.iter().map(|decision| decision.region).collect();
    let mut evictor = Evictor::new(cluster);
    let must_evict = |store| must_evict_leaders(cluster.view, store);
    let is_led_there = |region: &&RegionView| region.leader.is_some_and(|it| must_evict(it.store));
    let urgent = cluster
        .regions_on(must_evict)
        .take(WINDOW_REGIONS)
        .filter(is_led_there);
    let mut regions =
        cluster.limit_searches(cluster.window_and(urgent).into_iter().filter(is_led_there));
    let max = cluster.settings.transfers_max as usize;
    collect_decisions(cluster, Rule::EvictLeaders, max, room, || {
        regions.find_map(|region| {
            let busy = planned.contains(&region.region.id);
            let free = !busy && !cluster.view.operators.contains_key(&region.region.id);
            free.then(|| evictor.next(region)).flatten()
        })
    })
}

pub(super) fn must_evict_leaders(view: &ClusterModel, store: StoreId) -> bool {
    let known = view.stores.get(&store);
    view.evicted.contains(&store)
        || known
            .is_some_and(|known| known.stats.cannot_write() || known.starvation.delay_us.is_some())
}

/// Returns the first few reasons why leaders cannot leave the store, one sentence each.
pub fn eviction_blockers(
    view: &ClusterModel,
    settings: &Settings,
    store: StoreId,
    now: Duration,
) -> Vec<String> {
    let evictor = Evictor::new(Cluster::new(view, settings, now));
    let led = view.regions.on_store(store).filter(|region| {
        region.leader.is_some_and(|leader| leader.store == store)
            && !view.operators.contains_key(&region.region.id)
    });
    evictor
        .cluster
        .limit_searches(led)
        .filter_map(|region| evictor.blocker(region))
        .take(BLOCKED_MAX)
        .collect()
}

struct Evictor<'a> {
    cluster: Cluster<'a>,
    /// Number of leaders on each store that is allowed to lead.
    loads: StoreLoads,
}

impl<'a> Evictor<'a> {
    fn new(cluster: Cluster<'a>) -> Evictor<'a> {
        Evictor {
            cluster,
            loads: StoreLoads::from_leader_counts(cluster),
        }
    }

    /// Returns a transfer if the region's leader must leave its store and has a successor.
    fn next(&mut self, region: &RegionView) -> Option<Decision> {
        let from = region.leader?.store;
        if region.is_joint() || !must_evict_leaders(self.cluster.view, from) {
            return None;
        }
        let (successor, losers) = self.choose_successor(region);
        let (leaders, to) = successor?;
        self.loads.add(to);
        let action = Action::TransferLeader { from, to };
        Some(Decision::new(
            region,
            action,
            Rule::EvictLeaders,
            self.facts(from),
            StoreLoad::new(to, leaders),
            losers,
        ))
    }

    fn facts(&self, from: StoreId) -> Vec<Fact> {
        let view = self.cluster.view;
        let name = match view.stores.get(&from) {
            _ if view.evicted.contains(&from) => "from store",
            Some(known) if known.stats.is_out_of_space => "out of space: store",
            Some(known) if known.stats.stalled_ms.is_none() => "short of processor time: store",
            _ => "stalled: store",
        };
        Fact::list([(name, from.0)])
    }

    /// Returns the best successor store with its leader count, and the rejected stores.
    fn choose_successor(
        &self,
        region: &RegionView,
    ) -> (Option<(u32, StoreId)>, Vec<RejectedStore>) {
        let mut losers = self.loads.excluded.clone();
        let mut fit = Vec::new();
        for (store, leaders) in &self.loads.counts {
            let is_avoided = self.cluster.is_avoided(region.region.id, *store);
            let rank = (is_avoided, !self.cluster.is_preferred(region, *store));
            match self.cluster.why_cannot_lead(region, *store) {
                None => fit.push((rank, *leaders, *store)),
                Some(why) => losers.push(RejectedStore { store: *store, why }),
            }
        }
        fit.sort_unstable();
        let Some(&(best_rank, leaders, best)) = fit.first() else {
            return (None, losers);
        };
        losers.extend(
            fit[1..]
                .iter()
                .map(|&(rank, leaders, store)| RejectedStore {
                    store,
                    why: match rank {
                        _ if rank == best_rank => Rejection::Score(i64::from(leaders)),
                        (true, _) if !best_rank.0 => Rejection::Avoided,
                        _ => Rejection::PlacementRule,
                    },
                }),
        );
        (Some((leaders, best)), losers)
    }

    fn blocker(&self, region: &RegionView) -> Option<String> {
        let id = region.region.id;
        let (successor, losers) = self.choose_successor(region);
        if region.is_joint() || successor.is_some() {
            return None;
        }
        let losers: Vec<String> = losers
            .iter()
            .filter(|loser| region.region.peer_on(loser.store).is_some())
            .map(|loser| format!("store {} ({})", loser.store, loser.why))
            .collect();
        Some(format!(
            "no other store can lead region {id}: {}",
            losers.join(", ")
        ))
    }
}
