//! The `tinykv.export.Export` service, which streams the raw keys of one moment to `tinykv-ctl export`.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, stream};
use tinykv_access::{Family, Level};
use tinykv_backup::{Cluster, Error};
use tinykv_command::value::PlacementTime;
use tinykv_process::security::{Denial, Session};
use tinykv_proto::export::export_server::Export;
use tinykv_proto::export::{Page, ReadRegionRequest, ReadRequest};
use tinykv_raft::GroupId;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::BackupService;
use super::moment::error_to_status;
use super::pairs::Pairs;
use crate::context::StoreContext;
use crate::serve::audit;

/// Maximum number of exports that a store relays at once, including those that wait for a moment.
const EXPORTS_MAX: usize = 64;

/// An export ends if its caller reads no page for this long, because its moment keeps old tables on disk.
const IDLE_TIME_MAX: Duration = Duration::from_mins(10);

type PageSender = mpsc::Sender<Result<Page, Status>>;

/// Relays exports, and serves this store's regions of them.
#[derive(Clone)]
pub(crate) struct Exports {
    calls: BackupService,
    context: StoreContext,
    cluster: Arc<Cluster>,
    slots: Arc<Semaphore>,
}

impl Exports {
    pub(crate) fn new(calls: BackupService, context: StoreContext, cluster: Cluster) -> Exports {
        Exports {
            calls,
            context,
            cluster: Arc::new(cluster),
            slots: Arc::new(Semaphore::new(EXPORTS_MAX)),
        }
    }

    async fn relay(
        &self,
        range: &ReadRequest,
        session: Option<&Session>,
        pages: &PageSender,
    ) -> Result<(), Error> {
        let deliver = |page| {
            let send = async move {
                // The caller's grant may end during a long export.
                authorize(session, range).map_err(|denial| Error::Refused(denial.to_string()))?;
                let sent = pages.send_timeout(Ok(page), IDLE_TIME_MAX).await;
                sent.map_err(|_| Error::Refused("the caller has stopped reading".to_owned()))
            };
            send.boxed()
        };
        let now_ms = || self.calls.time().0;
        tinykv_backup::export::relay(&self.cluster, range, &now_ms, &deliver).await
    }
}

#[tonic::async_trait]
impl Export for Exports {
    async fn read(
        &self,
        mut request: Request<ReadRequest>,
    ) -> Result<Response<BoxStream<Page>>, Status> {
        let session: Option<Session> = request.extensions_mut().remove();
        let range = request.into_inner();
        authorize(session.as_ref(), &range)?;
        let slot = Arc::clone(&self.slots).try_acquire_owned().map_err(|_| {
            Status::unavailable(format!("{EXPORTS_MAX} exports are already in progress"))
        })?;
        let (pages, receiver) = mpsc::channel(1);
        let this = self.clone();
        let task = async move {
            let entry = session.as_ref().map(|it| audit::raw_export(it, &range));
            let outcome = tokio::select! {
                outcome = this.relay(&range, session.as_ref(), &pages) => outcome,
                () = this.context.stop.requested() => return,
            };
            drop(slot);
            let reason = outcome.as_ref().err().map(Error::to_string);
            if let Some(entry) = entry {
                entry.end(reason.as_deref());
            }
            if let Err(error) = outcome {
                // A caller that does not get the error still notices that the last page is missing.
                let status = super::grpc::error_to_status(error);
                let _caller_may_have_left = pages.send_timeout(Err(status), IDLE_TIME_MAX).await;
            }
        };
        self.context.platform.spawn("export", Box::pin(task));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn read_region(
        &self,
        request: Request<ReadRegionRequest>,
    ) -> Result<Response<BoxStream<Page>>, Status> {
        let request = request.into_inner();
        let region = GroupId(request.region_id);
        let source = self
            .calls
            .captured_source(request.moment, region, request.committed)
            .await
            .map_err(error_to_status)?;
        let now = PlacementTime(request.now_ms);
        let open = move || {
            Ok(Pairs::raw(
                source,
                &request.start_key,
                &request.end_key,
                now,
            )?)
        };
        let Some(pairs) = self.calls.on_pool(open).await.map_err(error_to_status)? else {
            let page = Page {
                is_last: true,
                ..Page::default()
            };
            return Ok(Response::new(Box::pin(stream::iter([Ok(page)]))));
        };
        let calls = self.calls.clone();
        let pages = stream::try_unfold(Some(pairs), move |pairs| read_page(calls.clone(), pairs));
        Ok(Response::new(Box::pin(pages)))
    }
}

/// Reads the next page, and returns it with the pairs that remain after it.
async fn read_page(
    calls: BackupService,
    pairs: Option<Pairs>,
) -> Result<Option<(Page, Option<Pairs>)>, Status> {
    let Some(mut pairs) = pairs else {
        return Ok(None);
    };
    let read = move || {
        let page = Page {
            records: pairs.next_records()?,
            is_last: pairs.is_finished(),
            now_ms: 0,
        };
        let rest = (!page.is_last).then_some(pairs);
        Ok(Some((page, rest)))
    };
    calls.on_pool(read).await.map_err(error_to_status)
}

fn authorize(session: Option<&Session>, range: &ReadRequest) -> Result<(), Denial> {
    session.map_or(Ok(()), |session| {
        session
            .check_range(Level::Read, Family::Raw, &range.start_key, &range.end_key)
            .map_err(|denial| session.record_denial("Export", denial))
    })
}
