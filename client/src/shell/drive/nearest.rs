//! Measures the round trips to a region's stores, for reads at the nearest replica.

use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, select_ok};
use tokio::time::timeout_at;

use super::Driver;
use crate::error::Error;
use crate::retry::{Access, Call};
use crate::routing::{Point, Route, StoreId};

/// Maximum time for which a read waits for addresses and for its region's first connection.
const MEASURE_TIME_MAX: Duration = Duration::from_millis(500);

impl Driver {
    /// Creates a read that starts at the nearest replica, or at the leader if no distance is known.
    pub(super) async fn new_nearest_read(
        &self,
        point: Point,
        staleness_max: Duration,
        deadline: Duration,
    ) -> Result<Call, Error> {
        let cached = self.routes.lock().find(&point).cloned();
        let route = match cached {
            Some(route) => route,
            None => Box::pin(self.locate(point.clone(), deadline)).await?,
        };
        let now = self.now();
        let due = self.distances.lock().take_due(&route, now);
        if !due.is_empty() {
            let patience = MEASURE_TIME_MAX.min(deadline.saturating_sub(now) / 4);
            Box::pin(self.measure(&route, due, now + patience)).await;
        }
        let mut call = self.new_call(Access::Read, point, deadline);
        let random = self.random();
        if let Some(store) = self.distances.lock().nearest(&route, random) {
            call.prefer_replica(store, staleness_max);
        }
        Ok(call)
    }

    /// Records the round trips of open connections, and opens the others in the background. Waits for the
    /// first of those only if the route has no measured store.
    async fn measure(&self, route: &Route, stores: Vec<StoreId>, until: Duration) {
        if self.host.is_some() {
            // All simulated stores are equally near.
            return stores
                .into_iter()
                .for_each(|it| self.distances.lock().on_measured(it, Duration::ZERO));
        }
        let addresses = join_all(stores.iter().map(|it| self.cached_address(*it, until))).await;
        let mut opening = Vec::new();
        for (store, address) in stores.into_iter().zip(addresses) {
            let mut measured = Box::pin(async move {
                let connection = self
                    .connections
                    .get(&address.ok_or(())?)
                    .await
                    .map_err(drop)?;
                self.distances
                    .lock()
                    .on_measured(store, connection.channel.round_trip());
                Ok::<(), ()>(())
            });
            if measured.as_mut().now_or_never().is_none() {
                opening.push(measured);
            }
        }
        if !opening.is_empty() && self.distances.lock().nearest(route, 0).is_none() {
            let _otherwise_the_leader_serves =
                timeout_at(self.clock.instant(until), select_ok(opening)).await;
        }
    }

    async fn cached_address(&self, store: StoreId, until: Duration) -> Option<String> {
        if let Some(address) = self.routes.lock().address(store) {
            return Some(address.to_string());
        }
        let address = self
            .find_store(store, until.saturating_sub(self.now()))
            .await
            .ok()?;
        self.routes.lock().set_address(store, &address);
        Some(address)
    }
}
