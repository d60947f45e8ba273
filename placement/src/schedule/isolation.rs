//! Moves apart replicas that are closer than necessary, for example after labels change or a store
//! is added in another zone.
//!
//! A replica moves to the store farthest from the other replicas, and only if that is strictly
//! farther than its current store, so that it never oscillates. The region must have exactly its
//! configured replicas, all healthy.
//!
//! Nothing moves while stores are being labelled one by one. The first labelled stores would seem to be
//! the only distant ones, and would get a replica of every region.

use std::collections::BTreeSet;

use tinykv_raft::GroupId;
use tinykv_replica::{Peer, StoreId};

use super::additions::PendingAdditions;
use super::cluster::Cluster;
use super::locations::{Closeness, Locations};
use super::reason::{Fact, RejectedStore, Rejection, Rule};
use super::store_loads::{StoreLoad, StoreLoads, collect_decisions};
use super::{Action, Decision};
use crate::view::{Purpose, RegionView};

/// Maximum number of concurrent isolation moves for each 16 stores.
const MOVES_MAX: usize = 4;

/// Plans at most `room` moves, skipping the regions in `planned`.
pub(super) fn improve(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    let locations = Locations::new(cluster);
    if locations.are_unlabelled() || cluster.view.is_being_labelled(cluster.now) {
        return Vec::new();
    }
    let decided: BTreeSet<GroupId> = planned.iter().map(|decision| decision.region).collect();
    let domains = locations.domain_counts(cluster);
    let close = cluster
        .view
        .window()
        .filter(|it| !locations.is_spread_evenly(it, domains) && cluster.is_settled(it));
    let mut regions = cluster.limit_searches(close);
    let mut mender = IsolationPlanner {
        cluster,
        locations,
        loads: StoreLoads::new(cluster, |held| held.regions),
        additions: PendingAdditions::new(cluster, planned, Purpose::Relief),
    };

    collect_decisions(cluster, Rule::BadIsolation, MOVES_MAX, room, || {
        regions.find_map(|region| {
            let busy = decided.contains(&region.region.id);
            (!busy).then(|| mender.next(region)).flatten()
        })
    })
}

struct IsolationPlanner<'a> {
    cluster: Cluster<'a>,
    locations: Locations<'a>,
    /// Number of regions on each eligible target store.
    loads: StoreLoads,
    additions: PendingAdditions<'a>,
}

impl IsolationPlanner<'_> {
    fn next(&mut self, region: &RegionView) -> Option<Decision> {
        let mut close: Vec<(Closeness, bool, Peer)> = region
            .voters()
            .map(|peer| {
                let leads = region.leader.is_some_and(|leader| leader.id == peer.id);
                (self.closeness(region, peer, peer.store), !leads, peer)
            })
            .collect();
        close.sort_by_key(|(before, follows, peer)| {
            let is_free = !self.cluster.is_pinned(region, peer.store);
            std::cmp::Reverse((*before, is_free, *follows, peer.id))
        });
        let (before, peer, (after, regions, to), losers) =
            close.into_iter().find_map(|(before, _, peer)| {
                let (to, losers) = self.choose(region, peer, before);
                Some((before, peer, to?, losers))
            })?;
        self.additions.add(to, region);
        self.loads.add(to);
        let sum = |closeness: Closeness| closeness.iter().map(|shared| u64::from(*shared)).sum();
        let facts = [
            ("from store", peer.store.0),
            ("closeness there", sum(before)),
            ("closeness at the target", sum(after)),
        ];
        let action = Action::ReplaceReplica {
            old: peer.id,
            from: peer.store,
            to,
        };
        Some(Decision::new(
            region,
            action,
            Rule::BadIsolation,
            Fact::list(facts),
            StoreLoad::new(to, regions),
            losers,
        ))
    }

    /// Chooses a store that is farther from the other replicas than the peer's own: the farthest,
    /// then the one with the fewest regions. Also returns the rejected stores.
    fn choose(
        &self,
        region: &RegionView,
        peer: Peer,
        before: Closeness,
    ) -> (Option<(Closeness, u32, StoreId)>, Vec<RejectedStore>) {
        let mut losers = self.loads.excluded.clone();
        let mut fit = Vec::new();
        for (store, regions) in &self.loads.counts {
            let after = self.closeness(region, peer, *store);
            let why = if region.region.peer_on(*store).is_some() {
                Rejection::HasPeer
            } else if !self.cluster.is_allowed(region, *store) {
                Rejection::PlacementRule
            } else if self.cluster.is_avoided(region.region.id, *store) {
                Rejection::Avoided
            } else if after >= before {
                Rejection::Isolation
            } else if let Some(why) = self.additions.why_refused(*store, region) {
                why
            } else {
                fit.push((after, *regions, *store));
                continue;
            };
            losers.push(RejectedStore { store: *store, why });
        }
        fit.sort_unstable();
        losers.extend(
            fit.iter()
                .skip(1)
                .map(|&(after, regions, store)| RejectedStore {
                    store,
                    why: if after == fit[0].0 {
                        Rejection::Score(i64::from(regions))
                    } else {
                        Rejection::Isolation
                    },
                }),
        );
        (fit.first().copied(), losers)
    }

    /// Returns how close `peer` would be to the other voters if it were on `store`.
    fn closeness(&self, region: &RegionView, peer: Peer, store: StoreId) -> Closeness {
        let others = region.voters().filter(|other| other.id != peer.id);
        self.locations.closeness(store, others)
    }
}
