//! The coordinator's view of regions and stores. Its calls can take minutes, so they do not share
//! the client's routes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_client::placement::Link;
use tinykv_client::retry::Failure;
use tinykv_client::wire::{Ask, verdict};
use tinykv_keys::cluster_version::ENCRYPTION_FROM;
use tinykv_keys::{Bounds, RoutingKey};
use tinykv_proto::archive::{ArchiveRequest, ArchiveResponse};
use tinykv_proto::backup::backup_client::BackupClient;
use tinykv_proto::backup::{Progress, StartRequest, WatchRequest};
use tinykv_proto::placement::add_operator_request::Action;
use tinykv_proto::placement::{
    AddOperatorRequest, ArchiveRecordRequest, ArchiveRecordResponse, Configuration,
    ExportConfigurationRequest, KeepPrefixRequest, OverviewRequest, SplitAtKeys,
};
use tinykv_proto::{kvrpcpb, metapb};
use tinykv_tls::{Channel, Recipient};
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Response, Status};

use crate::error::{Error, root_cause};

/// Timeout for processing one region or file. A dead store is detected sooner, through its
/// connection.
const CALL_TIME_MAX: Duration = Duration::from_secs(600);

/// Maximum duration of consecutive failed attempts. It is long enough to outlast a bucket outage of
/// a minute or two.
const STALL_TIME_MAX: Duration = Duration::from_secs(180);

/// Maximum number of keys per split request, as limited by the placement driver.
const SPLIT_KEYS_MAX: usize = 64;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A coordinator's connections to the placement driver and the stores, with a cached list of
/// regions.
#[derive(Debug)]
pub struct Cluster {
    pub(crate) link: Link,
    stores: Mutex<BTreeMap<u64, (String, BackupClient<Channel>)>>,
    regions: Mutex<Arc<[Region]>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Region {
    pub(crate) meta: metapb::Region,
    /// The leader, or all zeros if there is none.
    pub(crate) leader: metapb::Peer,
    /// Estimated size in bytes; at least 1.
    pub(crate) size: u64,
    /// Whether it has no majority, or only damaged replicas.
    pub(crate) is_unavailable: bool,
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
        answer: Result<Response<A::Response>, Status>,
    ) -> Result<A::Response, Error> {
        let store = self.leader.store_id;
        verdict::<A>(into_message(store, answer)?).map_err(|failure| match failure {
            Failure::Refused { message } => Error::Refused(format!("store {store}: {message}")),
            failure => Error::Unavailable(format!(
                "region {} on store {store}: {failure}",
                self.meta.id
            )),
        })
    }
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
        // Placement checks the cluster version, because an older store would ignore the request.
        self.configuration(request).await?;
        with_retries(|| self.start_once(request)).await
    }

    /// Returns the users and settings that the backup should include, if any.
    pub(crate) async fn configuration(
        &self,
        request: &StartRequest,
    ) -> Result<Option<Configuration>, Error> {
        if !request.with_users && !request.with_settings {
            return Ok(None);
        }
        let request = ExportConfigurationRequest {
            header: None,
            with_users: request.with_users,
            with_settings: request.with_settings,
        };
        Ok(self.link.call_until_answered(request).await?.configuration)
    }

    /// Fails if the cluster version is below `needed`. `subject` is the plural that needs it.
    pub async fn require_version(&self, needed: u32, subject: &str) -> Result<(), Error> {
        let version = self
            .link
            .call_until_answered(OverviewRequest::default())
            .await?
            .cluster_version;
        if version < needed {
            return Err(Error::Refused(format!(
                "{subject} need cluster version {needed}, and this cluster has {version}: upgrade \
                 it, then run `tinykv-ctl config set cluster_version {needed}`"
            )));
        }
        Ok(())
    }

    /// Like `start`, but without retries.
    pub async fn start_once(&self, request: &StartRequest) -> Result<(u64, Progress), Error> {
        if request.key_id != 0 {
            self.require_version(ENCRYPTION_FROM, "encrypted backups")
                .await?;
        }
        let regions = self.refresh().await?;
        let first = regions
            .iter()
            .find(|it| !(request.skips_unavailable && it.is_unavailable));
        let store = first.map_or(0, |it| it.leader.store_id);
        let answer = self.store(store)?.start(request.clone()).await;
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

    /// Returns the regions as of the last refresh, in key order.
    pub(crate) fn regions(&self) -> Arc<[Region]> {
        self.regions.lock().clone()
    }

    pub(crate) fn store_count(&self) -> usize {
        self.stores.lock().len()
    }

    /// Fetches all regions and stores from the placement driver.
    pub(crate) async fn refresh(&self) -> Result<Arc<[Region]>, Error> {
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

    pub(crate) fn store(&self, id: u64) -> Result<BackupClient<Channel>, Error> {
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
            let credentials = self.link.credentials().for_long_calls();
            let recipient = Recipient::store(self.link.cluster_id(), store.id);
            let client = BackupClient::new(credentials.channel(&store.address).to(recipient));
            stores.insert(
                store.id,
                (store.address, client.max_decoding_message_size(64 << 20)),
            );
        }
    }
}

/// A retry policy that delays each retry and gives up after a long run of failures.
#[derive(Debug, Default)]
pub(crate) struct RetryPolicy {
    since: Option<Instant>,
}

impl RetryPolicy {
    pub(crate) async fn wait(&mut self, error: Error) -> Result<(), Error> {
        let (Error::Unavailable(reason) | Error::Outage(reason)) = error else {
            return Err(error);
        };
        if self.since.get_or_insert_with(Instant::now).elapsed() > STALL_TIME_MAX {
            let seconds = STALL_TIME_MAX.as_secs();
            return Err(Error::Unavailable(format!(
                "no progress for {seconds} s ({reason}): see `tinykv-ctl status`"
            )));
        }
        sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}

/// Retries `attempt` while it fails with a temporary error.
pub(crate) async fn with_retries<T, F>(attempt: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut patience = RetryPolicy::default();
    loop {
        match attempt().await {
            Err(error) => patience.wait(error).await?,
            done => return done,
        }
    }
}

pub(crate) fn no_leader() -> Error {
    Error::Unavailable("a region has no leader".to_owned())
}

/// Wraps `message` in a request with a long timeout.
pub(crate) fn with_long_timeout<T>(message: T) -> Request<T> {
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
