//! Replaces a store that has lost its directory by the new store at its address.
//!
//! The new store has its own id and no peers, so it inherits no vote (D9). The old one is drained.
//! Each of its peers is thus removed by its region's majority, and it becomes a tombstone only when it
//! has none left. The volume may only have been unmounted: if the old store starts before then, it
//! serves again, and replaces the new one in turn if that has its address. A drain by an administrator
//! prevents that.

use tinykv_replica::StoreId;

use super::State;
use super::records::{StoreLifecycle, StoreRecord};
use super::rows::RowChange;

impl State {
    /// Returns the stores that the registration of `store` would replace.
    pub fn replaced_by(&self, store: &StoreRecord) -> Vec<StoreId> {
        let replaces = match self.stores.get(&store.id) {
            None => self.replaces_stores(),
            Some(known) => self.is_returning(store) && known.address == store.address,
        };
        self.others_at_address(store)
            .filter(|_| replaces)
            .map(|it| it.id)
            .collect()
    }

    /// Returns the number of replicas that remain on the stores which this one replaces.
    pub fn replicas_to_replace(&self, store: StoreId) -> usize {
        let store = self.stores.get(&store).into_iter();
        store
            .flat_map(|store| self.others_at_address(store))
            .filter(|old| old.life == StoreLifecycle::Leaving)
            .map(|old| {
                self.routes
                    .regions()
                    .filter(|it| it.peer_on(old.id).is_some())
                    .count()
            })
            .sum()
    }

    /// Returns the other stores that have the address of `store` and have not left.
    pub(super) fn others_at_address<'a>(
        &'a self,
        store: &'a StoreRecord,
    ) -> impl Iterator<Item = &'a StoreRecord> {
        self.stores.values().filter(|other| {
            other.id != store.id
                && other.life != StoreLifecycle::Tombstone
                && other.address == store.address
        })
    }

    /// Drains the stores that a registering store replaces. It takes the labels that it lacks from them.
    pub(super) fn replace_stores(&mut self, store: &mut StoreRecord, changes: &mut Vec<RowChange>) {
        for id in self.replaced_by(store) {
            let old = self.stores.get_mut(&id).expect("it was just found");
            for (level, value) in &old.labels {
                store
                    .labels
                    .entry(level.clone())
                    .or_insert_with(|| value.clone());
            }
            if old.life == StoreLifecycle::Serving {
                old.life = StoreLifecycle::Leaving;
                self.replaced.insert(id);
                changes.extend([RowChange::put_store(old), RowChange::put_replaced(id)]);
            }
        }
        if self.is_returning(store) {
            store.life = StoreLifecycle::Serving;
            self.end_replacement(store.id, changes);
        }
    }

    pub(super) fn end_replacement(&mut self, store: StoreId, changes: &mut Vec<RowChange>) {
        if self.replaced.remove(&store) {
            changes.push(RowChange::delete_replaced(store));
        }
    }

    /// Returns whether this is a new start of a replaced store, rather than a repeated registration.
    fn is_returning(&self, store: &StoreRecord) -> bool {
        let known = self.stores.get(&store.id);
        self.replaced.contains(&store.id)
            && known.is_some_and(|it| it.start_number < store.start_number)
    }
}
