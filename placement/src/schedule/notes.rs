//! Describes, in sentences, how the scheduling rules currently assess a region or a store.

use tinykv_replica::StoreId;

use super::heat::HotThreshold;
use super::store_bytes::to_mib;
use super::store_loads::StoreLoads;
use super::{Cluster, backlog, blocked_repairs, eviction_blockers, pin_difference};
use super::{Health, Outage};
use crate::state::{Pin, PlacementRule, StoreLifecycle};
use crate::view::{Purpose, RegionView, StoreState, StoreView};

impl Cluster<'_> {
    pub(crate) fn region_notes(self, region: &RegionView) -> Vec<String> {
        let (id, wanted) = (region.region.id, self.view.voters_wanted(region));
        let mut notes = vec![
            self.diagnosis(region),
            match region.leader {
                Some(leader) if self.health(region) == Health::Unavailable(Outage::NoMajority) => {
                    format!("store {} led it last", leader.store)
                }
                Some(leader) => format!("store {} leads it", leader.store),
                None => {
                    format!("no rule can change it without a leader: see `timeline region {id}`")
                }
            },
        ];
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
        notes.extend(self.pin_of(region).map(|it| pin_note(self, it, region)));
        if !self.lacks_majority(region) && region.voters().any(|it| self.is_silent(it.store)) {
            notes.push(format!(
                "peers are replaced after {} s of silence",
                self.settings.down_after().as_secs()
            ));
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
                self.view.is_being_labelled(self.now),
                "replicas move apart only once all stores have their labels, or ten minutes after the last label",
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
        if matches!(self.state(id), StoreState::Disconnected | StoreState::Down) {
            notes.extend(self.silent_store_notes(store));
            if store.record.life == StoreLifecycle::Serving {
                return notes;
            }
        }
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

    /// Returns the effect of a store's silence, and the remedies.
    fn silent_store_notes(self, store: &StoreView) -> [String; 3] {
        let (id, address) = (store.record.id, &store.record.address);
        let regions = || self.view.regions.on_store(id);
        let unavailable = regions()
            .filter(|it| matches!(self.health(it), Health::Unavailable(_)))
            .count();
        [
            match unavailable {
                0 => "all its keys are served by other stores".to_owned(),
                _ => format!(
                    "{unavailable} of its {} regions are unavailable",
                    regions().count()
                ),
            },
            format!(
                "check its machine and its log, and start it again at {address} with its data directory"
            ),
            if regions().any(|it| self.lacks_majority(it)) {
                "if it is lost, start the other silent stores; `status` then gives the next step"
                    .to_owned()
            } else {
                format!(
                    "if it is lost, its replicas are rebuilt on spare stores after {} s of silence, or at once after `store drain {id}`",
                    self.settings.down_after().as_secs()
                )
            },
        ]
    }
}

fn pin_note(cluster: Cluster<'_>, pin: &Pin, region: &RegionView) -> String {
    let replicas = (pin.stores.iter()).map(|it| format!(", its replica on store {it}"));
    let leader = pin.leader.map(|it| format!(", its leader on store {it}"));
    let difference =
        pin_difference(cluster, pin, Some(region)).map(|it| format!(" (not met: {it})"));
    let parts = String::from_iter(replicas.chain(leader).chain(difference));
    format!("pinned until `region unpin`: its first key{parts}")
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
