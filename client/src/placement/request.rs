//! Request types of the placement driver, and their RPC methods.

use futures::stream;
use tinykv_proto::keyspacepb::keyspace_client::KeyspaceClient;
use tinykv_proto::pdpb::pd_client::PdClient;
use tinykv_proto::placement::placement_client::PlacementClient;
use tinykv_proto::security::access_client::AccessClient;
use tinykv_proto::{keyspacepb, pdpb, placement, security};
use tinykv_tls::Channel;
use tonic::{Request, Response, Status};

/// Maximum size of a response, in bytes. An overview of many regions is large.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The delivery guarantee that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// A duplicate has no effect, or is harmless.
    AtLeastOnce,
    /// A duplicate would start the action a second time.
    AtMostOnce,
}

/// A request to the placement driver.
pub trait PlacementRequest: Clone + Send + Sync + 'static {
    /// The response type.
    type Response: Send;

    /// The delivery guarantee that the request needs.
    const DELIVERY: Delivery;

    /// Sends the request.
    fn send(
        channel: Channel,
        request: Request<Self>,
    ) -> impl Future<Output = Result<Response<Self::Response>, Status>> + Send;

    /// Sets the header.
    fn set_header(&mut self, header: pdpb::RequestHeader);

    /// Returns the error in a response's header, if any.
    fn error(response: &Self::Response) -> Option<&pdpb::Error>;
}

/// Requests the region before the one that contains a key.
#[derive(Clone, Debug)]
pub(crate) struct GetPrevRegionRequest(pub(crate) pdpb::GetRegionRequest);

impl PlacementRequest for GetPrevRegionRequest {
    type Response = pdpb::GetRegionResponse;
    const DELIVERY: Delivery = Delivery::AtLeastOnce;

    async fn send(
        channel: Channel,
        request: Request<Self>,
    ) -> Result<Response<Self::Response>, Status> {
        let request = request.map(|request| request.0);
        PdClient::new(channel).get_prev_region(request).await
    }

    fn set_header(&mut self, header: pdpb::RequestHeader) {
        self.0.header = Some(header);
    }

    fn error(response: &Self::Response) -> Option<&pdpb::Error> {
        pdpb::GetRegionRequest::error(response)
    }
}

/// Requests timestamps over a stream with a single request. Retrying is safe, because unused
/// timestamps are harmless.
impl PlacementRequest for pdpb::TsoRequest {
    type Response = pdpb::TsoResponse;
    const DELIVERY: Delivery = Delivery::AtLeastOnce;

    async fn send(
        channel: Channel,
        request: Request<Self>,
    ) -> Result<Response<Self::Response>, Status> {
        let request = request.map(|request| stream::iter([request]));
        let answers = PdClient::new(channel).tso(request).await?;
        let answer = answers.into_inner().message().await?;
        let answer = answer.ok_or_else(|| Status::unavailable("the stream brought no timestamp"));
        answer.map(Response::new)
    }

    fn set_header(&mut self, header: pdpb::RequestHeader) {
        self.header = Some(header);
    }

    fn error(response: &Self::Response) -> Option<&pdpb::Error> {
        response.header.as_ref()?.error.as_ref()
    }
}

macro_rules! requests {
    ($client:ident, $delivery:ident, $package:ident: $($method:ident($request:ident) -> $response:ident,)*) => {$(
        impl PlacementRequest for $package::$request {
            type Response = $package::$response;
            const DELIVERY: Delivery = Delivery::$delivery;

            async fn send(
                channel: Channel,
                request: Request<Self>,
            ) -> Result<Response<Self::Response>, Status> {
                let client = $client::new(channel);
                let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
                client.$method(request).await
            }

            fn set_header(&mut self, header: pdpb::RequestHeader) {
                self.header = Some(header);
            }

            fn error(response: &Self::Response) -> Option<&pdpb::Error> {
                response.header.as_ref()?.error.as_ref()
            }
        }
    )*};
}

requests! { PdClient, AtLeastOnce, pdpb:
    get_members(GetMembersRequest) -> GetMembersResponse,
    get_region(GetRegionRequest) -> GetRegionResponse,
    get_region_by_id(GetRegionByIdRequest) -> GetRegionResponse,
    get_store(GetStoreRequest) -> GetStoreResponse,
    get_all_stores(GetAllStoresRequest) -> GetAllStoresResponse,
    alloc_id(AllocIdRequest) -> AllocIdResponse,
    get_gc_safe_point(GetGcSafePointRequest) -> GetGcSafePointResponse,
    update_service_gc_safe_point(UpdateServiceGcSafePointRequest) -> UpdateServiceGcSafePointResponse,
    is_bootstrapped(IsBootstrappedRequest) -> IsBootstrappedResponse,
    bootstrap(BootstrapRequest) -> BootstrapResponse,
    put_store(PutStoreRequest) -> PutStoreResponse,
    store_heartbeat(StoreHeartbeatRequest) -> StoreHeartbeatResponse,
    ask_batch_split(AskBatchSplitRequest) -> AskBatchSplitResponse,
    report_batch_split(ReportBatchSplitRequest) -> ReportBatchSplitResponse,
}

requests! { KeyspaceClient, AtLeastOnce, keyspacepb:
    load_keyspace(LoadKeyspaceRequest) -> LoadKeyspaceResponse,
}

requests! { PlacementClient, AtLeastOnce, placement:
    overview(OverviewRequest) -> OverviewResponse,
    list_operators(ListOperatorsRequest) -> ListOperatorsResponse,
    configure(ConfigureRequest) -> ConfigureResponse,
    change_members(ChangeMembersRequest) -> ChangeMembersResponse,
    drain(DrainRequest) -> DrainResponse,
    evict_leaders(EvictLeadersRequest) -> EvictLeadersResponse,
    scatter(ScatterRequest) -> ScatterResponse,
    pins(PinsRequest) -> PinsResponse,
    give_up(GiveUpRequest) -> GiveUpResponse,
    label_store(LabelStoreRequest) -> LabelStoreResponse,
    keep_prefix(KeepPrefixRequest) -> KeepPrefixResponse,
    change_rule(ChangeRuleRequest) -> ChangeRuleResponse,
    backups(BackupsRequest) -> BackupsResponse,
    archive_record(ArchiveRecordRequest) -> ArchiveRecordResponse,
    export_configuration(ExportConfigurationRequest) -> ExportConfigurationResponse,
    restore_configuration(RestoreConfigurationRequest) -> RestoreConfigurationResponse,
    explain(ExplainRequest) -> ExplainResponse,
    simulate(SimulateRequest) -> SimulateResponse,
    remove_tombstones(RemoveTombstonesRequest) -> RemoveTombstonesResponse,
    report_lock_waits(ReportLockWaitsRequest) -> ReportLockWaitsResponse,
}

requests! { PlacementClient, AtMostOnce, placement:
    add_operator(AddOperatorRequest) -> AddOperatorResponse,
    cancel_operator(CancelOperatorRequest) -> CancelOperatorResponse,
}

requests! { AccessClient, AtLeastOnce, security:
    get_policy(GetPolicyRequest) -> GetPolicyResponse,
}

requests! { AccessClient, AtMostOnce, security:
    change_policy(ChangePolicyRequest) -> ChangePolicyResponse,
}
