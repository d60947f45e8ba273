//! The one look-up from a key to its region.
//!
//! A key of a named kind has one region. Otherwise it may have two, and these facts decide, in this order:
//!
//! 1. The kinds that have stored keys with the key as their prefix.
//! 2. If neither has: the kinds for which a region begins at the key, as after a split before a load.
//!
//! If nothing decides, or a scan fails, the look-up is in doubt, and no change may rely on it.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::try_join_all;
use tinykv_keys::KeySet;
use tokio::sync::OnceCell;

use super::keys::{checked_range, span, span_of_keys};
use super::region::Listing;
use super::{Admin, AdminError, KeyKind, Region, Selection};
use crate::{Options, RawClient, Scan, TransactionClient, TransactionError, TransactionOptions};

/// Maximum number of keys whose scans run at the same time.
const LOOKUPS_AT_ONCE_MAX: usize = 16;

/// The result of a look-up.
#[derive(Debug)]
pub struct Lookup {
    /// One region, or that of the raw key and then that of the transactional key.
    pub regions: Vec<Region>,
    /// Set if nothing has decided between the two.
    pub doubt: Option<AdminError>,
}

/// Looks up keys in one listing.
pub(super) struct Locator<'a> {
    admin: &'a Admin,
    sets: Vec<KeySet>,
    listing: Listing,
    /// The clients for the scans. Most look-ups need none.
    clients: OnceCell<(RawClient, TransactionClient)>,
}

impl Lookup {
    /// Returns the regions, unless the look-up is in doubt.
    pub fn certain(self) -> Result<Vec<Region>, AdminError> {
        self.doubt.map_or(Ok(self.regions), Err)
    }
}

impl Admin {
    /// Returns the region of a key, which need not exist.
    ///
    /// With [`KeyKind::Any`], the raw and the transactional key may be in different regions. The result then
    /// has the region of each kind that has keys with this prefix or, if neither has, of each kind for which
    /// a region begins at the key.
    ///
    /// # Errors
    /// Fails with [`AdminError::Ambiguous`] if that leaves no region, or if the keys cannot be read.
    pub async fn find(
        &self,
        kind: KeyKind,
        key: impl Into<Bytes>,
    ) -> Result<Vec<Region>, AdminError> {
        self.look_up(kind, key.into()).await?.certain()
    }

    /// Like `find`, but returns both regions if it is in doubt.
    #[doc(hidden)]
    pub async fn look_up(&self, kind: KeyKind, key: Bytes) -> Result<Lookup, AdminError> {
        let locator = self.locator(kind, std::slice::from_ref(&key)).await?;
        locator.look_up(&key).await
    }

    /// Returns the regions that hold any of the selected keys, in key order. Single keys are looked up as by
    /// [`Admin::find`].
    pub async fn regions(
        &self,
        kind: KeyKind,
        selection: Selection,
    ) -> Result<Vec<Region>, AdminError> {
        match selection {
            Selection::Keys(keys) => {
                let locator = self.locator(kind, &keys).await?;
                Ok(in_key_order(locator.find_all(&keys).await?))
            }
            Selection::Range { from, to } => {
                let (sets, range) = (self.key_sets(kind), checked_range(&from, &to)?);
                let mut regions = self.list(&span(&sets, &from, &to)).await?.regions;
                regions.retain(|region| {
                    let mut held = sets.iter().filter_map(|it| it.keys_in(&region.bounds()));
                    held.any(|it| it.as_bounds().overlaps(&range))
                });
                Ok(regions)
            }
        }
    }

    pub(super) async fn locator(
        &self,
        kind: KeyKind,
        keys: &[Bytes],
    ) -> Result<Locator<'_>, AdminError> {
        let sets = self.key_sets(kind);
        let listing = self.list(&span_of_keys(&sets, keys)).await?;
        Ok(Locator {
            admin: self,
            sets,
            listing,
            clients: OnceCell::new(),
        })
    }
}

impl Locator<'_> {
    /// Returns the key's region of each kind for which a region begins at it.
    pub(super) fn beginning_at(&self, key: &[u8]) -> Result<Vec<Region>, AdminError> {
        let mut regions = Vec::new();
        for set in &self.sets {
            let region = self.listing.region_of(*set, key)?;
            if set.begins_at(region.start(), key) {
                regions.push(region.found_as(KeyKind::of(*set)));
            }
        }
        Ok(regions)
    }

    /// Returns the regions of all keys, with repetitions. Fails if any look-up is in doubt.
    pub(super) async fn find_all(&self, keys: &[Bytes]) -> Result<Vec<Region>, AdminError> {
        let mut regions = Vec::new();
        for window in keys.chunks(LOOKUPS_AT_ONCE_MAX) {
            let mut lookups = Vec::new();
            for key in window {
                lookups.push(self.look_up(key));
            }
            for lookup in try_join_all(lookups).await? {
                regions.extend(lookup.certain()?);
            }
        }
        Ok(regions)
    }

    async fn look_up(&self, key: &Bytes) -> Result<Lookup, AdminError> {
        let certain = |regions| Lookup {
            regions,
            doubt: None,
        };
        let mut regions = Vec::new();
        for set in &self.sets {
            let region = self.listing.region_of(*set, key)?;
            regions.push(region.found_as(KeyKind::of(*set)));
        }
        let [raw, transactional] = &regions[..] else {
            return Ok(certain(regions));
        };
        if raw.id() == transactional.id() {
            return Ok(certain(vec![raw.found_as(KeyKind::Any)]));
        }

        // A scan of an unavailable region would only wait for its deadline.
        let stored = match regions.iter().find(|it| it.status().is_unavailable) {
            Some(region) => Err(format!("region {} is unavailable", region.id())),
            None => Box::pin(self.stored_kinds(key)).await,
        };
        let reason = match stored {
            Ok(kinds) if kinds.is_empty() => match self.beginning_at(key)? {
                none if none.is_empty() => "no stored key begins with it".to_owned(),
                beginning => return Ok(certain(beginning)),
            },
            Ok(kinds) => {
                regions.retain(|it| kinds.contains(&it.kind()));
                return Ok(certain(regions));
            }
            Err(cause) => format!("the stored keys cannot be read ({cause})"),
        };
        let doubt = Some(AdminError::Ambiguous {
            key: key.clone(),
            raw: raw.id(),
            transactional: transactional.id(),
            reason,
        });
        Ok(Lookup { regions, doubt })
    }

    /// Returns the kinds that have a key with this prefix, or the first line of the error.
    async fn stored_kinds(&self, prefix: &[u8]) -> Result<Vec<KeyKind>, String> {
        let mut kinds = Vec::new();
        for set in &self.sets {
            match self.has_keys(*set, prefix).await {
                Ok(false) => {}
                // A locked key is being written.
                Ok(true) | Err(TransactionError::Locked { .. }) => kinds.push(KeyKind::of(*set)),
                Err(TransactionError::Call(error)) => return Err(error.summary()),
                Err(error) => return Err(error.to_string()),
            }
        }
        Ok(kinds)
    }

    async fn has_keys(&self, set: KeySet, prefix: &[u8]) -> Result<bool, TransactionError> {
        let connected = self.clients.get_or_try_init(|| Box::pin(self.connect()));
        let (raw, transactional) = connected.await?;
        let first = Scan::prefix(set.prefixed(prefix)).keys_only().limit(1);
        match KeyKind::of(set) {
            KeyKind::Transactional => {
                let mut scan = Box::pin(transactional.snapshot()).await?.scan(first);
                Ok(Box::pin(scan.next()).await?.is_some())
            }
            _ if set == KeySet::RAW => {
                let mut scan = raw.scan(first);
                Ok(Box::pin(scan.next()).await?.is_some())
            }
            // Only TiKV's clients can read the raw keys of a keyspace.
            _ => Ok(false),
        }
    }

    async fn connect(&self) -> Result<(RawClient, TransactionClient), TransactionError> {
        let link = &self.admin.link;
        let (addresses, deadline) = (link.addresses(), link.timeout());
        let credentials = link.credentials().clone();
        let raw = RawClient::new_with(&addresses, Options { deadline }, credentials.clone());
        let options = TransactionOptions::default()
            .deadline(deadline)
            .credentials(credentials);
        Ok((raw, TransactionClient::connect(&addresses, options).await?))
    }
}

/// Sorts regions by their keys, and removes repetitions.
pub(super) fn in_key_order(mut regions: Vec<Region>) -> Vec<Region> {
    let mut seen = BTreeSet::new();
    regions.retain(|it| seen.insert(it.id()));
    regions.sort_by(|one, other| one.start().cmp(other.start()));
    regions
}
