//! The handling of one call, from its request message to its response message.
//!
//! Each request is decoded, planned, executed and answered in one place, its [`Call::execute`].
//! If that fails, `respond` builds the response from the failure, as `error_fields`
//! describes.

use std::future::Future;
use std::time::Duration;

use tinykv_keys::KeyView;
use tinykv_machine::limits::{self, RequestError};
use tinykv_machine::space::Space;
use tinykv_process::security::{AuditEntry, Session};
use tinykv_proto::kvrpcpb::Context;
use tinykv_proto::{archive, backup, kvrpcpb as pb, store};
use tinykv_raft::GroupId;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::access::Authorize;
use super::activity::CallGuard;
use super::routing::Target;
use super::{Calls, ErrorFields, ServeError, convert, deadline};

/// A request message, with its routing context and a response type that can carry a failure.
pub trait Message {
    /// The response message.
    type Response: From<ErrorFields>;

    /// Returns the request's context, which names the region and the API version of its keys.
    fn context(&self) -> Option<&Context>;

    /// Returns the form in which the client sees region bounds. It is defined even for a refused
    /// request.
    fn key_view(&self) -> KeyView {
        convert::request_space(self.context())
            .unwrap_or(Space::Plain)
            .key_view()
    }
}

/// The handle of a feature: [`Calls`] together with the feature's own state.
pub trait Service: Sync + 'static {
    /// Returns the read and write paths that all features share.
    fn calls(&self) -> &Calls;

    /// Returns a handle that acts with the grants of `session`. Only the store's own requests have none.
    fn on_behalf_of(&self, session: Option<Session>) -> Self;
}

/// A request that the store serves.
pub trait Call: Message + Authorize {
    /// The feature that executes the call.
    type Service: Service;

    /// Whether the call is recorded in the latencies and the slow log.
    const IS_TIMED: bool = true;

    /// Whether the call's latency is recorded as that of a read.
    const IS_READ: bool = false;

    /// Returns whether this request waits on purpose, so that its latency is not recorded.
    fn is_long_poll(&self) -> bool {
        false
    }

    /// Begins the request's line in the audit log, if it has one.
    fn begin_audit(&self, _caller: &Session) -> Option<AuditEntry> {
        None
    }

    /// Executes the request.
    fn execute(
        self,
        service: &Self::Service,
        deadline: Duration,
    ) -> impl Future<Output = Result<Self::Response, ServeError>> + Send;
}

/// Serves a unary gRPC call.
pub(crate) async fn serve<C: Call>(
    service: &C::Service,
    mut request: Request<C>,
) -> Result<Response<C::Response>, Status> {
    let execution_ms = execution_ms(request.get_ref().context());
    let patience = deadline::request_timeout(request.metadata(), execution_ms);
    let deadline = service.calls().deadline(patience);
    let service = service.on_behalf_of(request.extensions_mut().remove());
    let response = respond(&service, request.into_inner(), deadline).await;
    response.map(Response::new)
}

/// Serves a call that has no gRPC metadata.
///
/// # Errors
/// Returns a status for a failure that the response cannot carry, such as unreadable data.
pub(crate) fn answer<C: Call>(
    service: &C::Service,
    call: C,
) -> impl Future<Output = Result<C::Response, Status>> {
    let deadline = service.calls().deadline(timeout(call.context()));
    respond(service, call, deadline)
}

/// Returns the timeout of a call that has no gRPC metadata.
pub(crate) fn timeout(context: Option<&Context>) -> Duration {
    deadline::request_timeout(&MetadataMap::new(), execution_ms(context))
}

/// Authorizes and executes a call, and builds the response from its result or its failure.
async fn respond<C: Call>(
    service: &C::Service,
    call: C,
    deadline: Duration,
) -> Result<C::Response, Status> {
    let calls = service.calls();
    calls.authorize(&call)?;
    let key_view = call.key_view();
    if let Err(error) = calls.check_recipient(call.context()) {
        return ServeError::Region(error)
            .into_fields(key_view)
            .map(C::Response::from);
    }
    let (id, region) = call
        .context()
        .map_or((0, GroupId(0)), |it| (it.task_id, GroupId(it.region_id)));
    let platform = &calls.shared.platform;
    let mut served = if call.is_long_poll() {
        None
    } else {
        call_guard::<C>(calls, id, region, platform.now())
    };
    let entry = (calls.session()).and_then(|it| call.begin_audit(it).map(Box::new));
    let outcome = call.execute(service, deadline).await;
    if let Some(entry) = entry {
        entry.end(outcome.as_ref().err().map(ServeError::summary));
    }
    if let Some(served) = &mut served {
        served.failure = outcome.as_ref().err().map(ServeError::summary);
    }
    outcome.or_else(|failed| record_failure(calls, region, failed, key_view).map(C::Response::from))
}

/// Adds a failure to the timeline of its region, and returns it as the fields of a response.
#[cold]
fn record_failure(
    calls: &Calls,
    region: GroupId,
    failed: ServeError,
    key_view: KeyView,
) -> Result<ErrorFields, Status> {
    let (directory, now) = (
        calls.shared.platform.directory(),
        calls.shared.platform.now(),
    );
    if directory.group(region).is_some() {
        directory
            .timeline()
            .record(region, "refusal", failed.summary(), now);
    }
    failed.into_fields(key_view)
}

/// Returns the guard that records a call of type `C` when it is dropped, if such calls are
/// recorded. The call counts as abandoned until its outcome is set.
pub(super) fn call_guard<C: Call>(
    calls: &Calls,
    id: u64,
    region: GroupId,
    begun: Duration,
) -> Option<CallGuard<'_>> {
    let activity = calls.shared.activity.get().filter(|_| C::IS_TIMED)?;
    Some(CallGuard {
        activity,
        env: calls.shared.platform.env(),
        session: calls.session.as_ref(),
        name: C::NAME,
        is_read: C::IS_READ,
        id,
        region,
        begun,
        failure: Some("the caller has stopped waiting"),
    })
}

/// Returns the timeout in a request's context in milliseconds, or 0 if it has none.
pub(crate) fn execution_ms(context: Option<&Context>) -> u64 {
    context.map_or(0, |context| context.max_execution_duration_ms)
}

/// A call's target region, key space and deadline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Destination {
    pub(crate) target: Target,
    pub(crate) space: Space,
    pub(crate) deadline: Duration,
}

impl Destination {
    pub(crate) fn new(
        context: Option<&Context>,
        column_family: &str,
        deadline: Duration,
    ) -> Result<Destination, RequestError> {
        limits::check_column_family(column_family)?;
        Ok(Destination {
            target: convert::request_target(context),
            space: convert::request_space(context)?,
            deadline,
        })
    }

    /// Lets a follower serve the call, if its context allows that. The call must only read.
    pub(crate) fn at_any_replica(mut self, context: Option<&Context>) -> Destination {
        let context = context.filter(|it| it.replica_read || it.stale_read);
        self.target.staleness_max =
            context.map(|it| Duration::from_millis(it.staleness_ms_max.into()));
        self
    }
}

/// Implements `Message` for requests. A macro is needed because the messages share fields but no
/// type.
macro_rules! messages {
    ($($package:ident::$request:ident => $response:ident),* $(,)?) => {
        $(impl Message for $package::$request {
            type Response = $package::$response;

            fn context(&self) -> Option<&Context> {
                self.context.as_ref()
            }
        })*
    };
}

messages!(
    pb::RawGetRequest => RawGetResponse,
    pb::RawBatchGetRequest => RawBatchGetResponse,
    pb::RawPutRequest => RawPutResponse,
    pb::RawBatchPutRequest => RawBatchPutResponse,
    pb::RawDeleteRequest => RawDeleteResponse,
    pb::RawBatchDeleteRequest => RawBatchDeleteResponse,
    pb::RawDeleteRangeRequest => RawDeleteRangeResponse,
    pb::RawScanRequest => RawScanResponse,
    pb::RawBatchScanRequest => RawBatchScanResponse,
    pb::RawGetKeyTtlRequest => RawGetKeyTtlResponse,
    pb::RawCasRequest => RawCasResponse,
    pb::RawChecksumRequest => RawChecksumResponse,
    store::RawCountRequest => RawCountResponse,
    store::RawIncrementRequest => RawIncrementResponse,
    store::RawAppendRequest => RawAppendResponse,
    store::RawPutIfRequest => RawPutIfResponse,
    store::RawRemoveRequest => RawRemoveResponse,
    store::RawExpireRequest => RawExpireResponse,
    store::RawGetExpiryRequest => RawGetExpiryResponse,
    store::RawTransactRequest => RawTransactResponse,
    store::RawWriteRequest => RawWriteResponse,
    store::RawLockingRequest => RawLockingResponse,
    store::RawReadStoredRequest => RawReadStoredResponse,
    store::RawValidateRequest => RawValidateResponse,
    store::RawUnitsRequest => RawUnitsResponse,
);

/// Implements `Message` for requests on transactional keys, which are routed by their encoded form.
macro_rules! routed_by_encoding {
    ($package:ident: $($request:ident => $response:ident),* $(,)?) => {
        $(impl Message for $package::$request {
            type Response = $package::$response;

            fn context(&self) -> Option<&Context> {
                self.context.as_ref()
            }

            fn key_view(&self) -> KeyView {
                KeyView::Encoded
            }
        })*
    };
}

routed_by_encoding!(archive: ArchiveRequest => ArchiveResponse);

routed_by_encoding!(backup:
    ExportRegionRequest => ExportRegionResponse,
    RestoreFileRequest => RestoreFileResponse,
    RemoveOthersRequest => RemoveOthersResponse,
);

routed_by_encoding!(pb:
    DeleteRangeRequest => DeleteRangeResponse,
    UnsafeDestroyRangeRequest => UnsafeDestroyRangeResponse,
    GetRequest => GetResponse,
    BatchGetRequest => BatchGetResponse,
    ScanRequest => ScanResponse,
    PrewriteRequest => PrewriteResponse,
    CommitRequest => CommitResponse,
    BatchRollbackRequest => BatchRollbackResponse,
    TxnHeartBeatRequest => TxnHeartBeatResponse,
    CheckTxnStatusRequest => CheckTxnStatusResponse,
    CleanupRequest => CleanupResponse,
    CheckSecondaryLocksRequest => CheckSecondaryLocksResponse,
    ScanLockRequest => ScanLockResponse,
    ResolveLockRequest => ResolveLockResponse,
    PessimisticLockRequest => PessimisticLockResponse,
    PessimisticRollbackRequest => PessimisticRollbackResponse,
);
