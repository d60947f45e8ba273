//! Runs the archive's coordinator while this store leads the first region.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tinykv_archive::{Coordinator, Host, Lock, Timing};
use tinykv_backup::{Cluster, Error, HostFuture, Location, Runtime};
use tinykv_keys::RoutingKey;
use tinykv_proto::archive::{ArchiveRequest, ArchiveResponse};
use tinykv_proto::placement::{ArchiveRecordRequest, ArchiveRecordResponse};

use crate::context::StoreContext;
use crate::context::background::leads_first_region;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

struct StoreHost {
    context: StoreContext,
    cluster: Cluster,
}

/// Coordinates whenever that is this store's turn, until it stops.
pub(crate) async fn run(context: StoreContext, cluster: Cluster) {
    let host = StoreHost { context, cluster };
    let turns = async {
        loop {
            host.context.cluster.await_archive(true).await;
            if !leads_first_region(host.context.platform.as_ref()) {
                host.sleep(POLL_INTERVAL).await;
                continue;
            }
            tokio::select! {
                never = Coordinator::new(&host, Timing::STANDARD).run() => match never {},
                () = host.context.cluster.await_archive(false) => {}
                () = host.outlast_leadership() => {}
            }
        }
    };
    tokio::select! {
        () = host.context.stop.requested() => {}
        () = turns => {}
    }
}

impl StoreHost {
    async fn outlast_leadership(&self) {
        while leads_first_region(self.context.platform.as_ref()) {
            self.sleep(POLL_INTERVAL).await;
        }
    }
}

impl Runtime for StoreHost {
    fn now(&self) -> Duration {
        self.context.platform.now()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        self.context.platform.sleep(time)
    }

    fn random(&self) -> u64 {
        tinykv_backup::random_id()
    }
}

impl Host for StoreHost {
    fn placement(&self, request: ArchiveRecordRequest) -> HostFuture<'_, ArchiveRecordResponse> {
        Box::pin(self.cluster.archive_record(request))
    }

    fn store(&self, id: u64, request: ArchiveRequest) -> HostFuture<'_, ArchiveResponse> {
        Box::pin(self.cluster.archive_step(id, request))
    }

    fn split(&self, borders: Vec<Bytes>) -> HostFuture<'_, ()> {
        Box::pin(
            self.cluster
                .split_at(borders.into_iter().map(RoutingKey::from_stored).collect()),
        )
    }

    fn open(&self, url: &str) -> Result<Location, Error> {
        Location::open(url)
    }

    fn open_without_keys(&self, url: &str) -> Result<Location, Error> {
        Location::open_without_keys(url)
    }

    fn with_lock<'a>(
        &'a self,
        place: &'a Location,
        lock: Lock,
        work: HostFuture<'a, ()>,
    ) -> HostFuture<'a, ()> {
        match lock {
            Lock::Writing => Box::pin(place.while_writing(self, work)),
            Lock::Removing => Box::pin(place.while_removing(work)),
        }
    }
}
