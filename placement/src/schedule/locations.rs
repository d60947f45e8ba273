//! The locations of stores, and the closeness of a region's replicas.
//!
//! Two stores share a level unless their labels differ on that level or a wider one. A missing
//! label counts as the same location. Closeness is compared by the number of replicas that share
//! the widest level, then the next level, and so on.

use std::collections::{BTreeMap, BTreeSet};

use tinykv_replica::{Peer, StoreId};

use super::cluster::Cluster;
use crate::state::LEVELS_MAX;
use crate::view::{RegionView, StoreState};

/// The number of other replicas that share each level with a store, widest level first. Lower is
/// better.
pub(super) type Closeness = [u8; LEVELS_MAX];

/// The labels of all stores, by level.
pub(super) struct Locations<'a> {
    stores: BTreeMap<StoreId, [Option<&'a str>; LEVELS_MAX]>,
    /// Number of levels.
    levels: usize,
    /// The level, counted from the widest, on which no two replicas may share a domain.
    isolation_depth: Option<usize>,
}

impl<'a> Locations<'a> {
    pub(super) fn new(cluster: Cluster<'a>) -> Locations<'a> {
        let levels = cluster.settings.location_labels;
        let stores = cluster.view.stores.iter().map(|(id, known)| {
            let mut place = [None; LEVELS_MAX];
            for (named, level) in place.iter_mut().zip(levels.iter()) {
                *named = known.record.labels.get(level.name()).map(String::as_str);
            }
            (*id, place)
        });
        let apart = cluster
            .settings
            .isolation_level
            .and_then(|apart| levels.iter().position(|level| level == apart));
        Locations {
            stores: stores.collect(),
            levels: levels.iter().count(),
            isolation_depth: apart,
        }
    }

    /// Returns whether no store has a location label.
    pub(super) fn are_unlabelled(&self) -> bool {
        self.stores
            .values()
            .all(|place| *place == [None; LEVELS_MAX])
    }

    /// Returns how close a replica on `store` would be to `others`.
    pub(super) fn closeness(
        &self,
        store: StoreId,
        others: impl Iterator<Item = Peer>,
    ) -> Closeness {
        let mut closeness = [0; LEVELS_MAX];
        for other in others {
            for count in closeness
                .iter_mut()
                .take(self.shared_levels(store, other.store))
            {
                *count = u8::saturating_add(*count, 1);
            }
        }
        closeness
    }

    /// Returns the number of locations with a running store on each level.
    pub(super) fn domain_counts(&self, cluster: Cluster<'_>) -> [usize; LEVELS_MAX] {
        let running = self
            .stores
            .iter()
            .filter(|(id, _)| matches!(cluster.state(**id), StoreState::Up | StoreState::Offline));
        let places = Vec::from_iter(BTreeSet::from_iter(running.map(|(_, place)| place)));
        std::array::from_fn(|level| {
            places
                .chunk_by(|one, next| one[..=level] == next[..=level])
                .count()
                .max(1)
        })
    }

    /// Returns whether the voters share each level no more than an even spread over its locations does.
    /// No move can then improve them.
    pub(super) fn is_spread_evenly(
        &self,
        region: &RegionView,
        domains: [usize; LEVELS_MAX],
    ) -> bool {
        let (mut pairs, mut pairs_min) = ([0; LEVELS_MAX], [0; LEVELS_MAX]);
        for (earlier, peer) in region.voters().enumerate() {
            let closeness = self.closeness(peer.store, region.voters().take(earlier));
            for level in 0..self.levels {
                pairs[level] += usize::from(closeness[level]);
                pairs_min[level] += earlier / domains[level];
            }
        }
        pairs == pairs_min
    }

    /// Returns whether moving the peer to `to` would bring it closer to its region's other voters.
    pub(super) fn is_closer(&self, region: &RegionView, peer: Peer, to: StoreId) -> bool {
        let others = || region.voters().filter(|other| other.id != peer.id);
        self.closeness(to, others()) > self.closeness(peer.store, others())
    }

    /// Returns whether a replica on `store` would share a domain with another in violation of the
    /// isolation level.
    pub(super) fn is_too_close(
        &self,
        store: StoreId,
        mut others: impl Iterator<Item = Peer>,
    ) -> bool {
        let apart = self.isolation_depth;
        apart
            .is_some_and(|apart| others.any(|other| self.shared_levels(store, other.store) > apart))
    }

    /// Returns the number of levels that two stores share, counted from the widest.
    fn shared_levels(&self, one: StoreId, other: StoreId) -> usize {
        let (Some(one), Some(other)) = (self.stores.get(&one), self.stores.get(&other)) else {
            return self.levels;
        };
        let differ = |(one, other): (&Option<&str>, &Option<&str>)| {
            one.is_some() && other.is_some() && one != other
        };
        let told_apart = one.iter().zip(other).position(differ);
        told_apart.unwrap_or(self.levels)
    }
}
