//! Tells Sentinel and cluster-mode clients which store to connect to.
//!
//! The stores name one of them as the *primary*. That is only advice: any store serves any key, so two
//! stores that briefly name different primaries do no harm. The choice therefore needs no log and no
//! placement. A store sends nothing and sets no timer until a client of the cluster first asks.
//! A store may have a second port, the *discovery port*, for clients that need another kind of server beside the
//! primary. It reports the mode `sentinel`, and in cluster mode it acts as a master that redirects.
//!
//!
//! * `election` chooses the primary from the stores' reports, without I/O.
//! * `sentinel` and `slots` describe the result in the two protocols.
//! * `probes` is the task that collects the reports.

mod election;
mod probes;
mod sentinel;
mod slots;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_process::process::Stop;
use tinykv_types::reply::Reply;
use tokio::sync::{SetOnce, watch};
use tokio::time::timeout;

use crate::pubsub::StoreId;
use election::Election;

pub use election::{Choice, Endpoint, Report};
pub use probes::Prober;
pub(crate) use sentinel::{SentinelQuery, is_event_channel};
pub(crate) use slots::{SPARE_SLOTS, SlotsQuery, key_slot};

/// Maximum time that a client's query waits for a primary.
const PRIMARY_WAIT_MAX: Duration = Duration::from_secs(2);

/// Maximum time that a stopping store waits until the others no longer name it.
const WITHDRAWAL_WAIT_MAX: Duration = Duration::from_secs(2);

/// The identity under which a store appears to clients.
#[derive(Clone, Debug)]
pub struct DiscoveryOptions {
    /// Id of the store.
    pub store: StoreId,
    /// The address at which clients reach the store's Redis port.
    pub endpoint: Endpoint,
    /// The names under which Sentinel clients ask for the primary.
    pub names: Vec<String>,
}

/// A store's knowledge of the stores that serve Redis clients.
pub struct Discovery {
    names: Vec<String>,
    is_ready: Box<dyn Fn() -> bool + Send + Sync>,
    /// Only the task of `probes` changes it.
    election: watch::Sender<Election>,
    /// Set by the first query or probe.
    in_use: SetOnce<()>,
    /// The signal that drains the open connections. It is replaced unless the store is stopping.
    drain: Mutex<Stop>,
}

/// A client's question about the stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    Sentinel(SentinelQuery),
    Slots(SlotsQuery),
}

impl Discovery {
    /// Creates the state of one store. `is_ready` must not block.
    pub fn new(
        options: DiscoveryOptions,
        is_ready: Box<dyn Fn() -> bool + Send + Sync>,
    ) -> Arc<Discovery> {
        Arc::new(Discovery {
            names: options.names,
            is_ready,
            election: watch::Sender::new(Election::new(options.store, options.endpoint)),
            in_use: SetOnce::new(),
            drain: Mutex::default(),
        })
    }

    /// Answers another store's probe.
    pub fn report(&self) -> Report {
        self.activate();
        let is_ready = (self.is_ready)();
        self.election.borrow().report(is_ready)
    }

    /// Answers a client.
    pub(crate) async fn answer(&self, query: &Query) -> Reply {
        self.activate();
        self.wait(PRIMARY_WAIT_MAX, |it| it.topology().is_some())
            .await;
        let topology = self.election.borrow().topology();
        match query {
            Query::Sentinel(query) => query.answer(&self.names, topology.as_ref()),
            Query::Slots(query) => query.answer(topology.as_ref()),
        }
    }

    /// Returns whether this store names itself.
    pub(crate) fn is_primary(&self) -> bool {
        self.election
            .borrow()
            .topology()
            .is_some_and(|it| it.choice.store == it.own)
    }

    /// Returns the `MOVED` error that sends a slot to the primary, if there is one.
    pub(crate) fn redirection(&self, slot: u16) -> Option<Reply> {
        self.activate();
        let topology = self.election.borrow().topology()?;
        Some(Reply::coded_error(format!(
            "MOVED {slot} {}",
            topology.primary()
        )))
    }

    /// Waits until no store names this one, which must no longer be ready.
    pub(crate) async fn withdraw(&self) {
        if self.in_use.initialized() {
            self.wait(WITHDRAWAL_WAIT_MAX, Election::is_withdrawn).await;
        }
    }

    /// Returns the signal that drains the connections that are open now. A caller that requests it also
    /// drains all later ones.
    pub(crate) fn drain_signal(&self) -> Stop {
        self.drain.lock().clone()
    }

    /// Drains the open connections, so that their clients ask for the primary again.
    pub(crate) fn drain_open_connections(&self) {
        let mut drain = self.drain.lock();
        if !drain.is_requested() {
            std::mem::take(&mut *drain).request();
        }
    }

    fn activate(&self) {
        // Only the first use sets it.
        let _ = self.in_use.set(());
    }

    async fn wait(&self, time_max: Duration, holds: fn(&Election) -> bool) {
        let mut changes = self.election.subscribe();
        // After a timeout, the caller continues with the state as it is.
        let _ = timeout(time_max, changes.wait_for(holds)).await;
    }
}

impl fmt::Debug for Discovery {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Discovery").finish_non_exhaustive()
    }
}
