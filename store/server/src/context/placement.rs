//! The store's calls to the placement driver, over the link that all TinyKV programs share
//! (`tinykv_client::placement`).
//!
//! Each call is a single attempt. [`Placement::retry`] retries a call that must succeed.

mod address_book;
mod first_cluster;
mod known_addresses;
mod policy;
mod stores;

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use tinykv_client::Address;
use tinykv_client::placement::Link;
use tinykv_process::failure::Failure;
use tinykv_process::identity::{Identity, StartHistory};
use tinykv_process::process::Stop;
use tinykv_process::version::{CLUSTER_VERSION_FIRST, CLUSTER_VERSION_MAX};
use tinykv_proto::pdpb::pd_client::PdClient;
use tinykv_proto::{metapb, pdpb, placement};
use tinykv_tls::Credentials;
use tinykv_transaction::Timestamp;
use tonic::Status;

use super::convert;
use super::platform;

pub use known_addresses::{Addresses, KnownAddresses};
pub use stores::Stores;
pub use tinykv_client::placement::CallError;

/// Timeout for one call, slightly longer than a placement election.
const CALL_TIME_MAX: Duration = Duration::from_secs(3);

/// A store's client for the placement driver.
#[derive(Debug)]
pub struct Placement {
    link: Link,
    /// The process starts recorded in the data directory.
    starts: Mutex<StartHistory>,
}

impl Placement {
    /// Creates a client for the members at `addresses`. `identity` is the store's identity, if it
    /// has one yet.
    pub fn new(
        addresses: &[Address],
        identity: Option<Identity>,
        credentials: Credentials,
    ) -> Placement {
        let placement = Placement {
            link: Link::new_with(addresses, CALL_TIME_MAX, credentials),
            starts: Mutex::default(),
        };
        if let Some(identity) = identity {
            placement.identify(identity, StartHistory::default());
        }
        placement
    }

    /// Attaches this identity, and the current process start (the last of `starts`), to all further
    /// calls.
    pub fn identify(&self, identity: Identity, starts: StartHistory) {
        self.link.set_sender(pdpb::RequestHeader {
            cluster_id: identity.cluster_id,
            sender_id: identity.member_id,
            sender_incarnation: identity.incarnation,
            sender_start: identity.start_number,
            sender_process: starts.last().process,
            ..pdpb::RequestHeader::default()
        });
        *self.starts.lock() = starts;
    }

    /// Chooses the cluster of a new store among the members at `addresses`, and returns its id.
    pub async fn choose_cluster(&self, addresses: &[Address]) -> Result<u64, CallError> {
        let cluster_id = first_cluster::ask(addresses, self.credentials()).await?;
        self.link.set_sender(pdpb::RequestHeader {
            cluster_id,
            ..pdpb::RequestHeader::default()
        });
        Ok(cluster_id)
    }

    /// Allocates `count` unused ids.
    pub async fn allocate(&self, count: u32) -> Result<RangeInclusive<u64>, CallError> {
        let request = pdpb::AllocIdRequest {
            header: None,
            count,
        };
        let last = self.link.call(request).await?.id;
        let first = last.checked_sub(u64::from(count.max(1)) - 1);
        match first {
            Some(first) if first > 0 => Ok(first..=last),
            _ => Err(CallError::Refused {
                kind: pdpb::ErrorType::InvalidValue,
                message: format!("{last} cannot be the last of {count} ids"),
            }),
        }
    }

    /// Allocates a new timestamp.
    pub async fn timestamp(&self) -> Result<Timestamp, CallError> {
        let request = pdpb::TsoRequest {
            header: Some(self.link.header()),
            count: 1,
            ..pdpb::TsoRequest::default()
        };
        let mut client = PdClient::new(self.link.leader().await?.channel);
        let drawn = async {
            let answers = client.tso(futures::stream::iter([request])).await?;
            answers.into_inner().message().await
        };
        let drawn = self.with_timeout(drawn).await?;
        let timestamp = drawn.and_then(|answer| answer.timestamp);
        timestamp
            .map(convert::timestamp_from_proto)
            .ok_or_else(|| CallError::NoAnswer {
                cause: "the stream of timestamps ended".to_owned(),
            })
    }

    /// Awaits a streaming call with a timeout. After a failure, the next call rediscovers the
    /// leader.
    async fn with_timeout<T>(
        &self,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, CallError> {
        let answer = tokio::time::timeout(CALL_TIME_MAX, call).await;
        let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
        answer.map_err(|status| {
            self.link.forget_leader();
            CallError::NoAnswer {
                cause: format!("{:?}: {}", status.code(), status.message()),
            }
        })
    }

    /// Returns the cluster version in force. Placement of every release answers this call, also before
    /// the store has registered.
    pub async fn cluster_version(&self) -> Result<u32, CallError> {
        let overview = self
            .link
            .call(placement::OverviewRequest::default())
            .await?;
        Ok(overview.cluster_version.max(CLUSTER_VERSION_FIRST))
    }

    /// Returns whether the cluster is bootstrapped.
    pub async fn is_bootstrapped(&self) -> Result<bool, CallError> {
        let request = pdpb::IsBootstrappedRequest::default();
        Ok(self.link.call(request).await?.bootstrapped)
    }

    /// Bootstraps the cluster with this store and these regions.
    pub async fn bootstrap(
        &self,
        store: metapb::Store,
        regions: Vec<metapb::Region>,
    ) -> Result<(), CallError> {
        let request = pdpb::BootstrapRequest {
            header: None,
            store: Some(store),
            region: regions.first().cloned(),
            regions,
            cluster_version_max: CLUSTER_VERSION_MAX,
        };
        self.link.call(request).await.map(drop)
    }

    /// Registers this store.
    pub async fn put_store(&self, store: metapb::Store) -> Result<(), CallError> {
        let request = pdpb::PutStoreRequest {
            header: None,
            store: Some(store),
            cluster_version_max: CLUSTER_VERSION_MAX,
            starts: self.starts.lock().to_proto(),
        };
        self.link.call(request).await.map(drop)
    }

    /// Reports that the store is up.
    pub async fn store_heartbeat(
        &self,
        heartbeat: pdpb::StoreHeartbeatRequest,
    ) -> Result<pdpb::StoreHeartbeatResponse, CallError> {
        self.link.call(heartbeat).await
    }

    /// Reports this store's lock waits and returns the detected deadlocks.
    pub async fn report_lock_waits(
        &self,
        report: placement::ReportLockWaitsRequest,
    ) -> Result<Vec<placement::Deadlock>, CallError> {
        Ok(self.link.call(report).await?.deadlocks)
    }

    /// Returns placement's view of a region, or `None` if the id is unknown.
    pub async fn region(&self, region_id: u64) -> Result<Option<metapb::Region>, CallError> {
        let request = pdpb::GetRegionByIdRequest {
            region_id,
            ..pdpb::GetRegionByIdRequest::default()
        };
        optional_region(self.link.call(request).await)
    }

    /// Returns placement's view of the region that contains a routing key, or `None` if it knows
    /// none.
    pub async fn region_at(&self, key: &[u8]) -> Result<Option<metapb::Region>, CallError> {
        let request = pdpb::GetRegionRequest {
            region_key: key.to_vec().into(),
            ..pdpb::GetRegionRequest::default()
        };
        optional_region(self.link.call(request).await)
    }

    /// Returns all stores that have not been removed from the cluster.
    pub async fn stores(&self) -> Result<Vec<metapb::Store>, CallError> {
        let request = pdpb::GetAllStoresRequest {
            header: None,
            exclude_tombstone_stores: true,
        };
        Ok(self.link.call(request).await?.stores)
    }

    /// Allocates ids for the regions and peers of a split. Returns them with the split keys that
    /// placement chose, both in key order.
    pub async fn ask_batch_split(
        &self,
        region: metapb::Region,
        keys: &[Bytes],
        reason: pdpb::SplitReason,
    ) -> Result<(Vec<pdpb::SplitId>, Vec<Bytes>), CallError> {
        let request = pdpb::AskBatchSplitRequest {
            header: None,
            region: Some(region),
            split_count: u32::try_from(keys.len()).unwrap_or(u32::MAX),
            reason: reason.into(),
            split_keys: keys.to_vec(),
        };
        let answer = self.link.call(request).await?;
        Ok((answer.ids, answer.split_keys))
    }

    /// Reports all parts of a split that was applied, in key order.
    pub async fn report_batch_split(&self, regions: Vec<metapb::Region>) -> Result<(), CallError> {
        let request = pdpb::ReportBatchSplitRequest {
            header: None,
            regions,
        };
        self.link.call(request).await.map(drop)
    }

    /// Opens the stream of region heartbeats, on which placement also returns its orders.
    pub async fn region_heartbeats(
        &self,
        heartbeats: impl futures::Stream<Item = pdpb::RegionHeartbeatRequest> + Send + 'static,
    ) -> Result<tonic::Streaming<pdpb::RegionHeartbeatResponse>, CallError> {
        let mut client = PdClient::new(self.link.leader().await?.channel);
        let opened = self
            .with_timeout(client.region_heartbeat(heartbeats))
            .await?;
        Ok(opened.into_inner())
    }

    /// Returns the header for a request to placement.
    pub fn header(&self) -> pdpb::RequestHeader {
        self.link.header()
    }

    /// Makes all further calls refuse a placement whose state is older than `mark`.
    pub fn follow_state(&self, mark: pdpb::StateMark) {
        self.link.follow_generation(mark.generation);
        self.link.set_sender(pdpb::RequestHeader {
            state_mark: Some(mark),
            ..self.link.header()
        });
    }

    /// Forgets the placement leader, so that the next call rediscovers it.
    pub fn forget_leader(&self) {
        self.link.forget_leader();
    }

    /// Retries a call until placement responds, like `platform::retry`.
    pub async fn retry<'a, T, F>(
        &self,
        stop: &Stop,
        call: impl Fn() -> F,
    ) -> Option<Result<T, CallError>>
    where
        F: Future<Output = Result<T, CallError>> + Send + 'a,
    {
        let sleep = |time| tokio::time::sleep(time).boxed();
        platform::retry(sleep, stop, || call().boxed()).await
    }
}

/// Converts the error of an essential call into a fatal process failure.
pub fn call_failure(error: CallError) -> Failure {
    if error.is_temporary() {
        Failure::other(error)
    } else {
        Failure::storage(error)
    }
}

/// Converts placement's rejection of this data directory into a fatal process failure.
pub fn directory_failure(error: CallError, data_dir: &Path) -> Failure {
    let data_dir = data_dir.display();
    match error {
        CallError::Refused { message, .. } => Failure::storage(format!(
            "the placement driver refuses the data directory {data_dir}: {message}"
        )),
        CallError::OtherCluster {
            address,
            theirs,
            ours,
        } => Failure::storage(format!(
            "the placement driver at {address} belongs to cluster {theirs}, the data directory \
             {data_dir} to cluster {ours}: correct --placement, or mount the right volume. If \
             placement has lost its data, run `tinykv-ctl member rebuild`. Only a store that is to \
             leave cluster {ours} needs an empty directory"
        )),
        error => call_failure(error),
    }
}

fn optional_region(
    answer: Result<pdpb::GetRegionResponse, CallError>,
) -> Result<Option<metapb::Region>, CallError> {
    match answer {
        Ok(answer) => Ok(answer.region),
        Err(CallError::Refused {
            kind: pdpb::ErrorType::RegionNotFound,
            ..
        }) => Ok(None),
        Err(error) => Err(error),
    }
}
