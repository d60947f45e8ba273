//! The client for raw keys: plain keys and values without transactions or keyspaces.

mod atomic;
mod batch;
mod expiry;
mod range;
mod scan;
mod transact;
mod write;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::{Asker, check_key, check_value};
use tinykv_proto::kvrpcpb;

use crate::Credentials;
use crate::error::Error;
use crate::range::Visit;
use crate::retry::Target;
use crate::route_fallback::RouteFallback;
use crate::routing::{Peer, Point, Route};
use crate::shell::{Driver, Rpc};

pub use atomic::{Condition, PutOptions, Swap};
pub use expiry::{Expired, Expiry};
pub use scan::{Expiring, ExpiryScan, ScanStream};
pub use transact::{EncodedTransaction, TransactError};
pub use write::WriteBatch;

/// What can be set for a client. The defaults are good for most.
#[derive(Clone, Debug)]
pub struct Options {
    /// How long a call may take with all its look-ups, attempts and waits. Calls over many regions
    /// (scans, counts, range removals) may take so long for each region.
    pub deadline: Duration,
}

impl Default for Options {
    /// Ten seconds: several elections.
    fn default() -> Options {
        Options {
            deadline: Duration::from_secs(10),
        }
    }
}

/// A client for raw keys.
///
/// A program needs one. Cloning it is cheap, and clones share connections and routes: give one to
/// every task. Connections belong to the runtime in which a call first needed them.
///
/// # Giving up a call
///
/// Every call may be given up by dropping its future, by a `select!` or a `timeout` around it for
/// example. One that was never polled has sent nothing. A write that was polled may have been
/// applied, or may be yet, at most once: it is undetermined, as with [`Error::Undetermined`], and a batch
/// may be written in part. To learn the fate of a write, let it end in a task of its own; it ends at
/// its deadline at the latest ([`Options::deadline`]).
#[derive(Clone, Debug)]
pub struct RawClient {
    driver: Arc<Driver>,
    options: Options,
}

/// Where a key lives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// Its region.
    pub route: Arc<Route>,
    /// The region's replicas, each with the address of its store as far as placement knows it.
    pub peers: Vec<(Peer, Option<String>)>,
}

impl RawClient {
    /// A client of the cluster whose placement driver has these members, `host:port` each
    /// ([`PlacementAddresses`](crate::PlacementAddresses) checks them before); some of them are
    /// enough. Fails if none answers before the deadline.
    pub async fn connect(placements: &[String], options: Options) -> Result<RawClient, Error> {
        RawClient::connect_with(placements, options, Credentials::default()).await
    }

    /// The same with TLS and an identity.
    pub async fn connect_with(
        placements: &[String],
        options: Options,
        credentials: Credentials,
    ) -> Result<RawClient, Error> {
        let client = RawClient::new_with(placements, options, credentials);
        client
            .driver
            .locate(Point::At(Bytes::new()), client.deadline())
            .await?;
        Ok(client)
    }

    /// The same as [`RawClient::connect`], without asking anybody yet: the first call does.
    pub fn new(placements: &[String], options: Options) -> RawClient {
        RawClient::new_with(placements, options, Credentials::default())
    }

    /// The same with TLS and an identity.
    pub fn new_with(
        placements: &[String],
        options: Options,
        credentials: Credentials,
    ) -> RawClient {
        RawClient {
            driver: Arc::new(Driver::new(placements, Asker::Raw, None, credentials)),
            options,
        }
    }

    /// The same as [`RawClient::new`], for a process that knows regions by itself.
    pub fn beside(
        known: Arc<dyn RouteFallback>,
        placements: &[String],
        options: Options,
    ) -> RawClient {
        RawClient::beside_with(known, placements, options, Credentials::default())
    }

    /// The same with TLS and an identity.
    pub fn beside_with(
        known: Arc<dyn RouteFallback>,
        placements: &[String],
        options: Options,
        credentials: Credentials,
    ) -> RawClient {
        RawClient {
            driver: Arc::new(Driver::new(
                placements,
                Asker::Raw,
                Some(known),
                credentials,
            )),
            options,
        }
    }

    /// The same client with other options, sharing everything.
    pub fn with_options(&self, options: Options) -> RawClient {
        RawClient {
            driver: self.driver.clone(),
            options,
        }
    }

    /// The value of a key, if it has one.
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

    /// Removes a key; a missing one is fine.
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

    /// Where a key lives: as it is cached, or else as placement says.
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

    /// Where the leader of the placement driver is, `host:port`, as its members say now. Each of
    /// them is asked once; an election is waited out as long as they hold their answers.
    pub async fn placement_leader(&self) -> Result<String, Error> {
        let leader = self.driver.placement_leader(self.deadline()).await?;
        Ok(leader.to_string())
    }

    /// One call for the region of a key.
    async fn call<R: Rpc>(
        &self,
        key: &Bytes,
        request: impl FnMut(&Target) -> R + Send,
    ) -> Result<(R::Response, Arc<Route>), Error> {
        self.driver
            .call(Point::At(key.clone()), self.deadline(), request)
            .await
    }

    /// Makes the next call of a visit.
    async fn go_on<V>(&self, visit: &mut V) -> Result<(), Error>
    where
        V: Visit<Request: Rpc> + Send + Sync,
    {
        self.driver.go_on(visit, self.deadline()).await
    }

    /// Makes all calls of a visit.
    async fn finish<V>(&self, visit: &mut V) -> Result<(), Error>
    where
        V: Visit<Request: Rpc> + Send + Sync,
    {
        while visit.point().is_some() {
            self.go_on(visit).await?;
        }
        Ok(())
    }

    /// When a call that begins now has to be over.
    fn deadline(&self) -> Duration {
        self.driver.clock.now() + self.options.deadline
    }
}
