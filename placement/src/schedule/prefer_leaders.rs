//! Moves leaders to the stores that their placement rule prefers.
//!
//! The store must be steady and its peer caught up, so a zone that returns gets its leaders back only
//! once it can serve them. A region without a voter on such a store first gets one, unless that would
//! bring its replicas closer together.

use tinykv_replica::StoreId;

use super::additions::PendingAdditions;
use super::cluster::Cluster;
use super::locations::Locations;
use super::reason::{Fact, Rejection, Rule};
use super::store_loads::{StoreLoad, StoreLoads, collect_decisions};
use super::{Action, Decision};
use crate::view::{Purpose, RegionView};

/// Maximum number of concurrent moves of replicas.
const MOVES_MAX: usize = 4;

/// Plans at most `room` leader transfers, skipping the regions in `planned`.
pub(super) fn transfer(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    let regions = led_elsewhere(cluster, planned);
    if regions.is_empty() {
        return Vec::new();
    }
    let mut loads = StoreLoads::from_leader_counts(cluster);
    let mut decisions = regions.into_iter().filter_map(|region| {
        let from = region.leader?.store;
        let why_not =
            |store| why_unfit(cluster, region, store).or(cluster.why_cannot_lead(region, store));
        let fit = region.voters().filter(|it| why_not(it.store).is_none());
        let (leaders, to) = fit
            .filter_map(|it| Some((*loads.counts.get(&it.store)?, it.store)))
            .min()?;
        let losers = loads.rejected_stores(from, to, |store, count| {
            why_not(store).unwrap_or(Rejection::Score(count.into()))
        });
        loads.add(to);
        let (action, facts) = (
            Action::TransferLeader { from, to },
            Fact::list([("from store", from.0)]),
        );
        Some(Decision::new(
            region,
            action,
            Rule::PreferredLeader,
            facts,
            StoreLoad::new(to, leaders),
            losers,
        ))
    });
    let max = cluster.settings.transfers_max as usize;
    collect_decisions(cluster, Rule::PreferredLeader, max, room, || {
        decisions.next()
    })
}

/// Plans at most `room` moves of replicas to preferred stores, skipping the regions in `planned`.
pub(super) fn place(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    let mut regions = led_elsewhere(cluster, planned);
    regions.retain(|region| {
        !region
            .voters()
            .any(|it| cluster.is_preferred(region, it.store))
            && cluster.is_settled(region)
    });
    if regions.is_empty() {
        return Vec::new();
    }
    let mut loads = StoreLoads::new(cluster, |held| held.regions);
    loads.exclude_evicted(cluster.view);
    let (locations, mut additions) = (
        Locations::new(cluster),
        PendingAdditions::new(cluster, planned, Purpose::Relief),
    );
    let mut decisions = cluster.limit_searches(regions).filter_map(|region| {
        // The peer on the fullest store makes way, if the distances allow it. A pinned one comes last.
        let leaving =
            |to| match why_unfit(cluster, region, to).or(additions.why_refused(to, region)) {
                Some(why) => Err(why),
                None => region
                    .voters()
                    .filter(|it| !locations.is_closer(region, *it, to))
                    .max_by_key(|it| {
                        (
                            !cluster.is_pinned(region, it.store),
                            loads.counts.get(&it.store),
                        )
                    })
                    .ok_or(Rejection::Isolation),
            };
        let fit = loads
            .counts
            .iter()
            .filter_map(|(to, count)| Some((*count, *to, leaving(*to).ok()?)));
        let (count, to, old) = fit.min_by_key(|(count, ..)| *count)?;
        let losers = loads.rejected_stores(old.store, to, |store, count| {
            leaving(store)
                .err()
                .unwrap_or(Rejection::Score(count.into()))
        });
        additions.add(to, region);
        loads.add(to);
        loads.remove(old.store);
        let action = Action::ReplaceReplica {
            old: old.id,
            from: old.store,
            to,
        };
        let facts = Fact::list([("from store", old.store.0)]);
        Some(Decision::new(
            region,
            action,
            Rule::PreferredReplica,
            facts,
            StoreLoad::new(to, count),
            losers,
        ))
    });
    collect_decisions(cluster, Rule::PreferredReplica, MOVES_MAX, room, || {
        decisions.next()
    })
}

/// Returns the idle regions that have been led from another than a preferred store for some time.
fn led_elsewhere<'a>(cluster: Cluster<'a>, planned: &[Decision]) -> Vec<&'a RegionView> {
    let mut rules = cluster.view.rules.resolved().iter();
    if rules.all(|it| it.leaders.is_empty()) {
        return Vec::new();
    }
    let regions = cluster.view.window().filter(|region| {
        let id = region.region.id;
        region
            .leader
            .is_some_and(|it| !cluster.is_preferred(region, it.store))
            && cluster.now.saturating_sub(region.leader_since) >= cluster.settings.leader_settle()
            && !region.is_joint()
            && !cluster.is_in_cooldown(region)
            && !cluster.view.operators.contains_key(&id)
            && planned.iter().all(|it| it.region != id)
    });
    regions.collect()
}

fn why_unfit(cluster: Cluster<'_>, region: &RegionView, store: StoreId) -> Option<Rejection> {
    if cluster.is_preferred(region, store) && cluster.is_allowed(region, store) {
        cluster
            .is_avoided(region.region.id, store)
            .then_some(Rejection::Avoided)
    } else {
        Some(Rejection::PlacementRule)
    }
}
