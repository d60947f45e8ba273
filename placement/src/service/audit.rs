//! Audit logging for administrative calls that change the cluster.

use tinykv_process::security::Session;
use tinykv_proto::{pdpb, placement};
use tonic::{Request, Response, Status};

/// A request that may change the cluster.
pub(super) trait AuditedRequest {
    type Response;

    /// Describes the requested change, or returns `None` for a read-only request.
    fn change(&self) -> Option<String>;

    /// Returns the error message if the change was rejected.
    fn error(response: &Self::Response) -> Option<&str>;
}

/// Handles a call, and logs its change with the outcome.
pub(super) async fn audited<R: AuditedRequest, F>(
    request: Request<R>,
    answer: impl FnOnce(R) -> F,
) -> Result<Response<R::Response>, Status>
where
    F: Future<Output = Result<R::Response, Status>>,
{
    let session = request.extensions().get::<Session>().cloned();
    let mut line = session
        .zip(request.get_ref().change())
        .map(|(session, change)| AuditEntry::new(session, change));
    let answered = answer(request.into_inner()).await;
    if let Some(line) = &mut line {
        line.end(
            answered
                .as_ref()
                .map_or_else(|status| Some(status.message()), R::error),
        );
    }
    answered.map(Response::new)
}

/// The audit log entry for one change. It is written on drop, so a caller cannot avoid it by
/// disconnecting.
pub(super) struct AuditEntry {
    session: Session,
    change: String,
    error: Option<String>,
}

impl AuditEntry {
    pub(super) fn new(session: Session, change: String) -> AuditEntry {
        let error = Some("the caller left before the outcome was known".to_owned());
        AuditEntry {
            session,
            change,
            error,
        }
    }

    pub(super) fn end(&mut self, error: Option<&str>) {
        self.error = error.map(str::to_owned);
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        self.session
            .record_change(&self.change, self.error.as_deref());
    }
}

/// Implements `AuditedRequest` for messages that share fields but no type. None of them carries a key's
/// value.
macro_rules! audited {
    ($($package:ident::$request:ident => $response:ident, $changes:expr;)*) => {$(
        impl AuditedRequest for $package::$request {
            type Response = $package::$response;

            fn change(&self) -> Option<String> {
                let changes: fn(&Self) -> bool = $changes;
                let fields = || format!("{:?}", Self { header: None, ..self.clone() });
                changes(self).then(|| fields().replacen("Request { header: None,", " {", 1))
            }

            fn error(response: &Self::Response) -> Option<&str> {
                Some(&response.header.as_ref()?.error.as_ref()?.message)
            }
        }
    )*};
}

audited! {
    placement::AddOperatorRequest => AddOperatorResponse, |_| true;
    placement::CancelOperatorRequest => CancelOperatorResponse, |_| true;
    placement::ConfigureRequest => ConfigureResponse, |it| !it.name.is_empty();
    placement::DrainRequest => DrainResponse, |it| it.leaving() != placement::Leaving::Look;
    placement::EvictLeadersRequest => EvictLeadersResponse, |it| it.eviction() != placement::Eviction::Look;
    placement::ScatterRequest => ScatterResponse, |it| it.begin;
    placement::GiveUpRequest => GiveUpResponse, |it| !it.confirmed.is_empty();
    placement::LabelStoreRequest => LabelStoreResponse, |it| !it.labels.is_empty();
    placement::ChangeMembersRequest => ChangeMembersResponse, |it| it.change.is_some();
    placement::KeepPrefixRequest => KeepPrefixResponse, |it| it.keeping() != placement::Keeping::Look;
    placement::ChangeRuleRequest => ChangeRuleResponse, |_| true;
    placement::RemoveTombstonesRequest => RemoveTombstonesResponse, |_| true;
    placement::ExportConfigurationRequest => ExportConfigurationResponse, |it| it.with_users;
    placement::BackupsRequest => BackupsResponse, |it| it.change.is_some();
    pdpb::PutClusterConfigRequest => PutClusterConfigResponse, |_| true;
    pdpb::UpdateGcSafePointRequest => UpdateGcSafePointResponse, |_| true;
    pdpb::UpdateServiceGcSafePointRequest => UpdateServiceGcSafePointResponse, |_| true;
}
