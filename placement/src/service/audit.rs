//! Records the administrative calls that change the cluster in the audit log (P4).

mod actions;

use tinykv_process::security::{ChangeKind, Session};
use tinykv_proto::{pdpb, placement};
use tonic::{Request, Response, Status};

use actions::Action;

/// A response that reports a refusal in its header.
pub(super) trait HasHeader {
    fn header(&self) -> Option<&pdpb::ResponseHeader>;
}

/// Handles a call, and logs its change with the outcome.
pub(super) async fn audited<R: Action, A: HasHeader, F>(
    request: Request<R>,
    answer: impl FnOnce(R) -> F,
) -> Result<Response<A>, Status>
where
    F: Future<Output = Result<A, Status>>,
{
    let session = request.extensions().get::<Session>();
    let entry = session
        .zip(request.get_ref().action())
        .map(|(session, action)| session.begin_change(ChangeKind::Administrative, action));
    let answered = answer(request.into_inner()).await;
    if let Some(entry) = entry {
        entry.end(match &answered {
            Ok(response) => (response.header()).and_then(|it| Some(&*it.error.as_ref()?.message)),
            Err(status) => Some(status.message()),
        });
    }
    answered.map(Response::new)
}

/// Implements `HasHeader` for messages that share a field but no type.
macro_rules! have_headers {
    ($($response:ty,)*) => {$(
        impl HasHeader for $response {
            fn header(&self) -> Option<&pdpb::ResponseHeader> {
                self.header.as_ref()
            }
        }
    )*};
}

have_headers! {
    placement::AddOperatorResponse,
    placement::BackupsResponse,
    placement::CancelOperatorResponse,
    placement::ChangeMembersResponse,
    placement::ChangeRuleResponse,
    placement::ConfigureResponse,
    placement::DrainResponse,
    placement::EvictLeadersResponse,
    placement::ExportConfigurationResponse,
    placement::GiveUpResponse,
    placement::KeepPrefixResponse,
    placement::LabelStoreResponse,
    placement::PinsResponse,
    placement::RemoveTombstonesResponse,
    placement::ScatterResponse,
    pdpb::PutClusterConfigResponse,
    pdpb::UpdateGcSafePointResponse,
    pdpb::UpdateServiceGcSafePointResponse,
}
