//! Moves replicas off stores that are low on space, before they refuse writes.
//!
//! The largest regions go first, to the store with the most room, and those whose move has failed go last.
//! Pinned replicas go only after the others. The peer that leaves need not be healthy, because a full disk
//! makes it lag. Labels and isolation are never given up for space.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tinykv_mutants::{Mutant, planted};
use tinykv_replica::{Peer, StoreId};

use super::additions::PendingAdditions;
use super::cluster::Cluster;
use super::locations::Locations;
use super::reason::{Fact, Rejection, Rule};
use super::store_bytes::to_mib;
use super::store_loads::{StoreLoad, StoreLoads, collect_decisions};
use super::{Action, Decision};
use crate::view::{Purpose, RegionView, StoreState};

/// Maximum number of concurrent moves for each 16 stores.
const MOVES_MAX: usize = 4;

/// Plans at most `room` moves, skipping the regions in `planned`.
pub(super) fn relieve(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    let mut excess = excess_bytes(cluster);
    if excess.is_empty() || planted(Mutant::LowStoreUnrelieved) {
        return Vec::new();
    }
    let mut regions = cluster.window_and(cluster.regions_on(|it| excess.contains_key(&it)));
    regions.retain(|region| {
        region.stats.size_bytes > 0
            && region.voters().any(|it| excess.contains_key(&it.store))
            && planned.iter().all(|it| it.region != region.region.id)
    });
    regions.sort_by_cached_key(|region| {
        let mut stores = cluster.view.stores.keys();
        let has_failed = stores.any(|it| cluster.is_avoided(region.region.id, *it));
        let mut low = region.voters().filter(|it| excess.contains_key(&it.store));
        let is_pinned = low.all(|it| cluster.is_pinned(region, it.store));
        (has_failed, is_pinned, Reverse(region.stats.size_bytes))
    });
    let (loads, locations) = (
        StoreLoads::new(cluster, |held| held.regions),
        Locations::new(cluster),
    );
    let mut additions = PendingAdditions::new(cluster, planned, Purpose::Relief);
    let mut decisions = cluster.limit_searches(regions).filter_map(|region| {
        let why_unfit = |peer, to| {
            if region.region.peer_on(to).is_some() {
                Some(Rejection::HasPeer)
            } else if !cluster.is_allowed(region, to) {
                Some(Rejection::PlacementRule)
            } else if locations.is_closer(region, peer, to) {
                Some(Rejection::Isolation)
            } else {
                additions.why_refused(to, region)
            }
        };
        let is_avoided = |store| cluster.is_avoided(region.region.id, store);
        let mut leaving = region
            .voters()
            .filter(|it| excess.get(&it.store) > Some(&0) && may_leave(cluster, region, *it));
        let (peer, (&to, &count)) = leaving.find_map(|peer| {
            let fit = loads
                .counts
                .iter()
                .filter(|(to, _)| why_unfit(peer, **to).is_none());
            Some((
                peer,
                fit.max_by_key(|(to, _)| {
                    (!is_avoided(**to), additions.room(**to, Purpose::Relief))
                })?,
            ))
        })?;
        let losers = loads.rejected_stores(peer.store, to, |store, _| {
            why_unfit(peer, store)
                .or((is_avoided(store) && !is_avoided(to)).then_some(Rejection::Avoided))
                .unwrap_or(Rejection::LessRoom)
        });
        let left = excess.get_mut(&peer.store)?;
        let facts = Fact::list([
            ("from store", peer.store.0),
            ("MiB to free there", to_mib(*left).into()),
        ]);
        *left = left.saturating_sub(region.stats.size_bytes);
        additions.add(to, region);
        let action = Action::ReplaceReplica {
            old: peer.id,
            from: peer.store,
            to,
        };
        Some(Decision::new(
            region,
            action,
            Rule::LowSpace,
            facts,
            StoreLoad::new(to, count),
            losers,
        ))
    });
    collect_decisions(cluster, Rule::LowSpace, MOVES_MAX, room, || {
        decisions.next()
    })
}

/// Returns the bytes that must leave each low store, beyond those of operators that make progress.
fn excess_bytes(cluster: Cluster<'_>) -> BTreeMap<StoreId, u64> {
    let all = cluster
        .view
        .stores
        .iter()
        .map(|(id, it)| (*id, it.excess_bytes()));
    let mut excess = BTreeMap::from_iter(
        all.filter(|(id, bytes)| *bytes > 0 && cluster.state(*id) == StoreState::Up),
    );
    for operator in cluster.view.operators.progressing(cluster.now) {
        if let Action::ReplaceReplica { from, .. } = operator.action {
            excess
                .entry(from)
                .and_modify(|it| *it = it.saturating_sub(operator.bytes));
        }
    }
    excess
}

fn may_leave(cluster: Cluster<'_>, region: &RegionView, peer: Peer) -> bool {
    region.leader.is_some()
        && !cluster.view.operators.contains_key(&region.region.id)
        && !cluster.is_in_cooldown(region)
        && !region.is_joint()
        && region.region.peers.len() == cluster.view.voters_wanted(region) as usize
        && region
            .region
            .peers
            .iter()
            .all(|it| *it == peer || cluster.is_healthy(region, *it))
}
