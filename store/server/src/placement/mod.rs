//! The store's calls to the placement driver, over the link that all programs of TinyKV share
//! (`tinykv_client::placement`).
//!
//! Each call is one attempt. A call that must succeed is repeated by [`Placement::insist`].

mod address_book;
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
use tinykv_node::failure::Failure;
use tinykv_node::identity::{Identity, Starts};
use tinykv_node::process::Stop;
use tinykv_node::version::CLUSTER_VERSION_MAX;
use tinykv_proto::pdpb::pd_client::PdClient;
use tinykv_proto::{metapb, pdpb, placement};
use tinykv_tls::Credentials;
use tinykv_transaction::Timestamp;
use tonic::Status;

use crate::platform;
use crate::service::convert;

pub use stores::Stores;
pub use tinykv_client::placement::CallError;

/// Time a call may take. A little more than placement's own election.
const CALL_TIME_MAX: Duration = Duration::from_secs(3);

/// The placement driver as one store sees it.
#[derive(Debug)]
pub struct Placement {
    link: Link,
    /// The starts that the data directory has seen.
    starts: Mutex<Starts>,
}

impl Placement {
    /// A link to members at these addresses, from a store with this identity if it has one.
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
            placement.identify(identity, Starts::default());
        }
        placement
    }

    /// From now on every call carries this identity, and this process's start, the last of `starts`.
    pub fn identify(&self, identity: Identity, starts: Starts) {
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

    /// The cluster placement drives.
    pub async fn cluster_id(&self) -> Result<u64, CallError> {
        self.link.leader().await?;
        Ok(self.link.cluster_id())
    }

    /// Ids that were never used before.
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

    /// A timestamp that was never given out before.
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
        let drawn = self.in_time(drawn).await?;
        let timestamp = drawn.and_then(|answer| answer.timestamp);
        timestamp
            .map(convert::timestamp)
            .ok_or_else(|| CallError::NoAnswer {
                cause: "the stream of timestamps ended".to_owned(),
            })
    }

    /// The answer to a call that is no plain one. After a failure the next call looks for the leader.
    async fn in_time<T>(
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

    /// Whether the cluster was founded.
    pub async fn is_bootstrapped(&self) -> Result<bool, CallError> {
        let request = pdpb::IsBootstrappedRequest::default();
        Ok(self.link.call(request).await?.bootstrapped)
    }

    /// Founds the cluster with this store and these regions.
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

    /// Tells who waits for whose locks; returns the deadlocks.
    pub async fn report_lock_waits(
        &self,
        report: placement::ReportLockWaitsRequest,
    ) -> Result<Vec<placement::Deadlock>, CallError> {
        Ok(self.link.call(report).await?.deadlocks)
    }

    /// A region as placement knows it; `None` if it knows none of this id.
    pub async fn region(&self, region_id: u64) -> Result<Option<metapb::Region>, CallError> {
        let request = pdpb::GetRegionByIdRequest {
            region_id,
            ..pdpb::GetRegionByIdRequest::default()
        };
        found(self.link.call(request).await)
    }

    /// The region that holds a routing key as placement knows it; `None` if it knows none.
    pub async fn region_at(&self, key: &[u8]) -> Result<Option<metapb::Region>, CallError> {
        let request = pdpb::GetRegionRequest {
            region_key: key.to_vec().into(),
            ..pdpb::GetRegionRequest::default()
        };
        found(self.link.call(request).await)
    }

    /// All stores of the cluster that have not left it.
    pub async fn stores(&self) -> Result<Vec<metapb::Store>, CallError> {
        let request = pdpb::GetAllStoresRequest {
            header: None,
            exclude_tombstone_stores: true,
        };
        Ok(self.link.call(request).await?.stores)
    }

    /// Ids for the regions and peers that a split will make, and the keys at which placement wants it, both
    /// in key order.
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

    /// Opens the stream of region heartbeats; orders come back on it.
    pub async fn region_heartbeats(
        &self,
        heartbeats: impl futures::Stream<Item = pdpb::RegionHeartbeatRequest> + Send + 'static,
    ) -> Result<tonic::Streaming<pdpb::RegionHeartbeatResponse>, CallError> {
        let mut client = PdClient::new(self.link.leader().await?.channel);
        let opened = self.in_time(client.region_heartbeat(heartbeats)).await?;
        Ok(opened.into_inner())
    }

    /// The header of a request.
    pub fn header(&self) -> pdpb::RequestHeader {
        self.link.header()
    }

    /// Forgets who leads, so that the next call looks for it.
    pub fn forget_leader(&self) {
        self.link.forget_leader();
    }

    /// Makes a call again and again until placement answers it, as `platform::insist` does.
    pub async fn insist<'a, T, F>(
        &self,
        stop: &Stop,
        call: impl Fn() -> F,
    ) -> Option<Result<T, CallError>>
    where
        F: Future<Output = Result<T, CallError>> + Send + 'a,
    {
        let sleep = |time| tokio::time::sleep(time).boxed();
        platform::insist(sleep, stop, || call().boxed()).await
    }
}

/// The end of a process that cannot go on without a call.
pub fn call_failure(error: CallError) -> Failure {
    match error.is_temporary() {
        true => Failure::other(error),
        false => Failure::storage(error),
    }
}

/// The end of a store that placement does not let in with this data directory.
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
             {data_dir} to cluster {ours}"
        )),
        error => call_failure(error),
    }
}

fn found(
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
