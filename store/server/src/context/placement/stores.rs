//! Resolves the addresses of other stores.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tinykv_node::transport::{Destination, Resolver};
use tinykv_process::identity::{MetadataFiles, Start};
use tinykv_proto::metapb;
use tinykv_replica::StoreId;
use tinykv_tls::{Credentials, RelayGroup};

use super::{Addresses, CALL_TIME_MAX, KnownAddresses, Placement, address_book};

/// Timeout for an address lookup at placement, if there is a cached address to use instead.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(900);

/// The addresses of the cluster's stores. They are looked up for each connection and cached, also
/// across restarts, for when placement does not respond.
#[derive(Debug)]
pub struct Stores {
    placement: Arc<Placement>,
    own_address: String,
    known: Mutex<KnownAddresses>,
    /// The last list that was passed to the book.
    saved: Mutex<Option<Addresses>>,
    files: Arc<MetadataFiles>,
}

impl Stores {
    /// Creates a resolver with the addresses that an earlier start saved in the data directory.
    pub fn new(
        placement: Arc<Placement>,
        own_address: String,
        files: &Arc<MetadataFiles>,
    ) -> Stores {
        let stores = Stores {
            placement,
            own_address,
            known: Mutex::new(KnownAddresses::from_list(address_book::read(files))),
            saved: Mutex::default(),
            files: Arc::clone(files),
        };
        stores.list_relays();
        stores
    }

    fn list_relays(&self) {
        let all = self.known.lock().all().clone();
        let others = all.into_values().filter(|it| *it != self.own_address);
        self.placement
            .credentials()
            .set_relays(RelayGroup::Stores, others);
    }

    async fn find(&self, store: StoreId) -> Option<Destination> {
        let mut start = None;
        let patience = self
            .cached_address(store)
            .map_or(CALL_TIME_MAX, |_| LOOKUP_TIMEOUT);
        match tokio::time::timeout(patience, self.placement.stores()).await {
            Ok(Ok(stores)) => {
                let found = stores.iter().find(|found| found.id == store.0);
                start = found
                    .and_then(|found| found.start.as_ref())
                    .map(Start::from);
                self.update_addresses(addresses(&stores)).await;
            }
            Ok(Err(error)) => {
                tracing::debug!(%store, "cannot look up the address of a store: {error}")
            }
            Err(_) => tracing::debug!(%store, "the look-up of a store's address timed out"),
        }
        Some(Destination {
            address: self.cached_address(store)?,
            incarnation: None,
            start_number: start.map(|start| start.number),
            process: start.map_or(0, |start| start.process),
        })
    }

    /// Returns the id of the stores' cluster.
    pub(crate) fn cluster_id(&self) -> u64 {
        self.placement.header().cluster_id
    }

    /// Returns the addresses of all stores, from the cache if placement does not respond.
    pub(crate) async fn all(&self) -> Addresses {
        if let Ok(Ok(stores)) = tokio::time::timeout(LOOKUP_TIMEOUT, self.placement.stores()).await
        {
            self.update_addresses(addresses(&stores)).await;
        }
        self.known.lock().all().clone()
    }

    /// Returns a store's last known address.
    pub fn cached_address(&self, store: StoreId) -> Option<String> {
        self.known.lock().all().get(&store).cloned()
    }

    async fn update_addresses(&self, addresses: Addresses) {
        *self.known.lock() = KnownAddresses::from_list(addresses.clone());
        self.list_relays();
        // Unchanged addresses need no thread, and do not wait for a disk that hangs.
        if self.saved.lock().replace(addresses.clone()).as_ref() == Some(&addresses) {
            return;
        }
        let files = Arc::clone(&self.files);
        let written = tokio::task::spawn_blocking(move || address_book::write(&files, &addresses));
        match written.await {
            Ok(Ok(())) => {}
            // Not fatal: the previously saved addresses, or placement, can be used instead.
            Ok(Err(error)) => tracing::warn!("cannot save the addresses of stores: {error}"),
            Err(error) => tracing::warn!("cannot save the addresses of stores: {error}"),
        }
    }
}

impl Resolver for Stores {
    fn resolve(&self, store: StoreId) -> BoxFuture<'_, Option<Destination>> {
        self.find(store).boxed()
    }

    fn credentials(&self) -> Credentials {
        self.placement.credentials().clone()
    }

    fn own_address(&self) -> String {
        self.own_address.clone()
    }

    fn on_address_announced(&self, store: StoreId, destination: Destination) {
        if !self.known.lock().on_announced(store, destination.address) {
            tracing::warn!(%store, "ignoring an address: too many unknown stores have connected");
        }
    }
}

/// Returns the peer address of each store.
fn addresses(stores: &[metapb::Store]) -> Addresses {
    let stores = stores.iter().filter(|store| !store.address.is_empty());
    let stores = stores.map(|store| {
        let address = if store.peer_address.is_empty() {
            &store.address
        } else {
            &store.peer_address
        };
        (StoreId(store.id), address.clone())
    });
    stores.collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tinykv_env::OsEnv;

    use super::*;

    fn without_placement(data_dir: &Path) -> Stores {
        // A port on which nothing listens.
        let address = "127.0.0.1:1".parse().expect("an address");
        let away = Arc::new(Placement::new(&[address], None, Credentials::default()));
        Stores::new(
            away,
            "own:1".to_owned(),
            &MetadataFiles::new(OsEnv::shared(), data_dir),
        )
    }

    #[tokio::test]
    async fn announced_addresses_are_used_until_placement_lists_the_stores() {
        let temp = tempfile::tempdir().expect("temp dir");
        let stores = without_placement(temp.path());
        let listed = Addresses::from([(StoreId(1), "listed:1".to_owned())]);
        stores.update_addresses(listed.clone()).await;
        for id in 1..=2 {
            let destination = Destination {
                address: format!("announced:{id}"),
                incarnation: None,
                start_number: None,
                process: 0,
            };
            stores.on_address_announced(StoreId(id), destination);
        }
        let all = stores.all().await;
        for (id, address) in [(StoreId(1), "announced:1"), (StoreId(2), "announced:2")] {
            assert_eq!(stores.find(id).await.expect("known").address, address);
            assert_eq!(all[&id], address);
        }
        stores.update_addresses(listed.clone()).await;
        assert_eq!(stores.all().await, listed);
    }

    #[tokio::test]
    async fn saved_addresses_are_used_while_placement_is_down() {
        let temp = tempfile::tempdir().expect("temp dir");
        let stores = || without_placement(temp.path());
        let first = stores();
        assert_eq!(
            first.find(StoreId(2)).await.map(|found| found.address),
            None
        );
        let known = metapb::Store {
            id: 2,
            address: "clients:1".to_owned(),
            peer_address: "peers:1".to_owned(),
            ..metapb::Store::default()
        };
        first.update_addresses(addresses(&[known])).await;
        let again = stores();
        let found = again.find(StoreId(2)).await.map(|found| found.address);
        assert_eq!(found.as_deref(), Some("peers:1"));
    }
}
