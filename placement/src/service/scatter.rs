//! The RPC that spreads regions evenly on request.

use tinykv_proto::placement;
use tinykv_raft::GroupId;
use tonic::Status;

use super::operators::refusal_kind;
use super::{Service, error_header, to_millis};

/// Maximum number of region ids in one request.
const REGIONS_MAX: usize = 100_000;

impl Service {
    pub(super) async fn scatter_regions(
        &self,
        message: placement::ScatterRequest,
    ) -> Result<placement::ScatterResponse, Status> {
        let leadership = self.require_leadership().await?;
        let mut header = self.operator_header(message.header.as_ref())?;
        if message.region_ids.len() > REGIONS_MAX {
            return Err(Status::invalid_argument(format!(
                "{REGIONS_MAX} regions may be named at once, not {}: name none to scatter all",
                message.region_ids.len()
            )));
        }
        let named: Vec<GroupId> = message.region_ids.into_iter().map(GroupId).collect();
        let ids = (!named.is_empty()).then_some(&named[..]);
        let group = self.group();
        let (settings, now) = (*group.state().read().settings(), group.now());
        if message.begin
            && let Err(refused) = leadership.update_coordinator(|it| it.scatter(ids, now))
        {
            header = error_header(header, refusal_kind(&refused), refused.to_string());
        }
        let coordinator = leadership.coordinator();
        let found = coordinator.scatter_progress(ids, &settings, now);
        Ok(placement::ScatterResponse {
            header: Some(header),
            left: found.left,
            moving: found.moving,
            blocked_by: found.blocked_by,
            failure: found.failure.unwrap_or_default(),
            known_for_ms: to_millis(now.saturating_sub(coordinator.view().since)),
        })
    }
}
