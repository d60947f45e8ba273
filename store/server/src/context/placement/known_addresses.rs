//! The addresses of other stores, as far as one store knows them. This module does no I/O.

use std::collections::BTreeMap;

use tinykv_mutants::{Mutant, planted};
use tinykv_replica::StoreId;

/// Maximum number of stores that are known only from their own announcements.
const UNLISTED_MAX: usize = 1_024;

/// The peer address (`host:port`) of each store.
pub type Addresses = BTreeMap<StoreId, String>;

/// Placement's last list of stores, corrected by the addresses that stores have announced since.
///
/// A store that has joined or moved after that list knows this store, so it can connect to it, and it
/// announces its address in the hello.
#[derive(Debug, Default)]
pub struct KnownAddresses {
    addresses: Addresses,
    /// The number of stores in placement's last list.
    listed: usize,
}

impl KnownAddresses {
    /// Creates the addresses from a list of placement's, or from the copy in the data directory.
    pub fn from_list(addresses: Addresses) -> KnownAddresses {
        KnownAddresses {
            listed: addresses.len(),
            addresses,
        }
    }

    /// Records the address in an admitted hello. Returns false if too many stores are unlisted.
    pub fn on_announced(&mut self, store: StoreId, address: String) -> bool {
        let fits = self.addresses.len() < self.listed + UNLISTED_MAX
            || self.addresses.contains_key(&store);
        if fits && !planted(Mutant::AnnouncementIgnored) {
            self.addresses.insert(store, address);
        }
        fits
    }

    /// Returns the address of each known store.
    pub fn all(&self) -> &Addresses {
        &self.addresses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcements_correct_listed_addresses_and_are_limited() {
        let mut known = KnownAddresses::from_list([(StoreId(0), "listed:1".to_owned())].into());
        for id in 1..=2 * UNLISTED_MAX {
            let is_kept = known.on_announced(StoreId(id as u64), format!("announced:{id}"));
            assert_eq!(is_kept, id <= UNLISTED_MAX);
        }
        assert!(known.on_announced(StoreId(0), "moved:1".to_owned()));
        assert_eq!(known.all()[&StoreId(0)], "moved:1");
        assert_eq!(known.all().len(), 1 + UNLISTED_MAX);
    }
}
