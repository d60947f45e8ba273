//! The addresses of stores, which change and are reused.
//!
//! A message goes to the address that its sender knows, and reaches the process that listens there now.
//! A store knows addresses through the production [`KnownAddresses`]. It looks them up after a failed
//! connection, if placement is running.

use std::collections::{BTreeMap, BTreeSet};

use tinykv_env::Prng;
use tinykv_replica::StoreId;
use tinykv_store::context::placement::{Addresses as List, KnownAddresses};

use super::store::address;

/// The process that a message reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listener {
    /// A process of this cluster, though maybe not the intended one.
    Own(StoreId),
    /// A store of another cluster, in the worst case: it equals this store of ours in all but the
    /// cluster's id. Our store plays its part, and gets the message with the two ids exchanged.
    Foreign(StoreId),
}

/// The addresses of all stores, and each process's knowledge of them.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// The address that each store last started at.
    current: List,
    listeners: BTreeMap<String, Listener>,
    /// Each store's last list from placement, which survives its restarts.
    saved: BTreeMap<StoreId, List>,
    known: BTreeMap<StoreId, KnownAddresses>,
    /// The address that each client has cached for a store.
    cached: BTreeMap<(usize, StoreId), String>,
    moves: u64,
    /// The stores that a script has removed.
    pub(super) removed: BTreeSet<StoreId>,
    /// Whether look-ups fail, because most members of placement are down.
    pub(super) is_placement_down: bool,
}

impl Addresses {
    /// Returns the address that a store last started at.
    pub(super) fn of(&self, store: StoreId) -> &str {
        self.current.get(&store).map_or("", String::as_str)
    }

    /// Returns the address of `to` that the store `from` knows.
    pub(super) fn known(&self, from: StoreId, to: StoreId) -> Option<&String> {
        self.known.get(&from)?.all().get(&to)
    }

    /// Adds a store, which knows only those that have joined before it.
    pub(super) fn join(&mut self, store: StoreId) {
        self.listen(store, address(store));
        self.saved.insert(store, self.current.clone());
        self.load(store);
    }

    /// Adds a store at the address of the stopped store `old`.
    pub(super) fn replace(&mut self, old: StoreId, new: StoreId) {
        self.listen(new, self.of(old).to_owned());
    }

    /// Makes `store` forget `newcomer`, as if that had joined after its last look-up.
    pub(super) fn forget(&mut self, store: StoreId, newcomer: StoreId) {
        self.saved.entry(store).or_default().remove(&newcomer);
        self.load(store);
    }

    /// Handles the start of a store, which has to move if another has taken its address.
    pub(super) fn on_start(&mut self, store: StoreId, random: &mut Prng) {
        if self.listeners.get(self.of(store)) != Some(&Listener::Own(store)) {
            self.relocate(store, None, random);
        }
        self.load(store);
        self.look_up(store);
    }

    /// Gives a stopped store a new address, or that of the stopped store `displaced`. Its old address
    /// may go to another cluster.
    pub(super) fn relocate(
        &mut self,
        store: StoreId,
        displaced: Option<StoreId>,
        random: &mut Prng,
    ) {
        let old = self.of(store).to_owned();
        if self.listeners.get(&old) == Some(&Listener::Own(store)) {
            if random.chance(3) {
                self.listeners.remove(&old)
            } else {
                self.listeners.insert(old, Listener::Foreign(store))
            };
        }
        self.moves += 1;
        let new = match displaced
            .filter(|it| self.listeners.get(self.of(*it)) == Some(&Listener::Own(*it)))
        {
            Some(other) => self.of(other).to_owned(),
            // On loopback, like all other stores, so that placement sees no separate hosts.
            None => format!("[::1]:1{}", self.moves),
        };
        self.listen(store, new);
    }

    /// Records the address in a hello that `store` has admitted.
    pub(super) fn on_announced(&mut self, store: StoreId, by: StoreId, address: String) {
        self.known
            .entry(store)
            .or_default()
            .on_announced(by, address);
    }

    /// Returns the receiver of a message between peers. Members of placement keep their addresses.
    pub(super) fn route(&mut self, from: StoreId, to: StoreId) -> Option<Listener> {
        if !self.current.contains_key(&to) {
            return Some(Listener::Own(to));
        }
        if self.known(from, to).is_none() {
            self.look_up(from);
        }
        let listener = self.listeners.get(self.known(from, to)?).copied();
        if listener != Some(Listener::Own(to)) {
            self.look_up(from);
        }
        listener
    }

    /// Returns the receiver of a client's request. After a miss, the client looks the store up again.
    pub(super) fn route_call(&mut self, client: usize, to: StoreId) -> Option<Listener> {
        let current = self.current.get(&to)?;
        let cached = self
            .cached
            .entry((client, to))
            .or_insert_with(|| current.clone());
        let listener = self.listeners.get(cached).copied();
        if !self.is_placement_down {
            cached.clone_from(current);
        }
        listener
    }

    fn listen(&mut self, store: StoreId, address: String) {
        self.listeners.insert(address.clone(), Listener::Own(store));
        self.current.insert(store, address);
    }

    fn look_up(&mut self, store: StoreId) {
        if !self.is_placement_down {
            self.saved.insert(store, self.current.clone());
            self.load(store);
        }
    }

    fn load(&mut self, store: StoreId) {
        let saved = self.saved.get(&store).cloned().unwrap_or_default();
        self.known.insert(store, KnownAddresses::from_list(saved));
    }
}

impl Listener {
    /// Returns the simulated process that gets the message.
    pub(super) fn process(self) -> StoreId {
        let (Listener::Own(id) | Listener::Foreign(id)) = self;
        id
    }
}
