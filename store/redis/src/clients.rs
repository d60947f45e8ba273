//! This store's connections, as other connections and stores see them.
//!
//! * `client`: one connection's description, and the signals that others send it.
//! * `filter`: the options of `CLIENT LIST` and `CLIENT KILL`.
//! * `query`: the questions that all stores answer together.
//! * `slow_log`, `monitors`: the commands that were slow, and those that `MONITOR` has yet to show.
//! * `tracking`, `invalidation`: the keys that clients have cached, and the news that they have changed.

mod client;
mod filter;
mod invalidation;
mod monitors;
mod query;
mod slow_log;
mod tracking;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;

pub(crate) use client::{Client, Description, Endpoints};
pub(crate) use filter::Filter;
pub(crate) use invalidation::{Inbox, Invalidation};
pub(crate) use monitors::MONITOR_INTERVAL;
pub(crate) use query::{Query, Verb};
pub(crate) use tracking::Tracking;

/// A connection's id is its store's id times this number, plus a counter.
const IDS_PER_STORE: u64 = 1_000_000_000;

/// The connections of a store.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    store: u64,
    open: Mutex<Open>,
    pub(crate) slow_log: slow_log::SlowLog,
    pub(crate) monitors: monitors::Monitors,
    pub(crate) tracking: Tracking,
}

#[derive(Debug, Default)]
struct Open {
    by_id: BTreeMap<u64, Arc<Client>>,
    counter: u64,
}

impl Clients {
    /// Creates the list. Tracked keys may take `tracked_bytes_max`.
    pub(crate) fn new(store: u64, tracked_bytes_max: usize) -> Clients {
        Clients {
            store,
            tracking: Tracking::new(tracked_bytes_max),
            ..Clients::default()
        }
    }

    /// Adds a connection, with an id that is unique in the cluster.
    pub(crate) fn add(&self, endpoints: Endpoints) -> Arc<Client> {
        let mut open = self.open.lock();
        loop {
            open.counter += 1;
            let id = self.store * IDS_PER_STORE + open.counter % IDS_PER_STORE;
            if let Entry::Vacant(free) = open.by_id.entry(id) {
                return Arc::clone(free.insert(Arc::new(Client::new(id, endpoints))));
            }
        }
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.open.lock().by_id.get(&id).cloned()
    }

    pub(crate) fn remove(&self, id: u64) {
        self.open.lock().by_id.remove(&id);
        self.tracking.remove(id);
    }

    /// Wakes all connections, so that each checks its identity and its subscriptions.
    pub(crate) fn signal_all(&self) {
        for client in self.matching(&Filter::default()) {
            client.signal();
        }
    }

    fn matching(&self, filter: &Filter) -> Vec<Arc<Client>> {
        let mut all = Vec::from_iter(self.open.lock().by_id.values().cloned());
        all.retain(|it| filter.matches(it));
        all
    }
}
