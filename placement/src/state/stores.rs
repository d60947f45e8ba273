//! Commands that register, drain and forget stores, and evict their leaders.
//!
//! A store must match its registration (D9): its incarnation never changes, and its start number
//! never decreases. A store that has left can never rejoin, even after its record is forgotten.

use tinykv_process::identity::{Registrations, StartHistory};
use tinykv_replica::StoreId;

use super::records::{StoreLifecycle, StoreRecord};
use super::rows::RowChange;
use super::{FIRST_ID, Refusal, Reply, State};

impl State {
    /// Returns the facts by which stores refuse each other's outdated directories.
    pub fn registrations(&self) -> Registrations {
        let all = self.stores.keys().chain(&self.forgotten);
        let present = self.present_stores();
        Registrations {
            departed: all
                .filter(|id| self.has_left(**id))
                .map(|id| id.0)
                .collect(),
            starts: present
                .map(|id| (id.0, self.stores[&id].last_start()))
                .collect(),
        }
    }

    pub(super) fn put_store(
        &mut self,
        mut store: StoreRecord,
        starts: &StartHistory,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        if !self.bootstrapped {
            return Err(Refusal::NotBootstrapped);
        }
        self.check_store(&store, starts)?;
        store.process = starts.last().process;
        self.merge_labels(&mut store)?;
        if let Some(known) = self.stores.get(&store.id) {
            // A restart neither starts nor cancels an administrator's drain.
            store.life = known.life;
        }
        self.replace_stores(&mut store, changes);
        if self.stores.get(&store.id) != Some(&store) {
            changes.push(RowChange::put_store(&store));
            self.stores.insert(store.id, store);
        }
        Ok(Reply::Done)
    }

    /// Checks a store's record against the registered ids and addresses, and its directory's starts
    /// against the registered start (D9).
    pub(super) fn check_store(
        &self,
        store: &StoreRecord,
        starts: &StartHistory,
    ) -> Result<(), Refusal> {
        let bad = |what: &str| Refusal::BadStore {
            store: store.id,
            what: what.into(),
        };
        if store.id.0 < FIRST_ID || store.id.0 >= self.next_id {
            return Err(bad("its id was not given out by this cluster"));
        }
        if store.address.is_empty() {
            return Err(bad("it names no address"));
        }
        if store.incarnation == 0 || store.start_number == 0 {
            return Err(bad("it names no incarnation or no start number"));
        }
        if self.has_left(store.id) {
            return Err(Refusal::TombstoneStore { store: store.id });
        }
        if let Some(known) = self.stores.get(&store.id) {
            if known.incarnation != store.incarnation {
                return Err(Refusal::ForeignStore {
                    store: store.id,
                    known: known.incarnation,
                    found: store.incarnation,
                });
            }
            if !starts.follows(known.last_start()) {
                return Err(known.copy_refusal());
            }
            if store.start_number < known.start_number {
                return Err(Refusal::OutdatedStore {
                    store: store.id,
                    known: known.start_number,
                    found: store.start_number,
                });
            }
        }
        // Another store at this address keeps it until it returns too. Calls for it are refused there.
        self.check_address_version(store)
    }

    pub(super) fn set_store_life(
        &mut self,
        id: StoreId,
        life: StoreLifecycle,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        let held = self.region_on(id).is_some();
        let is_needed = self.is_needed(id);
        if life == StoreLifecycle::Leaving && !is_needed {
            self.check_rules_without(id)?;
        }
        let (serving, wanted) = (self.serving_stores().count(), self.replicas_wanted());
        let Some(store) = self.stores.get_mut(&id) else {
            return Err(Refusal::UnknownStore { store: id });
        };
        if life == StoreLifecycle::Leaving && is_needed {
            return Err(Refusal::NeededStore {
                store: id,
                others: serving - 1,
                wanted,
            });
        }
        let allowed = match (store.life, life) {
            (from, to) if from == to => true,
            (StoreLifecycle::Serving, StoreLifecycle::Leaving)
            | (StoreLifecycle::Leaving, StoreLifecycle::Serving) => true,
            // A store becomes a tombstone only once it has no peers.
            (StoreLifecycle::Leaving, StoreLifecycle::Tombstone) => !held,
            _ => false,
        };
        if !allowed {
            return Err(Refusal::BadLife {
                store: id,
                from: store.life,
                to: life,
            });
        }
        if store.life != life {
            store.life = life;
            changes.push(RowChange::put_store(store));
            self.end_replacement(id, changes);
        } else if self.has_lasting_drains() {
            self.end_replacement(id, changes);
        }
        Ok(Reply::Done)
    }

    pub(super) fn forget_store(
        &mut self,
        id: StoreId,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        if self.forgotten.contains(&id) {
            return Ok(Reply::Done);
        }
        if !self.stores.contains_key(&id) {
            return Err(Refusal::UnknownStore { store: id });
        }
        if !self.has_left(id) {
            return Err(Refusal::NoTombstone { store: id });
        }
        if let Some(region) = self.region_on(id).map(|region| region.id) {
            return Err(Refusal::HeldStore { store: id, region });
        }
        self.stores.remove(&id);
        self.forgotten.insert(id);
        changes.push(RowChange::delete_store(id));
        changes.push(RowChange::put_forgotten(id));
        if self.evicted.remove(&id) {
            changes.push(RowChange::delete_evicted(id));
        }
        Ok(Reply::Done)
    }

    /// Forbids leaders on the store. At least one other store must remain allowed to lead.
    pub(super) fn evict_leaders(
        &mut self,
        id: StoreId,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        self.check_present(id)?;
        let may_lead = |other: &StoreRecord| other.id != id && !self.evicted.contains(&other.id);
        if !self.serving_stores().any(may_lead) {
            return Err(Refusal::LastLeader { store: id });
        }
        if self.evicted.insert(id) {
            changes.push(RowChange::put_evicted(id));
        }
        Ok(Reply::Done)
    }

    pub(super) fn admit_leaders(
        &mut self,
        id: StoreId,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        self.check_present(id)?;
        if self.evicted.remove(&id) {
            changes.push(RowChange::delete_evicted(id));
        }
        Ok(Reply::Done)
    }

    /// Checks that the store exists and has not left.
    pub(super) fn check_present(&self, id: StoreId) -> Result<(), Refusal> {
        match self.stores.get(&id).map(|store| store.life) {
            None | Some(StoreLifecycle::Tombstone) => Err(Refusal::UnknownStore { store: id }),
            Some(StoreLifecycle::Serving | StoreLifecycle::Leaving) => Ok(()),
        }
    }
}
