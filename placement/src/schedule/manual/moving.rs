//! Checks a manual move, and chooses the stores that its request leaves open.

use std::cmp::Reverse;

use tinykv_replica::StoreId;

use super::{ManualRefusal, RequestChecker};
use crate::schedule::Action;
use crate::schedule::locations::Locations;
use crate::state::StoreLifecycle;
use crate::view::StoreState;

/// Maximum number of moves that one request checks.
const CANDIDATES_MAX: usize = 64;

impl RequestChecker<'_> {
    /// Returns the best allowed move, or the refusal of the best one. It replaces an unhealthy peer,
    /// keeps replicas apart, keeps pinned replicas and the leader, and evens out the stores, in that order
    /// of importance.
    pub(super) fn move_peer(
        &self,
        from: Option<StoreId>,
        to: Option<StoreId>,
    ) -> Result<Action, ManualRefusal> {
        let (cluster, region) = (self.cluster, self.region);
        let sources = match from {
            Some(store) => vec![self.peer_on(store)?],
            None => region.voters().collect(),
        };
        let targets = to.map_or_else(|| self.spare_stores(), |store| Ok(vec![store]))?;
        let (locations, counts) = (Locations::new(cluster), cluster.view.store_counts());
        let count = |store| counts.get(&store).map_or(0, |it| it.regions);
        let mut moves = Vec::from_iter(
            sources
                .iter()
                .flat_map(|old| targets.iter().map(|to| (*old, *to))),
        );
        moves.sort_by_cached_key(|&(old, to)| {
            (
                cluster.state(to) != StoreState::Up || !cluster.is_allowed(region, to),
                self.is_healthy(old),
                locations.is_closer(region, old, to),
                cluster.is_pinned(region, old.store),
                region.leader.is_some_and(|it| it.id == old.id),
                Reverse(count(old.store)),
                count(to),
            )
        });
        let mut checked = moves.into_iter().take(CANDIDATES_MAX).map(|(old, to)| {
            self.check_target(to, Some(old))?;
            Ok(Action::ReplaceReplica {
                old: old.id,
                from: old.store,
                to,
            })
        });
        let best = checked.next().expect("a region has a voter");
        best.or_else(|refusal| checked.find_map(Result::ok).ok_or(refusal))
    }

    /// Returns the stores that have no peer of the region and are not drained, if there are any.
    pub(super) fn spare_stores(&self) -> Result<Vec<StoreId>, ManualRefusal> {
        let region = &self.region.region;
        let stores = self.cluster.view.stores.values().map(|it| &it.record);
        let spare = stores
            .filter(|it| it.life == StoreLifecycle::Serving && region.peer_on(it.id).is_none());
        let spare = Vec::from_iter(spare.map(|it| it.id));
        if spare.is_empty() {
            return Err(ManualRefusal::NoSpareStore { region: region.id });
        }
        Ok(spare)
    }
}
