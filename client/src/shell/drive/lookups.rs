//! The driver's look-ups of regions and stores, and what it does when placement does not answer them.
//!
//! A region elects a leader without placement. To find that leader, the client needs the addresses of all
//! replicas, so it looks them up as soon as it knows a route.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::{Driver, FALLBACK_DELAY};
use crate::retry::{Call, LOOKUP_TIMEOUT_MAX, LookupFailure};
use crate::routing::{Point, Route, StoreId};
use crate::shell::lookup::{self, Located};

/// The shortest wait for placement if the call has an older answer to try, in addition to two round trips.
/// Placement delays its answer by up to a second while the region has no leader.
const PATIENCE_MIN: Duration = Duration::from_millis(1_250);

/// A look-up at placement. Look-ups are rare and their futures large, so they are boxed.
type Lookup<'a, T> = BoxFuture<'a, Result<T, LookupFailure>>;

/// The last address that placement gave for each store.
#[derive(Debug, Default)]
pub(super) struct Addresses(Mutex<BTreeMap<StoreId, StoreAddress>>);

#[derive(Debug)]
enum StoreAddress {
    /// A task is looking it up.
    Requested,
    /// No call has used it yet.
    Unused(String),
    /// A call that needs the address again has failed to reach the store there.
    Used(String),
}

impl Driver {
    pub(super) fn look_up<'a>(
        &'a self,
        point: &'a Point,
        timeout: Duration,
    ) -> Lookup<'a, Located> {
        if let Some(host) = &self.host {
            return Box::pin(async move {
                tokio::select! {
                    biased;
                    located = host.locate(point) => located.map(Located::from),
                    () = host.sleep_until(host.now() + timeout) => Err(LookupFailure::Unreachable {
                        cause: "no answer in time".to_owned(),
                    }),
                }
            });
        }
        let deadline = self.lookup_deadline(timeout);
        Box::pin(async move {
            let located = lookup::locate(&self.placement, self.key_view, point, deadline).await;
            let located = located.inspect(|it| self.learn_addresses(&it.route));
            located.or_else(|failure| match (failure, &self.fallback) {
                (failure @ LookupFailure::Unknown { .. }, _) | (failure, None) => Err(failure),
                (failure, Some(known)) => known.route(point).map(Located::from).ok_or(failure),
            })
        })
    }

    pub(super) fn find_store(&self, store: StoreId, timeout: Duration) -> Lookup<'_, String> {
        if self.host.is_some() {
            // The simulator delivers by the store's id.
            return Box::pin(async move { Ok(store.to_string()) });
        }
        let deadline = self.lookup_deadline(timeout);
        Box::pin(async move {
            let found = match self.addresses.0.lock().get(&store) {
                Some(StoreAddress::Unused(address)) => Some(address.clone()),
                _ => None,
            };
            let found = match found {
                Some(address) => Ok(address),
                None => lookup::store_address(&self.placement, store, deadline).await,
            };
            match found {
                Ok(address) => {
                    let used = StoreAddress::Used(address.clone());
                    self.addresses.0.lock().insert(store, used);
                    Ok(address)
                }
                Err(failure @ LookupFailure::Unknown { .. }) => Err(failure),
                Err(failure) => {
                    let local = self.fallback.as_ref().and_then(|it| it.address(store));
                    local.or_else(|| self.addresses.get(store)).ok_or(failure)
                }
            }
        })
    }

    /// Returns how long a call waits for a look-up that it can do without. The time grows, so that a slow
    /// placement is heard in the end.
    pub(super) fn lookup_patience(&self, call: &Call) -> Duration {
        if self.host.is_some() {
            return LOOKUP_TIMEOUT_MAX;
        }
        let spent = self.now().saturating_sub(call.started_at());
        (PATIENCE_MIN + 2 * self.placement.round_trip()).max(spent / 2)
    }

    /// Looks up the unknown addresses of a route's stores in the background.
    pub(super) fn learn_addresses(&self, route: &Route) {
        if self.host.is_some() || self.fallback.is_some() {
            return;
        }
        for store in route.peers.iter().map(|it| it.store) {
            match self.addresses.0.lock().entry(store) {
                Entry::Vacant(entry) => entry.insert(StoreAddress::Requested),
                Entry::Occupied(_) => continue,
            };
            let (addresses, placement) = (Arc::clone(&self.addresses), Arc::clone(&self.placement));
            let deadline = self.now() + LOOKUP_TIMEOUT_MAX;
            self.spawn_detached(Box::pin(async move {
                let found = lookup::store_address(&placement, store, deadline).await;
                addresses.on_learned(store, found.ok());
            }));
        }
    }

    /// Updates the replicas in a point's cached route. A leader serves calls whatever replicas they name, so
    /// a client does not otherwise notice that followers have moved.
    pub(crate) async fn refresh_replicas(&self, point: &Point) {
        let Some(cached) = self.routes.lock().find(point).cloned() else {
            return;
        };
        if self.may_check_leader(cached.region)
            && let Ok(located) = self.look_up(point, LOOKUP_TIMEOUT_MAX).await
            && located.route.epoch != cached.epoch
        {
            self.routes.lock().insert(located.route);
        }
    }

    fn lookup_deadline(&self, timeout: Duration) -> Duration {
        let timeout = match self.fallback {
            Some(_) => timeout.min(FALLBACK_DELAY),
            None => timeout,
        };
        self.now() + timeout
    }
}

impl Addresses {
    pub(super) fn has(&self, store: StoreId) -> bool {
        self.get(store).is_some()
    }

    fn get(&self, store: StoreId) -> Option<String> {
        match self.0.lock().get(&store)? {
            StoreAddress::Requested => None,
            StoreAddress::Unused(address) | StoreAddress::Used(address) => Some(address.clone()),
        }
    }

    /// Stores the result of a look-up in the background, unless a call has made its own meanwhile.
    fn on_learned(&self, store: StoreId, address: Option<String>) {
        let mut all = self.0.lock();
        if let Some(StoreAddress::Requested) = all.get(&store) {
            match address {
                Some(address) => all.insert(store, StoreAddress::Unused(address)),
                None => all.remove(&store),
            };
        }
    }
}
