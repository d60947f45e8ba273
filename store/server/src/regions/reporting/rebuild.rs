//! A store's part in rebuilding placement: it keeps a copy of the state, reports it, and then
//! refuses the old group (M14).

use std::sync::Arc;

use tinykv_keys::KeyView;
use tinykv_process::security::Session;
use tinykv_proto::pdpb::StoreHeartbeatResponse;
use tinykv_proto::rebuild::rebuild_server::Rebuild;
use tinykv_proto::rebuild::{
    FenceRequest, GenerationRequest, GenerationResponse, Report, SurveyRequest,
};
use tonic::{Request, Response, Status};

use crate::context::StoreContext;
use crate::context::convert::region_to_proto;

/// The `tinykv.rebuild.Rebuild` service of a store.
pub struct RebuildService(pub StoreContext);

impl RebuildService {
    /// Returns this store's report. It contains the hashes of secrets, so each one is audited.
    fn report(&self, session: Option<&Session>, action: &str) -> Report {
        let StoreContext {
            cluster,
            platform,
            store,
            ..
        } = &self.0;
        let replicas = platform.directory().all().into_iter();
        let regions = replicas
            .filter_map(|it| region_to_proto(&it.view().state.as_ref()?.region, KeyView::Stored));
        if let Some(session) = session {
            session.record_change(action, None);
        }
        let policy = session.map(|it| it.guard().policy().encode());
        Report {
            cluster_id: cluster.id,
            store_id: store.0,
            is_placement_up: cluster.placement_responds(),
            regions: regions.collect(),
            policy: policy.unwrap_or_default().into(),
            ..cluster.state_copy.report()
        }
    }
}

#[tonic::async_trait]
impl Rebuild for RebuildService {
    async fn survey(&self, request: Request<SurveyRequest>) -> Result<Response<Report>, Status> {
        let session = request.extensions().get();
        Ok(Response::new(
            self.report(session, "read placement's state"),
        ))
    }

    async fn fence(&self, request: Request<FenceRequest>) -> Result<Response<Report>, Status> {
        let (cluster, platform) = (Arc::clone(&self.0.cluster), &self.0.platform);
        let (previous, generation) = (
            cluster.state_copy.mark().generation,
            request.get_ref().generation,
        );
        if cluster.placement_responds() {
            return Err(Status::failed_precondition("placement answers this store"));
        }
        if !cluster.state_copy.raise_generation(generation) {
            return Err(Status::failed_precondition("another rebuild has begun"));
        }
        platform.follow_state(cluster.state_copy.mark());
        let saved = platform.on_pool(move || cluster.state_copy.save()).await;
        saved
            .map_err(|_| Status::unavailable("the store is stopping"))?
            .map_err(|error| Status::internal(format!("cannot write to the disk: {error}")))?;
        tracing::warn!(
            generation,
            "placement is being rebuilt: its old members are refused"
        );
        Ok(Response::new(Report {
            generation: previous,
            ..self.report(request.extensions().get(), "rebuild placement")
        }))
    }

    async fn generation(
        &self,
        _: Request<GenerationRequest>,
    ) -> Result<Response<GenerationResponse>, Status> {
        let mark = self.0.cluster.state_copy.mark();
        Ok(Response::new(GenerationResponse {
            generation: mark.generation,
            state_mark: Some(mark),
        }))
    }
}

/// Keeps the copy from a heartbeat response. Another task writes it, because heartbeats must
/// continue while the disk hangs.
pub(super) fn keep_state_copy(context: &StoreContext, response: &StoreHeartbeatResponse) {
    let must_save = context.cluster.state_copy.on_response(response);
    context
        .platform
        .follow_state(context.cluster.state_copy.mark());
    if !must_save {
        return;
    }
    let (cluster, platform) = (Arc::clone(&context.cluster), Arc::clone(&context.platform));
    let save = async move {
        if let Ok(Err(error)) = platform.on_pool(move || cluster.state_copy.save()).await {
            tracing::debug!("the copy of placement's state is not saved yet: {error}");
        }
    };
    context.platform.spawn("state copy", Box::pin(save));
}
