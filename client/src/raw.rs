//! The client for raw keys: plain keys and values without transactions or keyspaces.

mod atomic;
mod batch;
mod conditional;
mod expiry;
mod many;
mod range;
mod scan;
mod steps;
mod units;
mod write;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::{KeyView, check_key, check_value};
use tinykv_proto::feed::Family;
use tinykv_proto::kvrpcpb;

use crate::error::Error;
use crate::range::Visit;
use crate::retry::Target;
use crate::route_fallback::RouteFallback;
use crate::routing::{Peer, Point, Route};
use crate::shell::{Driver, Rpc};
use crate::simulation::Host;
use crate::transaction::Keyspace;
use crate::watch::Source;
use crate::{Credentials, ReadFrom};

pub use atomic::{Condition, PutOptions, Swap};
pub(crate) use conditional::read_step;
pub use conditional::{Expect, SwapExpiry};
pub use expiry::{Expired, Expiry};
pub use scan::{Expiring, ExpiryScan, ScanStream};
pub use steps::{EncodedSteps, Scope, StepsError};
pub use units::UnitsMessage;
pub use write::WriteBatch;

/// Options of a client. The defaults suit most programs.
#[derive(Clone, Debug)]
pub struct Options {
    /// The time limit of a call, including all lookups, attempts and waits. For calls over many
    /// regions (scans, counts, range removals), it applies to each region.
    pub deadline: Duration,
}

impl Default for Options {
    /// Sets a deadline of ten seconds, long enough for several elections.
    fn default() -> Options {
        Options {
            deadline: Duration::from_secs(10),
        }
    }
}

/// A client for raw keys.
///
/// One client per program is enough. Cloning is cheap and clones share connections and routes, so
/// give each task a clone. A connection belongs to the runtime of the call that first needed it.
///
/// # Cancellation
///
/// Any call can be cancelled by dropping its future, for example with `select!` or `timeout`. A
/// call that was never polled has sent nothing. A write that was polled is undetermined, as with
/// [`Error::Undetermined`]: it may have been applied or may still be, at most once. A batch may be
/// partially written. To learn the outcome of a write, run it to completion in its own task; it
/// ends by its deadline ([`Options::deadline`]).
#[derive(Clone, Debug)]
pub struct RawClient {
    pub(crate) driver: Arc<Driver>,
    pub(crate) options: Options,
    read_from: ReadFrom,
}

/// The region and the replicas that hold a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The key's region.
    pub route: Arc<Route>,
    /// The region's replicas, each with its store's address if placement knows it.
    pub peers: Vec<(Peer, Option<String>)>,
}

impl RawClient {
    /// Connects to a cluster, given the `host:port` addresses of some or all placement members.
    /// [`ClientBuilder`](crate::ClientBuilder) is the usual way to connect. Fails if no
    /// member responds before the deadline.
    pub async fn connect(placements: &[String], options: Options) -> Result<RawClient, Error> {
        RawClient::connect_with(placements, options, Credentials::default()).await
    }

    /// Like `connect`, but with TLS and an identity.
    #[doc(hidden)]
    pub async fn connect_with(
        placements: &[String],
        options: Options,
        credentials: Credentials,
    ) -> Result<RawClient, Error> {
        let client = RawClient::new_with(placements, options, credentials);
        client.driver.connect(client.deadline()).await?;
        Ok(client)
    }

    /// Like [`RawClient::connect`], but connects lazily, on the first call.
    #[doc(hidden)]
    pub fn new(placements: &[String], options: Options) -> RawClient {
        RawClient::new_with(placements, options, Credentials::default())
    }

    /// Like `new`, but with TLS and an identity.
    #[doc(hidden)]
    pub fn new_with(
        placements: &[String],
        options: Options,
        credentials: Credentials,
    ) -> RawClient {
        RawClient {
            driver: Arc::new(Driver::new(placements, KeyView::Raw, None, credentials)),
            options,
            read_from: ReadFrom::Leader,
        }
    }

    /// Like [`RawClient::new`], but falls back on locally known routes when placement does not
    /// respond.
    #[doc(hidden)]
    pub fn beside(
        known: Arc<dyn RouteFallback>,
        placements: &[String],
        options: Options,
    ) -> RawClient {
        RawClient::beside_with(known, placements, options, Credentials::default())
    }

    /// Like `beside`, but with TLS and an identity.
    #[doc(hidden)]
    pub fn beside_with(
        known: Arc<dyn RouteFallback>,
        placements: &[String],
        options: Options,
        credentials: Credentials,
    ) -> RawClient {
        RawClient {
            driver: Arc::new(Driver::new(
                placements,
                KeyView::Raw,
                Some(known),
                credentials,
            )),
            options,
            read_from: ReadFrom::Leader,
        }
    }

    pub(crate) fn simulated(host: Arc<dyn Host>, seed: u64, limit: Duration) -> RawClient {
        RawClient {
            driver: Arc::new(Driver::simulated(host, KeyView::Raw, seed)),
            options: Options { deadline: limit },
            read_from: ReadFrom::Leader,
        }
    }

    pub(crate) fn feed_source(&self) -> Source {
        let (driver, limit) = (Arc::clone(&self.driver), self.options.deadline);
        Source::new(driver, Family::Raw, Keyspace::default(), limit)
    }

    /// Returns a clone of the client with different options.
    pub fn with_options(&self, options: Options) -> RawClient {
        RawClient {
            options,
            ..self.clone()
        }
    }

    /// Returns a clone of the client whose gets, scans, counts and checksums go to the replica that
    /// `read_from` selects. A read that this replica cannot serve promptly goes to the leader.
    ///
    /// ```no_run
    /// # async fn example(client: tinykv_client::RawClient) -> Result<(), tinykv_client::Error> {
    /// use std::time::Duration;
    /// use tinykv_client::ReadFrom;
    ///
    /// let nearby = client.reading_from(ReadFrom::NearestWithin(Duration::from_secs(1)));
    /// let price = nearby.get("prices/tea").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn reading_from(&self, read_from: ReadFrom) -> RawClient {
        RawClient {
            read_from,
            ..self.clone()
        }
    }

    /// Returns the value of a key, or `None` if the key does not exist.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, Error> {
        let key = key.into();
        check_key(&key)?;
        let request = |_: &_| kvrpcpb::RawGetRequest {
            key: key.clone(),
            ..Default::default()
        };
        let (response, _) = self.call(&key, request).await?;
        Ok((!response.not_found).then_some(response.value))
    }

    /// Stores a value.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), Error> {
        let (key, value) = (key.into(), value.into());
        check_key(&key)?;
        check_value(&value)?;
        let request = |_: &_| kvrpcpb::RawPutRequest {
            key: key.clone(),
            value: value.clone(),
            ..Default::default()
        };
        self.call(&key, request).await?;
        Ok(())
    }

    /// Removes a key. Succeeds even if the key does not exist.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<(), Error> {
        let key = key.into();
        check_key(&key)?;
        let request = |_: &_| kvrpcpb::RawDeleteRequest {
            key: key.clone(),
            ..Default::default()
        };
        self.call(&key, request).await?;
        Ok(())
    }

    /// Returns the location of a key. The route comes from the cache, or else from placement.
    pub async fn locate(&self, key: impl Into<Bytes>) -> Result<Location, Error> {
        let deadline = self.deadline();
        let route = self.driver.locate(Point::At(key.into()), deadline).await?;
        let mut peers = Vec::with_capacity(route.peers.len());
        for peer in &route.peers {
            let address = self.driver.store_address(peer.store, deadline).await;
            peers.push((*peer, address));
        }
        Ok(Location { route, peers })
    }

    /// Returns the `host:port` of the current placement leader. Queries each member once; during an
    /// election, waits for as long as the members delay their responses.
    pub async fn placement_leader(&self) -> Result<String, Error> {
        let leader = self.driver.placement_leader(self.deadline()).await?;
        Ok(leader.to_string())
    }

    /// Returns the time on the client's monotonic clock, which the simulator replaces.
    #[doc(hidden)]
    pub fn now(&self) -> Duration {
        self.driver.now()
    }

    /// Sleeps on the clock of [`RawClient::now`].
    #[doc(hidden)]
    pub async fn sleep(&self, time: Duration) {
        let until = self.driver.deadline_after(time);
        self.driver.sleep_until(until).await;
    }

    /// Makes one call to the region of a key.
    async fn call<R: Rpc>(
        &self,
        key: &Bytes,
        mut request: impl FnMut(&Target) -> R + Send,
    ) -> Result<(Box<R::Response>, Arc<Route>), Error> {
        let mut request = |target: &Target| Ok(request(target));
        R::drive(
            &self.driver,
            R::ACCESS,
            self.read_from,
            Point::At(key.clone()),
            self.deadline(),
            &mut request,
        )
        .await
    }

    /// Makes the next call of a visit.
    async fn visit_next<V>(&self, visit: &mut V) -> Result<(), Error>
    where
        V: Visit<Request: Rpc> + Send + Sync,
    {
        self.driver
            .visit_next(self.read_from, visit, self.deadline())
            .await
    }

    /// Makes all calls of a visit.
    async fn visit_all<V>(&self, visit: &mut V) -> Result<(), Error>
    where
        V: Visit<Request: Rpc> + Send + Sync,
    {
        while visit.point().is_some() {
            self.visit_next(visit).await?;
        }
        Ok(())
    }

    /// Returns the deadline of a call that starts now.
    pub(crate) fn deadline(&self) -> Duration {
        self.driver.deadline_after(self.options.deadline)
    }
}
