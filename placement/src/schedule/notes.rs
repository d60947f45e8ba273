//! Describes, in sentences, how the scheduling rules currently assess a region or a store.

use tinykv_replica::StoreId;

use super::heat::HotThreshold;
use super::store_bytes::to_mib;
use super::store_loads::StoreLoads;
use super::{Cluster, backlog, blocked_repairs, eviction_blockers};
use crate::state::{PlacementRule, StoreLifecycle};
use crate::view::{Purpose, RegionView, StoreState, StoreView};

impl Cluster<'_> {
    pub(crate) fn region_notes(self, region: &RegionView) -> Vec<String> {
        let (id, wanted) = (region.region.id, self.view.voters_wanted(region));
        let healthy = region
            .voters()
            .filter(|peer| self.is_healthy(region, *peer))
            .count();
        let mut notes = vec![match region.leader {
            Some(leader) => format!(
                "region {id} has {healthy} of {wanted} healthy voters, and store {} leads it",
                leader.store
            ),
            None => format!(
                "region {id} has no known leader, so no rule can change it: see `timeline region {id}`"
            ),
        }];
        notes.extend(self.rule_of(region).map(|it| {
            format!(
                "it follows {}: {}",
                it.name(),
                PlacementRule {
                    replicas: Some(wanted),
                    ..it.clone()
                }
            )
        }));
        for peer in region
            .voters()
            .filter(|peer| !self.is_healthy(region, *peer))
        {
            let why = match self.state(peer.store) {
                _ if self.is_damaged(region, peer) => "is damaged".to_owned(),
                StoreState::Up | StoreState::Offline => "is behind its leader".to_owned(),
                state => format!(
                    "is {state}; peers are replaced after {} s of silence",
                    self.settings.down_after().as_secs()
                ),
            };
            notes.push(format!("its peer on store {} {why}", peer.store));
        }
        notes.extend(
            blocked_repairs(self, [region].into_iter())
                .map(|(_, reason)| format!("no store can take a new peer: {reason}")),
        );
        notes.extend(
            self.view
                .operators
                .get(&id)
                .map(|it| format!("operator {} is running on it", it.id)),
        );
        let is_misplaced = region.voters().any(|it| !self.is_allowed(region, it.store));
        let states = [
            (
                is_misplaced,
                "a peer is on a store without the required labels",
            ),
            (
                region
                    .leader
                    .is_some_and(|it| !self.is_preferred(region, it.store)),
                "its leader moves once a preferred store is steady and has a caught-up voter",
            ),
            (
                self.first_damaged(region).is_some(),
                "a damaged peer stays until another replica has proved to be whole",
            ),
            (
                self.is_in_cooldown(region),
                "the rules leave it alone for a minute after a manual command",
            ),
            (
                HotThreshold::new(self).is_hot(region),
                "it is hot, so it moves by load and not by count",
            ),
            (
                region.leader.is_some() && self.is_settled(region) && !is_misplaced,
                "it needs no repair",
            ),
        ];
        notes.extend(
            states
                .into_iter()
                .filter(|it| it.0)
                .map(|it| it.1.to_owned()),
        );
        notes
    }

    pub(crate) fn store_notes(self, store: &StoreView) -> Vec<String> {
        let id = store.record.id;
        let mut notes = vec![format!("store {id} is {}", self.state(id))];
        notes.push(balance_note(
            &StoreLoads::new(self, |held| held.regions),
            id,
            "regions",
        ));
        notes.push(balance_note(
            &StoreLoads::from_leader_counts(self),
            id,
            "leaders",
        ));
        if let bytes @ 1.. = store.excess_bytes() {
            notes.push(format!(
                "it is low on space: {} MiB of replicas leave as far as other stores have room",
                to_mib(bytes)
            ));
        } else if store.room(Purpose::Balance) < 0 {
            notes.push("it has too little room to take replicas for balance".to_owned());
        }
        for rule in self.view.rules.resolved() {
            if !rule.required.matches(&store.record.labels) {
                notes.push(format!("{} allows no replicas here", rule.name()));
            } else if !rule.leaders.matches(&store.record.labels) {
                notes.push(format!("{} prefers other stores for leaders", rule.name()));
            }
        }
        if store.record.life == StoreLifecycle::Leaving {
            notes.extend(backlog(self.view, self.settings, id, self.now).blocked_by);
        }
        if self.view.evicted.contains(&id) {
            notes.extend(eviction_blockers(self.view, self.settings, id, self.now));
        }
        notes
    }

    /// Returns whether at most half of a region's voters still vote and are on live stores.
    pub(crate) fn lacks_majority(self, region: &RegionView) -> bool {
        let is_heard = |store| {
            matches!(
                self.state(store),
                StoreState::Up | StoreState::Offline | StoreState::Joined
            )
        };
        let heard = region
            .voters()
            .filter(|peer| is_heard(peer.store) && !self.is_stopped(region, *peer));
        2 * heard.count() <= region.voters().count()
    }
}

fn balance_note(scales: &StoreLoads, store: StoreId, what: &str) -> String {
    match scales.excluded.iter().find(|it| it.store == store) {
        Some(excluded) => format!(
            "it takes no part in the balance of {what}: {}",
            excluded.why
        ),
        None => format!(
            "{what}: {} here, {} on average",
            scales.counts[&store],
            scales.average()
        ),
    }
}
