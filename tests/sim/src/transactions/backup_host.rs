//! Connects the shipped coordinators of backups and restores to the simulated network and storage.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use prost::Message;
use tinykv_backup::{Error, Host, HostFuture, Job, Location, Region, Runtime, file, manifest};
use tinykv_client::wire::Ask;
use tinykv_keys::RoutingKey;
use tinykv_machine::probe;
use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_proto::backup::{
    ExportRegionRequest, ExportRegionResponse, File, Manifest, MomentRequest, MomentResponse, Pair,
    Part, RemoveOthersRequest, RemoveOthersResponse, RestoreFileRequest, RestoreFileResponse,
    StartRequest,
};
use tinykv_proto::kvrpcpb;
use tinykv_proto::pdpb::UpdateServiceGcSafePointRequest;
use tinykv_proto::placement::Configuration;
use tinykv_replica::StoreId;

use super::net::{Net, Syscall};
use crate::client::{Asked, MOMENT_REFUSED, Method, Packet};
use crate::envelope::CLUSTER;

/// The network loses single messages, where a real connection would repeat them or break.
const CALL_TIME_MAX: Duration = Duration::from_millis(600);

/// A coordinator crashes after at most this time.
const LIFE_MS_MAX: u64 = 5_000;

/// The machine on which the coordinators run.
pub(crate) struct BackupHost {
    net: Arc<Net>,
    pub(crate) place: Location,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    regions: Arc<[Region]>,
    /// The time at which the running backup began.
    began: Duration,
    /// By the first key of each exported range, the times between which its snapshot was taken.
    exports: BTreeMap<Bytes, [Duration; 2]>,
    /// The number of writing calls that may still take effect.
    open_writes: u64,
}

impl BackupHost {
    pub(crate) fn new(net: Arc<Net>, place: Location) -> Arc<BackupHost> {
        Arc::new(BackupHost {
            net,
            place,
            state: Mutex::default(),
        })
    }

    /// Runs a backup, and returns its manifest unless it fails or its coordinator crashes.
    pub(crate) async fn back_up(self: &Arc<Self>) -> Option<Manifest> {
        let request = StartRequest {
            is_per_region: self.net.chance(2),
            ..StartRequest::default()
        };
        let job = Job::new(Arc::<BackupHost>::clone(self), &request)
            .await
            .ok()?;
        // Transactions commit after the timestamp meanwhile.
        if self.net.chance(2) {
            self.pause(300).await;
        }
        self.state().began = self.net.now();
        self.until_crash(Box::pin(job.run())).await?;
        let progress = job.progress();
        let backup = self.place.manifest(Some(&progress.id)).await;
        let backup = backup.unwrap_or_else(|error| panic!("B1: {error}"));
        let parts = &backup.parts;
        assert!(
            manifest::missing(&backup).is_empty()
                && parts.is_sorted_by(|one, next| one.end_key == next.start_key),
            "B1: a whole backup has the parts {parts:?}"
        );
        if progress.regions_unchanged > 0 {
            probe::hit("backup_kept_a_region");
        }
        if backup.is_one_moment {
            probe::hit("backup_of_one_moment");
        }
        if !progress.lost_moments.is_empty() {
            probe::hit("backup_started_again");
        }
        Some(backup)
    }

    /// Runs a coordinator, and returns its result unless it fails or crashes.
    pub(crate) async fn until_crash<T>(&self, work: HostFuture<'_, T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => done.ok(),
            () = self.pause(LIFE_MS_MAX) => None,
        }
    }

    /// Returns the times between which a part of the last backup was current.
    pub(crate) fn window(&self, part: &Part) -> [Duration; 2] {
        self.state().exports[&part.start_key]
    }

    /// Returns a number that changes whenever a write is given up, which then may take effect at any time.
    pub(crate) fn open_writes(&self) -> u64 {
        self.state().open_writes
    }

    /// Reads a file of a complete backup.
    pub(crate) async fn pairs(&self, described: &File) -> Vec<Pair> {
        let contents = self.place.read_file(described).await;
        let contents = contents.unwrap_or_else(|error| panic!("B1: {error}"));
        let blocks = file::verified_blocks(described, contents, self.place.keys());
        let blocks = blocks.expect("it is plain").expect("it is whole");
        let pairs = blocks
            .iter()
            .map(|it| file::decode_pairs(it).expect("it is whole"));
        pairs.flatten().collect()
    }

    async fn pause(&self, ms_max: u64) {
        let time = Duration::from_millis(self.net.random_below(ms_max));
        self.net.sleep(time).await;
    }

    async fn call<R: Ask + Into<Asked>>(
        &self,
        store: u64,
        context: Option<kvrpcpb::Context>,
        request: R,
    ) -> Result<R::Response, Error> {
        check_store(store)?;
        let context = kvrpcpb::Context {
            cluster_id: CLUSTER,
            ..context.unwrap_or_default()
        };
        let packet = request.into().packet(self.net.next_attempt_id(), context);
        let response = self
            .net
            .exchange::<R>(StoreId(store), CALL_TIME_MAX, packet);
        response
            .await
            .map_err(|it| Error::Unavailable(it.to_string()))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Runtime for BackupHost {
    fn now(&self) -> Duration {
        self.net.now()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.net.sleep(time))
    }

    fn random(&self) -> u64 {
        1 + self.net.random_below(u64::MAX - 1)
    }
}

impl Host for BackupHost {
    fn open(&self, _: &str) -> Result<Location, Error> {
        Ok(self.place.clone())
    }

    fn cluster_id(&self) -> u64 {
        CLUSTER
    }

    fn cluster_version(&self) -> HostFuture<'_, u32> {
        ready(Ok(CLUSTER_VERSION_MAX)).boxed()
    }

    fn timestamp(&self) -> HostFuture<'_, u64> {
        self.net.timestamp().map(Ok).boxed()
    }

    fn clock_lag_ms(&self) -> HostFuture<'_, i64> {
        ready(Ok(0)).boxed()
    }

    fn configuration<'a>(&'a self, _: &'a StartRequest) -> HostFuture<'a, Option<Configuration>> {
        ready(Ok(None)).boxed()
    }

    /// Every hold is lost, which a backup must survive or notice.
    fn hold(&self, _: UpdateServiceGcSafePointRequest) -> HostFuture<'_, ()> {
        ready(Ok(())).boxed()
    }

    fn refresh(&self) -> HostFuture<'_, Arc<[Region]>> {
        Box::pin(async {
            let found = self.net.invoke(Syscall::Regions).await.into_iter();
            let regions = found.map(|it| Region {
                meta: it.region.unwrap_or_default(),
                leader: it.leader.unwrap_or_default(),
                size: 1,
                is_unavailable: false,
            });
            self.state().regions = regions.collect();
            Ok(self.regions())
        })
    }

    fn regions(&self) -> Arc<[Region]> {
        Arc::clone(&self.state().regions)
    }

    fn store_count(&self) -> usize {
        BTreeSet::from_iter(self.regions().iter().map(|it| it.leader.store_id)).len()
    }

    fn split(&self, borders: BTreeSet<RoutingKey>) -> HostFuture<'_, ()> {
        assert!(
            borders.is_empty(),
            "simulated files are too small for borders"
        );
        ready(Ok(())).boxed()
    }

    fn export_region(
        &self,
        store: u64,
        request: ExportRegionRequest,
    ) -> HostFuture<'_, ExportRegionResponse> {
        Box::pin(async move {
            let began = match request.moment {
                0 => self.net.now(),
                _ => self.state().began,
            };
            let start = request.start_key.clone();
            let response = self.call(store, request.context.clone(), request).await?;
            self.state().exports.insert(start, [began, self.net.now()]);
            Ok(response)
        })
    }

    fn restore_file(
        &self,
        store: u64,
        request: RestoreFileRequest,
    ) -> HostFuture<'_, RestoreFileResponse> {
        Box::pin(async move {
            let response = self.call(store, request.context.clone(), request).await;
            // A call that has made progress does not report the failure of its last write.
            let is_settled = response
                .as_ref()
                .is_ok_and(|it| it.region_error.is_none() && it.resume_key.is_empty());
            self.state().open_writes += u64::from(!is_settled);
            response
        })
    }

    fn remove_others(
        &self,
        store: u64,
        request: RemoveOthersRequest,
    ) -> HostFuture<'_, RemoveOthersResponse> {
        self.call(store, request.context.clone(), request).boxed()
    }

    fn moment(&self, store: u64, request: MomentRequest) -> HostFuture<'_, MomentResponse> {
        Box::pin(async move {
            check_store(store)?;
            let packet = Packet {
                mark: self.net.next_attempt_id(),
                method: Method::Moment,
                bytes: request.encode_to_vec().into(),
            };
            let answer = self
                .net
                .exchange_bytes(StoreId(store), CALL_TIME_MAX, packet)
                .await;
            if answer.as_ref().is_ok_and(|it| it[..] == *MOMENT_REFUSED) {
                return Err(Error::Refused("a step is refused".to_owned()));
            }
            let response = answer
                .ok()
                .and_then(|it| Message::decode_length_delimited(it).ok());
            response.ok_or_else(|| Error::Unavailable("a step has failed".to_owned()))
        })
    }
}

impl fmt::Debug for BackupHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackupHost")
    }
}

fn check_store(store: u64) -> Result<(), Error> {
    match store {
        0 => Err(Error::Unavailable("a region has no leader".to_owned())),
        _ => Ok(()),
    }
}
