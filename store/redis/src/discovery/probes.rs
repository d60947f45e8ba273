//! The task that probes the other stores, and notifies this store's clients of changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tinykv_process::process::Stop;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::election::{Report, Topology};
use super::{Discovery, sentinel};
use crate::pubsub::{Hub, StoreId};

/// Interval between the probes of one store.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// Time after which a store counts as silent.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval at which the stores are listed.
const LIST_INTERVAL: Duration = Duration::from_secs(5);

/// The access to other stores. The process implements it, because this crate knows neither placement nor
/// gRPC.
pub trait Prober: Send + Sync {
    /// Returns the addresses of the stores within a second, if necessary from an earlier list.
    fn stores(&self) -> BoxFuture<'_, BTreeMap<StoreId, String>>;

    /// Returns the result of [`Discovery::report`] at a store, or `None` if the call fails.
    fn probe(&self, store: StoreId, address: &str) -> BoxFuture<'static, Option<Report>>;
}

impl Discovery {
    /// Probes the other stores, from the first use until `stop` is requested.
    pub fn run(
        self: Arc<Discovery>,
        prober: Box<dyn Prober>,
        hub: Hub,
        stop: Stop,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                () = self.follow(prober.as_ref(), &hub) => {}
                () = stop.requested() => {}
            }
        })
    }

    async fn follow(&self, prober: &dyn Prober, hub: &Hub) {
        self.in_use.wait().await;
        let mut others = self.list_others(prober).await;
        let list_later = || {
            sleep(LIST_INTERVAL)
                .then(|()| self.list_others(prober))
                .boxed()
        };
        let (started, mut listing) = (Instant::now(), list_later());
        let (mut probes, mut in_flight) = (FuturesUnordered::new(), BTreeSet::new());
        let (mut announced, mut was_ready) = (None, false);
        let mut ticks = interval(PROBE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    for (&store, address) in &others {
                        if in_flight.insert(store) {
                            let probe = timeout(PROBE_TIMEOUT, prober.probe(store, address));
                            probes.push(async move { (store, probe.await.ok().flatten()) });
                        }
                    }
                }
                Some((store, report)) = probes.next() => {
                    in_flight.remove(&store);
                    self.election.send_modify(|it| it.on_probe(store, report));
                    // One step serves all reports of a round, unless a store is slow.
                    if !in_flight.is_empty() {
                        continue;
                    }
                }
                listed = &mut listing => (others, listing) = (listed, list_later()),
            }
            let (is_ready, now) = ((self.is_ready)(), started.elapsed());
            self.election.send_modify(|it| it.step(is_ready, now));
            self.announce(hub, &mut announced);
            was_ready |= is_ready;
            if was_ready && self.election.borrow().is_withdrawn() {
                was_ready = false;
                self.drain_open_connections();
            }
        }
    }

    async fn list_others(&self, prober: &dyn Prober) -> BTreeMap<StoreId, String> {
        let mut stores = prober.stores().await;
        self.election.send_modify(|election| {
            stores.remove(&election.own);
            election.on_stores(stores.keys().copied());
        });
        stores
    }

    /// Sends the changes since `announced` to this store's subscribers.
    fn announce(&self, hub: &Hub, announced: &mut Option<Topology>) {
        let Some(current) = self.election.borrow().topology() else {
            return;
        };
        if announced.as_ref().map(Topology::primary) != Some(current.primary()) {
            tracing::info!(address = %current.primary(), "naming a primary to Redis clients");
        }
        if let Some(before) = announced {
            for name in &self.names {
                for (channel, text) in sentinel::events(name, before, &current) {
                    hub.publish_locally(channel.as_bytes(), text.as_bytes());
                }
            }
        }
        *announced = Some(current);
    }
}
