//! The coordinators' interface to their environment, which a [`Cluster`](crate::Cluster) and the simulator
//! implement.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::future::BoxFuture;
use tinykv_client::retry::Failure;
use tinykv_client::wire::{Ask, verdict};
use tinykv_keys::{Bounds, RoutingKey};
use tinykv_proto::backup::{
    ExportRegionRequest, ExportRegionResponse, MomentRequest, MomentResponse, RemoveOthersRequest,
    RemoveOthersResponse, RestoreFileRequest, RestoreFileResponse, StartRequest,
};
use tinykv_proto::pdpb::UpdateServiceGcSafePointRequest;
use tinykv_proto::placement::Configuration;
use tinykv_proto::{kvrpcpb, metapb};
use tokio::time::Instant;

use crate::{Error, Location, random_id};

/// A call of a [`Host`].
pub type HostFuture<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// Time and randomness.
pub trait Runtime: Send + Sync {
    /// Returns the monotonic time.
    fn now(&self) -> Duration;

    /// Sleeps for `time`.
    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()>;

    /// Returns a nonzero number that no other process can predict.
    fn random(&self) -> u64;
}

/// The cluster and the storage.
pub trait Host: Runtime + Debug {
    /// Opens a location.
    fn open(&self, url: &str) -> Result<Location, Error>;

    /// Returns the cluster's id, once placement has answered a call.
    fn cluster_id(&self) -> u64;

    /// Asks placement for the cluster version.
    fn cluster_version(&self) -> HostFuture<'_, u32>;

    /// Allocates a timestamp.
    fn timestamp(&self) -> HostFuture<'_, u64>;

    /// Asks placement how far its time is behind the wall clock. Negative if it is ahead.
    fn clock_lag_ms(&self) -> HostFuture<'_, i64>;

    /// Returns the users and settings that a backup should include. Returns `None` if the cluster
    /// version allows neither.
    fn configuration<'a>(
        &'a self,
        request: &'a StartRequest,
    ) -> HostFuture<'a, Option<Configuration>>;

    /// Sets a hold on garbage collection.
    fn hold(&self, request: UpdateServiceGcSafePointRequest) -> HostFuture<'_, ()>;

    /// Fetches the regions, in key order. They do not overlap, but may leave gaps.
    fn refresh(&self) -> HostFuture<'_, Arc<[Region]>>;

    /// Returns the regions as of the last refresh.
    fn regions(&self) -> Arc<[Region]>;

    /// Returns the number of stores as of the last refresh.
    fn store_count(&self) -> usize;

    /// Tries to split the regions at some routing keys.
    fn split(&self, borders: BTreeSet<RoutingKey>) -> HostFuture<'_, ()>;

    /// Asks a store to export a range.
    fn export_region(
        &self,
        store: u64,
        request: ExportRegionRequest,
    ) -> HostFuture<'_, ExportRegionResponse>;

    /// Asks a store to restore or compare a file.
    fn restore_file(
        &self,
        store: u64,
        request: RestoreFileRequest,
    ) -> HostFuture<'_, RestoreFileResponse>;

    /// Asks a store to count or remove the keys that a backup lacks.
    fn remove_others(
        &self,
        store: u64,
        request: RemoveOthersRequest,
    ) -> HostFuture<'_, RemoveOthersResponse>;

    /// Sends a step of a [`ClusterSnapshot`](crate::ClusterSnapshot) to a store.
    fn moment(&self, store: u64, request: MomentRequest) -> HostFuture<'_, MomentResponse>;
}

/// The [`Runtime`] of a real process.
#[derive(Clone, Copy, Debug)]
pub struct SystemRuntime;

/// A region, as placement has described it.
#[derive(Clone, Debug)]
pub struct Region {
    /// Its id, epoch and routing keys.
    pub meta: metapb::Region,
    /// The leader, or all zeros if there is none.
    pub leader: metapb::Peer,
    /// Estimated size in bytes; at least 1.
    pub size: u64,
    /// Whether it has no majority, or only damaged replicas.
    pub is_unavailable: bool,
}

impl dyn Host + '_ {
    /// Fails if the cluster version is below `needed`. `subject` is the plural that needs it.
    pub async fn require_version(&self, needed: u32, subject: &str) -> Result<(), Error> {
        let version = self.cluster_version().await?;
        if version < needed {
            return Err(Error::Refused(format!(
                "{subject} need cluster version {needed}, and this cluster has {version}: upgrade \
                 it, then run `tinykv-ctl config set cluster_version {needed}`"
            )));
        }
        Ok(())
    }
}

impl Runtime for SystemRuntime {
    fn now(&self) -> Duration {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        ORIGIN.elapsed()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(time))
    }

    fn random(&self) -> u64 {
        random_id()
    }
}

impl Region {
    pub(crate) fn bounds(&self) -> Bounds<'_> {
        Bounds::new(&self.meta.start_key, &self.meta.end_key)
    }

    pub(crate) fn context(&self) -> Option<kvrpcpb::Context> {
        Some(kvrpcpb::Context {
            region_id: self.meta.id,
            region_epoch: self.meta.region_epoch,
            peer: Some(self.leader),
            ..kvrpcpb::Context::default()
        })
    }

    /// Returns the leader's response, or the reason it did not serve the call.
    pub(crate) fn check_response<A: Ask>(
        &self,
        response: A::Response,
    ) -> Result<A::Response, Error> {
        let store = self.leader.store_id;
        verdict::<A>(response).map_err(|failure| match failure {
            Failure::Refused { message } => Error::Refused(format!("store {store}: {message}")),
            failure => Error::Unavailable(format!(
                "region {} on store {store}: {failure}",
                self.meta.id
            )),
        })
    }
}
