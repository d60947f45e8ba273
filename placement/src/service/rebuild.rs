//! `tinykv.rebuild.Rebuild`: a member reports its applied state, even without a majority.

use tinykv_keys::KeyView;
use tinykv_process::security::Session;
use tinykv_proto::rebuild::rebuild_server::Rebuild;
use tinykv_proto::rebuild::{Report, SurveyRequest};
use tonic::{Request, Response, Status};

use super::Service;
use crate::convert::{region_to_proto, state_copy};

#[tonic::async_trait]
impl Rebuild for Service {
    async fn survey(&self, request: Request<SurveyRequest>) -> Result<Response<Report>, Status> {
        if let Some(session) = request.extensions().get::<Session>() {
            session.record_change("read placement's state", None);
        }
        let cluster_id = self.cluster_id()?;
        let is_placement_up = self.leader_loop().presumed_leadership().is_some();
        let state = self.group().state().read();
        if !state.is_bootstrapped() {
            return Err(Status::failed_precondition(
                "this member has never had a store",
            ));
        }
        let regions = state.routes().regions();
        Ok(Response::new(Report {
            cluster_id,
            member_name: self.leader_loop().member().name.clone(),
            is_placement_up,
            generation: state.generation(),
            copy: state_copy(&state),
            regions: regions
                .filter_map(|it| region_to_proto(it, KeyView::Stored))
                .collect(),
            timestamp_bound_ms: state.timestamp_bound_ms(),
            ..Report::default()
        }))
    }
}
