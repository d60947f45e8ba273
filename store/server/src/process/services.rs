//! All features of a store, put together for the process and for the simulator.

use std::sync::Arc;

use prometheus_client::registry::Registry;
use tinykv_process::security::Session;
use tinykv_proto::backup::{MomentRequest, MomentResponse};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::{tikv_grpc, tinykv_grpc};
use crate::archive::{ArchiveService, fence, limits};
use crate::backup::{BackupService, moment};
use crate::context::StoreContext;
use crate::context::platform::PlatformFuture;
use crate::feed::{self, FeedService, Tails};
use crate::mvcc::{MvccService, deadlocks, gc};
use crate::raw::RawService;
use crate::raw::locks::sweeper;
use crate::regions::RegionsContext;
use crate::regions::integrity::repair;
use crate::regions::load_split::watch::Thresholds;
use crate::regions::reporting::{orphans, regions, store};
use crate::regions::splitting::{Splitter, sizes};
use crate::serve::Calls;
use crate::serve::call::{self, Call, Service};
use crate::units::{UnitOptions, UnitService, garbage};

/// Routes each call to the feature that executes it. Clones share their state.
#[derive(Clone)]
pub struct Services {
    raw: RawService,
    mvcc: MvccService,
    units: UnitService,
    feeds: FeedService,
    pub(super) backup: BackupService,
    pub(super) archive: ArchiveService,
    pub(super) splitter: Arc<Splitter>,
}

impl Services {
    /// Creates the features of a store on top of `calls`.
    pub fn new(
        calls: Calls,
        context: &RegionsContext,
        options: UnitOptions,
        tails: Arc<Tails>,
    ) -> Services {
        let (raw, mvcc) = (RawService::new(calls.clone()), MvccService::new(calls));
        let units = UnitService::new(raw.clone(), Arc::clone(&context.splitter), options);
        Services {
            feeds: FeedService::new(mvcc.clone(), Arc::clone(&context.feeds), tails),
            archive: ArchiveService::new(Calls::clone(&raw)),
            backup: BackupService::new(raw.clone(), mvcc.clone(), units.clone()),
            raw,
            mvcc,
            units,
            splitter: Arc::clone(&context.splitter),
        }
    }

    /// Serves a call that has no gRPC metadata.
    ///
    /// # Errors
    /// Returns a status for a failure that the response cannot carry, such as unreadable data.
    pub fn answer<C: Call>(&self, call: C) -> impl Future<Output = Result<C::Response, Status>>
    where
        Services: AsRef<C::Service>,
    {
        call::answer(self.as_ref(), call)
    }

    /// Executes a step of a cluster's snapshot.
    ///
    /// # Errors
    /// Returns a status for any failure.
    pub async fn moment(&self, request: MomentRequest) -> Result<MomentResponse, Status> {
        self.backup.execute_moment_step(request).await
    }

    /// Returns the named background tasks that need no placement, and so begin before the registration.
    pub fn local_tasks(
        &self,
        context: &StoreContext,
    ) -> [(&'static str, PlatformFuture<'static, ()>); 5] {
        let sweeps = sweeper::run(context.clone(), Arc::clone(&self.raw.coordinated));
        let moments = moment::upkeep::run(context.clone(), self.backup.clone());
        [
            ("raw locks", Box::pin(sweeps)),
            (
                "archive limits",
                Box::pin(limits::run(context.clone(), self.archive.clone())),
            ),
            ("fence", Box::pin(fence::run(context.clone()))),
            ("pages", Box::pin(garbage::run(context.clone()))),
            ("moments", Box::pin(moments)),
        ]
    }

    /// Returns the named background tasks of a registered store. Each runs until the store stops.
    /// Regions are split when they reach `split_size` bytes or their load exceeds `by_load`.
    pub fn tasks(
        &self,
        context: &RegionsContext,
        split_size: u64,
        by_load: Thresholds,
    ) -> [(&'static str, PlatformFuture<'static, ()>); 9] {
        let shared = || StoreContext::clone(context);
        let region_memory = self.calls().shared.region_memory_bytes_max;
        let heartbeats = store::run(context.clone(), split_size, by_load, region_memory);
        let upkeep = feed::upkeep::run(shared(), self.feeds.clone());
        let deadlocks = deadlocks::run(shared(), self.mvcc.clone());
        [
            ("orphans", Box::pin(orphans::run(context.clone()))),
            ("heartbeats", Box::pin(heartbeats)),
            ("regions", Box::pin(regions::run(context.clone()))),
            ("history", Box::pin(gc::run(shared()))),
            ("deadlocks", Box::pin(deadlocks)),
            ("sizes", Box::pin(sizes::run(context.clone(), split_size))),
            ("journals", Box::pin(upkeep)),
            ("watched locks", Box::pin(feed::locks::run(shared()))),
            ("repair", Box::pin(repair::run(context.clone()))),
        ]
    }

    /// Returns the handle for calls that share a stream.
    pub(super) fn for_stream(mut self) -> Services {
        self.units.shares_stream = true;
        self
    }

    /// Serves a unary gRPC call.
    pub(super) fn serve<C: Call>(
        &self,
        request: Request<C>,
    ) -> impl Future<Output = Result<Response<C::Response>, Status>>
    where
        Services: AsRef<C::Service>,
    {
        call::serve(self.as_ref(), request)
    }

    /// Registers the metrics of calls and feeds.
    pub(super) fn register(&self, registry: &mut Registry) {
        self.calls().register(registry);
        self.feeds.register_metrics(registry);
    }

    /// Returns the gRPC services for clients.
    pub(super) fn routes(&self) -> Routes {
        let mut routes = Routes::builder();
        routes.add_service(tikv_grpc::server(self.clone()));
        routes.add_service(tinykv_grpc::server(self.clone()));
        routes.routes()
    }
}

impl Service for Services {
    fn calls(&self) -> &Calls {
        &self.raw
    }

    fn on_behalf_of(&self, session: Option<Session>) -> Services {
        Services {
            raw: self.raw.on_behalf_of(session.clone()),
            mvcc: self.mvcc.on_behalf_of(session.clone()),
            units: self.units.on_behalf_of(session.clone()),
            feeds: self.feeds.on_behalf_of(session.clone()),
            archive: self.archive.on_behalf_of(session.clone()),
            backup: self.backup.on_behalf_of(session),
            splitter: Arc::clone(&self.splitter),
        }
    }
}

impl AsRef<RawService> for Services {
    fn as_ref(&self) -> &RawService {
        &self.raw
    }
}

impl AsRef<MvccService> for Services {
    fn as_ref(&self) -> &MvccService {
        &self.mvcc
    }
}

impl AsRef<UnitService> for Services {
    fn as_ref(&self) -> &UnitService {
        &self.units
    }
}

impl AsRef<FeedService> for Services {
    fn as_ref(&self) -> &FeedService {
        &self.feeds
    }
}

impl AsRef<ArchiveService> for Services {
    fn as_ref(&self) -> &ArchiveService {
        &self.archive
    }
}

impl AsRef<BackupService> for Services {
    fn as_ref(&self) -> &BackupService {
        &self.backup
    }
}
