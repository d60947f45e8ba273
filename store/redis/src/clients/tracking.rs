//! The keys that this store's clients may have cached.
//!
//! A key is entered before it is read, and removed by its next change. An unneeded invalidation costs only
//! a read, so every limit and every doubt leads to one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_keys::Database;
use tinykv_types::reply::Reply;
use tokio::sync::{Notify, watch};

use super::{Client, Inbox, Invalidation};

/// The memory of a tracked key apart from its bytes.
const KEY_COST_BYTES: usize = 96;

/// The tracking connections of a store, and the state of the feed that serves them.
#[derive(Debug, Default)]
pub(crate) struct Tracking {
    table: Mutex<Table>,
    /// Whether the feed is wanted. It changes only under the table's lock.
    is_active: AtomicBool,
    activated: Notify,
    /// The result of the last attempt to open the feed.
    status: watch::Sender<Option<Result<(), Reply>>>,
}

#[derive(Debug, Default)]
struct Table {
    clients: BTreeMap<u64, Arc<Client>>,
    /// The connections that hear of all keys with a prefix.
    prefixes: BTreeMap<Bytes, BTreeSet<u64>>,
    /// Each raw key with a connection that has read it. The connection may have closed.
    keys: BTreeSet<(Bytes, u64)>,
    /// The last entry that was evicted. Evictions go round the table.
    evicted: (Bytes, u64),
    bytes: usize,
    bytes_max: usize,
}

impl Tracking {
    pub(super) fn new(bytes_max: usize) -> Tracking {
        let table = Mutex::new(Table {
            bytes_max,
            ..Table::default()
        });
        Tracking {
            table,
            ..Tracking::default()
        }
    }

    /// Adds a connection, or further prefixes to it.
    pub(crate) fn add(&self, client: Arc<Client>, prefixes: &[Bytes]) {
        let mut table = self.table.lock();
        for prefix in prefixes {
            table
                .prefixes
                .entry(prefix.clone())
                .or_default()
                .insert(client.id);
        }
        table.clients.insert(client.id, client);
        if !self.is_active.swap(true, Ordering::Relaxed) {
            self.activated.notify_one();
        }
    }

    pub(crate) fn remove(&self, id: u64) {
        let mut table = self.table.lock();
        if table.clients.remove(&id).is_some() {
            table
                .prefixes
                .retain(|_, ids| !(ids.remove(&id) && ids.is_empty()));
        }
    }

    /// Records that a connection is about to read raw keys.
    pub(crate) fn track(&self, id: u64, keys: &[Bytes]) {
        let mut table = self.table.lock();
        for key in keys {
            if table.keys.insert((Bytes::copy_from_slice(key), id)) {
                table.bytes += KEY_COST_BYTES + key.len();
            }
        }
        while table.bytes > table.bytes_max
            && let Some(next) = table
                .keys
                .range(&table.evicted..)
                .next()
                .or(table.keys.first())
                .cloned()
        {
            table.invalidate(next.0.clone(), next.1);
            table.evicted = next;
        }
    }

    /// Tells the readers of raw keys that a connection to this store may have written them. The feed would
    /// report that only after the writer has its reply.
    pub(crate) fn on_local_write(&self, keys: impl FnOnce() -> Vec<Bytes>) {
        if self.is_active.load(Ordering::Relaxed) {
            for key in keys() {
                self.table.lock().invalidate_readers(&key);
            }
        }
    }

    /// Handles a change or an expiry of a raw key.
    pub(crate) fn on_change(&self, key: &Bytes) {
        let mut table = self.table.lock();
        table.invalidate_readers(key);
        let Some((_, name)) = Database::of(key) else {
            return;
        };
        for (_, ids) in table.prefixes.iter().filter(|(it, _)| name.starts_with(it)) {
            // A copy does not keep the feed's whole batch alive.
            let key = Bytes::copy_from_slice(key);
            for id in ids {
                table.clients[id].invalidate(Inbox::Own, Invalidation::of(key.clone()));
            }
        }
    }

    /// Tells all connections to empty their caches.
    pub(crate) fn invalidate_all(&self) {
        let mut table = self.table.lock();
        (table.keys, table.bytes) = (BTreeSet::new(), 0);
        for client in table.clients.values() {
            client.invalidate(Inbox::Own, Invalidation::ALL);
        }
    }

    /// Waits until changes are reported, or the feed has failed to open. The caller must have been added.
    pub(crate) async fn until_ready(&self) -> Result<(), Reply> {
        let mut status = self.status.subscribe();
        let known = status
            .wait_for(|it| it.is_some() || !self.is_active.load(Ordering::Relaxed))
            .await;
        known.ok().and_then(|it| it.clone()).unwrap_or(Ok(()))
    }

    /// Waits until the feed is wanted.
    pub(crate) async fn until_active(&self) {
        self.activated.notified().await;
    }

    /// Sets the result of [`Tracking::until_ready`]. Returns whether it had one before.
    pub(crate) fn set_status(&self, status: Result<(), Reply>) -> bool {
        self.status.send_replace(Some(status)).is_some()
    }

    /// Returns whether no connection needs the feed any more. It must then be closed.
    pub(crate) fn deactivate_if_unused(&self) -> bool {
        let mut table = self.table.lock();
        if table.clients.is_empty() {
            (table.keys, table.bytes) = (BTreeSet::new(), 0);
            self.is_active.store(false, Ordering::Relaxed);
            self.status.send_replace(None);
        }
        table.clients.is_empty()
    }
}

impl Table {
    fn invalidate_readers(&mut self, key: &Bytes) {
        let readers = self.keys.range((key.clone(), 0)..=(key.clone(), u64::MAX));
        for (key, id) in Vec::from_iter(readers.cloned()) {
            self.invalidate(key, id);
        }
    }

    fn invalidate(&mut self, key: Bytes, id: u64) {
        let entry = (key, id);
        self.keys.remove(&entry);
        let (key, _) = entry;
        self.bytes -= KEY_COST_BYTES + key.len();
        if let Some(client) = self.clients.get(&id) {
            client.invalidate(Inbox::Own, Invalidation::of(key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_leaves_the_table_only_with_an_invalidation() {
        let (tracking, client) = (
            Tracking::new(2 * (KEY_COST_BYTES + 1)),
            Arc::new(Client::example(1)),
        );
        tracking.add(Arc::clone(&client), &[]);
        for key in ["b", "c", "d", "a"] {
            tracking.track(1, &[key.into()]);
        }
        assert_eq!(client.take_invalidation(Inbox::Own).keys, ["b", "c"]);
        for key in ["a", "a", "b", "d"] {
            tracking.on_change(&key.into());
        }
        assert_eq!(client.take_invalidation(Inbox::Own).keys, ["a", "d"]);
    }

    #[test]
    fn a_client_that_reads_nothing_is_told_to_drop_everything() {
        let (tracking, client) = (Tracking::new(0), Arc::new(Client::example(1)));
        tracking.add(Arc::clone(&client), &["a".into()]);
        (0..10_000).for_each(|_| tracking.on_change(&"ab".into()));
        assert_eq!(client.take_invalidation(Inbox::Own), Invalidation::ALL);
        assert!(!tracking.deactivate_if_unused());
        tracking.remove(1);
        tracking.on_change(&"ab".into());
        assert!(tracking.deactivate_if_unused() && client.take_invalidation(Inbox::Own).is_empty());
    }
}
