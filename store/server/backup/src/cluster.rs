//! A real cluster's regions and stores, as a coordinator's [`Host`]. Its calls can take minutes, so they do not share
//! the client's routes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tinykv_client::placement::Link;
use tinykv_keys::RoutingKey;
use tinykv_proto::archive::{ArchiveRequest, ArchiveResponse};
use tinykv_proto::backup::backup_client::BackupClient;
use tinykv_proto::backup::{
    ExportRegionRequest, ExportRegionResponse, MomentRequest, MomentResponse, Progress,
    RemoveOthersRequest, RemoveOthersResponse, RestoreFileRequest, RestoreFileResponse,
    StartRequest, WatchRequest,
};
use tinykv_proto::metapb;
use tinykv_proto::pdpb::{TsoRequest, UpdateServiceGcSafePointRequest};
use tinykv_proto::placement::add_operator_request::Action;
use tinykv_proto::placement::{
    AddOperatorRequest, ArchiveRecordRequest, ArchiveRecordResponse, Configuration,
    ExportConfigurationRequest, KeepPrefixRequest, OverviewRequest, SplitAtKeys,
};
use tinykv_tls::{Channel, Recipient};
use tokio::time::sleep;
use tonic::{Code, Request, Response, Status};

use crate::error::{Error, root_cause};
use crate::job::is_one_moment;
use crate::retry::{no_leader, with_retries};
use crate::{Host, HostFuture, Location, Region, Runtime, SystemRuntime};

/// Maximum size of a store's response. A capture or a survey lists its regions at one moment, and so cannot
/// have pages. The store's memory for regions bounds it.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// Timeout for processing one region or file. A dead store is detected sooner, through its
/// connection.
const CALL_TIME_MAX: Duration = Duration::from_mins(10);

/// Maximum number of keys per split request, as limited by the placement driver.
const SPLIT_KEYS_MAX: usize = 64;

/// A coordinator's connections to the placement driver and the stores, with a cached list of
/// regions.
#[derive(Debug)]
pub struct Cluster {
    link: Link,
    stores: Mutex<BTreeMap<u64, (String, BackupClient<Channel>)>>,
    regions: Mutex<Arc<[Region]>>,
}

impl Cluster {
    /// Creates a handle to the cluster whose placement driver `link` connects to.
    pub fn new(link: Link) -> Cluster {
        Cluster {
            link,
            stores: Mutex::default(),
            regions: Mutex::default(),
        }
    }

    /// Returns the link to the placement driver.
    pub fn link(&self) -> &Link {
        &self.link
    }

    /// Starts a backup on the store that leads the first region, retrying temporary errors. Returns
    /// that store's id and the initial progress.
    pub async fn start(&self, request: &StartRequest) -> Result<(u64, Progress), Error> {
        self.refresh().await?;
        with_retries(self, || self.start_once(request)).await
    }

    /// Fails if the cluster version is below `needed`. `subject` is the plural that needs it.
    pub async fn require_version(&self, needed: u32, subject: &str) -> Result<(), Error> {
        <dyn Host>::require_version(self, needed, subject).await
    }

    /// Like `start`, but without retries.
    pub async fn start_once(&self, request: &StartRequest) -> Result<(u64, Progress), Error> {
        let regions = self.refresh().await?;
        let first = regions
            .iter()
            .find(|it| !(request.skips_unavailable && it.is_unavailable));
        let store = first.map_or(0, |it| it.leader.store_id);

        // During an upgrade, a store before 0.2.0 may coordinate. It would default to less.
        let request = StartRequest {
            is_one_moment: is_one_moment(request),
            with_users: !request.without_users,
            with_settings: !request.without_settings,
            ..request.clone()
        };
        let answer = self.store(store)?.start(request).await;
        Ok((store, into_message(store, answer)?))
    }

    /// Returns the progress of the last backup that `store` started.
    pub async fn progress(&self, store: u64) -> Result<Progress, Error> {
        into_message(store, self.store(store)?.watch(WatchRequest {}).await)
    }

    /// Splits the regions at `borders`, as far as that succeeds within ten seconds.
    pub async fn split_at(&self, mut borders: BTreeSet<RoutingKey>) -> Result<(), Error> {
        // Placement refuses a whole request if one of its keys would divide a kept prefix.
        let kept = self.link.call(KeepPrefixRequest::default()).await;
        for kept in kept.map(|it| it.prefixes).unwrap_or_default() {
            borders.retain(|it| !it.as_bytes().starts_with(&kept.prefix));
        }
        for _ in 0..40 {
            let mut is_done = true;
            for region in self.refresh().await?.iter() {
                let inside: Vec<_> = borders
                    .iter()
                    .filter(|it| region.bounds().can_split_at(it))
                    .collect();
                if !inside.is_empty() {
                    let keys = inside.iter().step_by(inside.len().div_ceil(SPLIT_KEYS_MAX));
                    let keys = keys
                        .map(|key| Bytes::copy_from_slice(key.as_bytes()))
                        .collect();
                    let action = Some(Action::Split(SplitAtKeys { keys }));
                    let request = AddOperatorRequest {
                        region_id: region.meta.id,
                        action,
                        ..AddOperatorRequest::default()
                    };
                    let _may_be_under_way = self.link.call(request).await;
                    is_done = false;
                }
            }
            if is_done {
                break;
            }
            sleep(Duration::from_millis(250)).await;
        }
        Ok(())
    }

    /// Returns the routing keys at which regions begin.
    pub async fn borders(&self) -> Result<BTreeSet<RoutingKey>, Error> {
        let regions = self.refresh().await?;
        let starts = regions.iter().map(|it| it.meta.start_key.clone());
        Ok(starts.map(RoutingKey::from_stored).collect())
    }

    /// Reads or changes the record of the archive, and notes the addresses of the stores.
    pub async fn archive_record(
        &self,
        request: ArchiveRecordRequest,
    ) -> Result<ArchiveRecordResponse, Error> {
        let response = self.link.call_until_answered(request).await?;
        response
            .stores
            .iter()
            .for_each(|store| self.update_store(store.clone()));
        Ok(response)
    }

    /// Sends a step of an archive to a store.
    pub async fn archive_step(
        &self,
        store: u64,
        request: ArchiveRequest,
    ) -> Result<ArchiveResponse, Error> {
        into_message(
            store,
            self.store(store)?.archive(with_long_timeout(request)).await,
        )
    }

    /// Fetches all regions and stores from the placement driver.
    async fn fetch_regions(&self) -> Result<Arc<[Region]>, Error> {
        let (mut regions, mut start_key) = (Vec::<Region>::new(), Bytes::new());
        loop {
            let request = OverviewRequest {
                with_regions: true,
                start_key: start_key.clone(),
                ..OverviewRequest::default()
            };
            let page = self.link.call_until_answered(request).await?;
            page.stores
                .into_iter()
                .filter_map(|it| it.store)
                .for_each(|store| self.update_store(store));
            let found = page.regions.into_iter().map(|it| Region {
                meta: it.region.unwrap_or_default(),
                leader: it.leader.unwrap_or_default(),
                size: it.approximate_size.max(1),
                is_unavailable: it.is_unavailable,
            });
            // Skip a region that merged between two pages, because it would overlap the previous
            // one.
            regions.extend(found.filter(|it| it.meta.start_key >= start_key));
            match regions.last() {
                Some(last) if last.meta.end_key > start_key => {
                    start_key = last.meta.end_key.clone()
                }
                _ => break,
            }
        }
        *self.regions.lock() = regions.into();
        Ok(self.regions())
    }

    /// Returns a new connection to a store.
    pub(crate) fn connect(&self, store: u64) -> Result<Channel, Error> {
        let stores = self.stores.lock();
        let (address, _) = stores.get(&store).ok_or_else(no_leader)?;
        Ok(self.channel(store, address))
    }

    fn channel(&self, store: u64, address: &str) -> Channel {
        let credentials = self.link.credentials().for_long_calls();
        let recipient = Recipient::store(self.link.cluster_id(), store);
        credentials.channel(address).to(recipient)
    }

    fn store(&self, id: u64) -> Result<BackupClient<Channel>, Error> {
        let client = self
            .stores
            .lock()
            .get(&id)
            .map(|(_, client)| client.clone());
        client.ok_or_else(no_leader)
    }

    fn update_store(&self, store: metapb::Store) {
        let mut stores = self.stores.lock();
        if stores
            .get(&store.id)
            .is_none_or(|(address, _)| *address != store.address)
        {
            let client = BackupClient::new(self.channel(store.id, &store.address));
            stores.insert(
                store.id,
                (
                    store.address,
                    client.max_decoding_message_size(RESPONSE_BYTES_MAX),
                ),
            );
        }
    }
}

impl Runtime for Cluster {
    fn now(&self) -> Duration {
        SystemRuntime.now()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        SystemRuntime.sleep(time)
    }

    fn random(&self) -> u64 {
        SystemRuntime.random()
    }
}

impl Host for Cluster {
    fn open(&self, url: &str) -> Result<Location, Error> {
        Location::open(url)
    }

    fn cluster_id(&self) -> u64 {
        self.link.cluster_id()
    }

    fn cluster_version(&self) -> HostFuture<'_, u32> {
        Box::pin(async {
            let overview = self.link.call_until_answered(OverviewRequest::default());
            Ok(overview.await?.cluster_version)
        })
    }

    fn timestamp(&self) -> HostFuture<'_, u64> {
        let request = TsoRequest {
            count: 1,
            ..TsoRequest::default()
        };
        Box::pin(async move {
            let drawn = self.link.call_until_answered(request).await?.timestamp;
            let drawn = drawn.unwrap_or_default();
            Ok(((drawn.physical << 18) + drawn.logical).cast_unsigned())
        })
    }

    fn clock_lag_ms(&self) -> HostFuture<'_, i64> {
        Box::pin(async {
            let overview = self.link.call_until_answered(OverviewRequest::default());
            Ok(overview.await?.clock_ahead_ms)
        })
    }

    fn configuration<'a>(
        &'a self,
        request: &'a StartRequest,
    ) -> HostFuture<'a, Option<Configuration>> {
        Box::pin(async {
            let request = ExportConfigurationRequest {
                header: None,
                with_users: !request.without_users,
                with_settings: !request.without_settings,
            };
            Ok(self.link.call_until_answered(request).await?.configuration)
        })
    }

    fn hold(&self, request: UpdateServiceGcSafePointRequest) -> HostFuture<'_, ()> {
        Box::pin(async { Ok(self.link.call(request).await.map(drop)?) })
    }

    fn refresh(&self) -> HostFuture<'_, Arc<[Region]>> {
        Box::pin(self.fetch_regions())
    }

    fn regions(&self) -> Arc<[Region]> {
        self.regions.lock().clone()
    }

    fn store_count(&self) -> usize {
        self.stores.lock().len()
    }

    fn split(&self, borders: BTreeSet<RoutingKey>) -> HostFuture<'_, ()> {
        Box::pin(self.split_at(borders))
    }

    fn export_region(
        &self,
        store: u64,
        request: ExportRegionRequest,
    ) -> HostFuture<'_, ExportRegionResponse> {
        let request = with_long_timeout(request);
        Box::pin(
            async move { into_message(store, self.store(store)?.export_region(request).await) },
        )
    }

    fn restore_file(
        &self,
        store: u64,
        request: RestoreFileRequest,
    ) -> HostFuture<'_, RestoreFileResponse> {
        let request = with_long_timeout(request);
        Box::pin(async move { into_message(store, self.store(store)?.restore_file(request).await) })
    }

    fn remove_others(
        &self,
        store: u64,
        request: RemoveOthersRequest,
    ) -> HostFuture<'_, RemoveOthersResponse> {
        Box::pin(
            async move { into_message(store, self.store(store)?.remove_others(request).await) },
        )
    }

    fn moment(&self, store: u64, request: MomentRequest) -> HostFuture<'_, MomentResponse> {
        Box::pin(async move { into_message(store, self.store(store)?.moment(request).await) })
    }
}

/// Wraps `message` in a request with a long timeout.
fn with_long_timeout<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIME_MAX);
    request
}

pub(crate) fn into_message<T>(store: u64, answer: Result<Response<T>, Status>) -> Result<T, Error> {
    answer.map(Response::into_inner).map_err(|status| {
        let reason = std::error::Error::source(&status)
            .map_or_else(|| status.message().to_owned(), root_cause);
        match status.code() {
            Code::Unimplemented => {
                Error::Refused(format!("store {store} is too old for this: upgrade it"))
            }
            Code::FailedPrecondition
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::DataLoss => Error::Refused(format!("store {store}: {reason}")),
            _ => Error::Unavailable(format!("store {store}: {reason}")),
        }
    })
}
